//! A key with its value, or the deletion of a key.
//!
//! ```text
//!  `+` or `-` · length of the key (u32, little-endian) · key · value
//! ```

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

const PUT: u8 = b'+';
const DELETE: u8 = b'-';
const HEADER_LEN: usize = 5;

/// One row in one allocation. Cheap to clone. Rows are compared by their keys only, so a set of them is a map.
#[derive(Clone)]
pub struct Row(Arc<[u8]>);

impl Row {
    /// Creates the row whose value consists of these parts.
    pub fn put(key: &[u8], value: &[&[u8]]) -> Self {
        Self::new(PUT, key, value)
    }

    /// Creates the row that deletes a key.
    pub fn deletion(key: &[u8]) -> Self {
        Self::new(DELETE, key, &[])
    }

    fn new(tag: u8, key: &[u8], value: &[&[u8]]) -> Self {
        let tag = [tag];
        let len = (key.len() as u32).to_le_bytes();
        Self(super::join([&tag[..], &len, key].into_iter().chain(value.iter().copied())))
    }

    /// Checks and copies the bytes of a row. `None`: they are no row.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (&[tag, ref len @ ..], rest) = bytes.split_first_chunk::<HEADER_LEN>()?;
        let value_len = rest.len().checked_sub(u32::from_le_bytes(*len) as usize)?;
        (tag == PUT || tag == DELETE && value_len == 0).then(|| Self(bytes.into()))
    }

    /// The whole row.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The key.
    #[inline]
    pub fn key(&self) -> &[u8] {
        &self.0[HEADER_LEN..self.key_end()]
    }

    /// The value.
    #[inline]
    pub fn value(&self) -> &[u8] {
        &self.0[self.key_end()..]
    }

    /// True if the row deletes its key.
    pub fn is_deletion(&self) -> bool {
        self.0[0] == DELETE
    }

    #[inline]
    fn key_end(&self) -> usize {
        HEADER_LEN + u32::from_le_bytes([self.0[1], self.0[2], self.0[3], self.0[4]]) as usize
    }
}

/// The whole row.
impl AsRef<[u8]> for Row {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// The key.
impl Borrow<[u8]> for Row {
    #[inline]
    fn borrow(&self) -> &[u8] {
        self.key()
    }
}

impl PartialEq for Row {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Row {}

impl PartialOrd for Row {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Row {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(other.key())
    }
}

impl Hash for Row {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.key().hash(hasher);
    }
}

impl fmt::Debug for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Row({}\"{}\", {} bytes)", char::from(self.0[0]), self.key().escape_ascii(), self.0.len())
    }
}
