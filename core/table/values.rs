//! Rows of the built-in key-value store. Numbers are little-endian.
//!
//! ```text
//!  value of a row     version (u64) · length of the content type (u32) · content type · bytes
//!
//!  change, format 2   0 (u32) · key · bytes · content type        each after its length (u64); gets the next version
//!                     1 (u32) · key
//! ```

use bytes::Buf;

use super::{Row, take_sized};

/// Kind of the worker that runs the key-value store.
pub const KV_KIND: &str = "kv";

/// The contents of a row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ValueRow<'a> {
    /// Version of the value.
    pub version: u64,
    /// Media type of the bytes.
    pub content_type: &'a str,
    /// The bytes.
    pub bytes: &'a [u8],
}

impl<'a> ValueRow<'a> {
    /// Reads a row. `None`: it is a deletion, or damaged.
    pub fn of(row: &'a Row) -> Option<Self> {
        let mut bytes = row.value();
        let version = bytes.try_get_u64_le().ok()?;
        let content_type = std::str::from_utf8(take_sized(&mut bytes)?).ok()?;
        Some(Self { version, content_type, bytes })
    }

    /// Creates the row of a key.
    pub fn to_row(self, key: &[u8]) -> Row {
        let version = self.version.to_le_bytes();
        let len = (self.content_type.len() as u32).to_le_bytes();
        Row::put(key, &[&version, &len, self.content_type.as_bytes(), self.bytes])
    }
}

pub(super) fn decode(change: &[u8], version: &mut u64) -> Option<Row> {
    let row = match change {
        [0, 0, 0, 0, rest @ ..] => {
            let [key, bytes, content_type] = fields(rest)?;
            let content_type = std::str::from_utf8(content_type).ok()?;
            ValueRow { version: version.checked_add(1)?, content_type, bytes }.to_row(key)
        }
        [1, 0, 0, 0, rest @ ..] => fields(rest).map(|[key]| Row::deletion(key))?,
        _ => Row::decode(change)?,
    };
    if !row.is_deletion() {
        *version = ValueRow::of(&row)?.version.max(*version);
    }
    Some(row)
}

fn fields<const N: usize>(mut bytes: &[u8]) -> Option<[&[u8]; N]> {
    let mut fields = [&[][..]; N];
    for field in &mut fields {
        let len = usize::try_from(bytes.try_get_u64_le().ok()?).ok()?;
        *field = bytes.split_off(..len)?;
    }
    bytes.is_empty().then_some(fields)
}
