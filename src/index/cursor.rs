//! The place at which a lookup continues.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::error::{Error, Result};

/// The end of a [`Page`](super::Page). It works on any node, until the index's function changes.
///
/// Its text is safe in a URL. It contains the last value and key, and is not encrypted. A forged one can't widen a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// The index's fingerprint.
    pub(super) index: u64,
    pub(super) row: Vec<u8>,
}

impl Cursor {
    fn decode(text: &str) -> Option<Self> {
        let byte = |digits: &[u8; 2]| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok();
        let (pairs, []) = text.as_bytes().as_chunks::<2>() else { return None };
        let bytes: Vec<u8> = pairs.iter().map(byte).collect::<Option<_>>()?;
        let (index, row) = bytes.split_first_chunk()?;
        Some(Self { index: u64::from_be_bytes(*index), row: row.to_vec() })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.index)?;
        self.row.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for Cursor {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        Self::decode(text)
            .ok_or_else(|| Error::BadLookup("the cursor is malformed; pass the `next` of a page".into()))
    }
}

impl Serialize for Cursor {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_string())
    }
}

impl<'de> Deserialize<'de> for Cursor {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}
