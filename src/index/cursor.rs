//! The place at which a lookup continues.

use std::fmt;
use std::str::FromStr;

use data_encoding::HEXLOWER;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::error::{Error, Result};

/// Marks the end of a [`Page`](super::Page), so that you can request the next page. A cursor works on any
/// node, until the index's function changes.
///
/// The cursor's text is URL-safe. It contains the last value and key, and is not encrypted. A forged cursor can't widen
/// a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// The index's fingerprint.
    pub(super) index: u64,
    pub(super) row: Vec<u8>,
}

impl Cursor {
    fn decode(text: &str) -> Option<Self> {
        let bytes = HEXLOWER.decode(text.as_bytes()).ok()?;
        let (index, row) = bytes.split_first_chunk()?;
        Some(Self { index: u64::from_be_bytes(*index), row: row.to_vec() })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&HEXLOWER.encode(&[&self.index.to_be_bytes()[..], &self.row].concat()))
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
