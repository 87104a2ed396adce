//! The stored form of a child's arguments.
//!
//! ```text
//!  by position │ by name │ fingerprint: 8 │ length of the first part: 4 │ MARK
//! ```
//!
//! Only versions before 0.2.0 write the first part. They leave out the names if both parts together are too long.

use bytes::Bytes;

/// The suffix of all arguments that have more than the first part.
const MARK: &[u8] = b"\xfftumen-args";

/// The parts of stored arguments.
#[derive(Clone, Copy, Debug)]
pub struct Arguments<'a> {
    /// The values without names.
    pub positional: &'a [u8],
    /// The values by the names of their parameters. It may be empty.
    pub named: &'a [u8],
    /// A hash that ignores the order of maps and sets.
    pub fingerprint: Option<u64>,
}

impl<'a> Arguments<'a> {
    /// Reads the arguments of any version.
    pub fn read(stored: &'a [u8]) -> Self {
        Self::read_marked(stored).unwrap_or(Self { positional: stored, named: &[], fingerprint: None })
    }

    fn read_marked(stored: &'a [u8]) -> Option<Self> {
        let (rest, len) = stored.strip_suffix(MARK)?.split_last_chunk()?;
        let (rest, fingerprint) = rest.split_last_chunk()?;
        let (positional, named) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        Some(Self { positional, named, fingerprint: Some(u64::from_le_bytes(*fingerprint)) })
    }

    /// Returns the stored form.
    pub fn write(&self) -> Bytes {
        let Some(fingerprint) = self.fingerprint else { return Bytes::copy_from_slice(self.positional) };
        let len = (self.positional.len() as u32).to_le_bytes();
        [self.positional, self.named, &fingerprint.to_le_bytes(), &len, MARK].concat().into()
    }

    /// Returns whether both have the same values, as far as that shows without their type.
    pub fn matches(&self, other: &Arguments<'_>) -> bool {
        match (self.fingerprint, other.fingerprint) {
            (Some(one), Some(other)) => one == other,
            (None, None) => self.positional == other.positional,
            _ => !self.positional.is_empty() && self.positional == other.positional,
        }
    }
}
