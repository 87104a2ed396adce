//! An exported key of `kv` and its value.

use std::fmt;

use bytes::Bytes;
use data_encoding::{DecodeKind, HEXLOWER_PERMISSIVE};
use serde::{Deserialize, Serialize};

/// A key of `kv` and its value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvEntry {
    /// The key.
    pub key: Octets,
    /// The value.
    pub value: Octets,
    /// Media type of the value.
    pub content_type: String,
}

/// Bytes that are written as text if they are UTF-8, and as `{"hex": ".."}` otherwise.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "OctetsText", into = "OctetsText")]
pub struct Octets(pub Bytes);

#[derive(Serialize, Deserialize)]
#[serde(untagged, expecting = "expected a text, or {\"hex\": \"..\"} with hexadecimal digits")]
enum OctetsText {
    Text(String),
    Hex { hex: String },
}

impl From<Octets> for OctetsText {
    fn from(Octets(bytes): Octets) -> Self {
        match std::str::from_utf8(&bytes) {
            Ok(text) => Self::Text(text.to_owned()),
            Err(_) => Self::Hex { hex: HEXLOWER_PERMISSIVE.encode(&bytes) },
        }
    }
}

impl TryFrom<OctetsText> for Octets {
    type Error = &'static str;

    fn try_from(shown: OctetsText) -> Result<Self, Self::Error> {
        let hex = match shown {
            OctetsText::Text(text) => return Ok(Self(text.into())),
            OctetsText::Hex { hex } => hex,
        };
        match HEXLOWER_PERMISSIVE.decode(hex.as_bytes()) {
            Ok(bytes) => Ok(Self(bytes.into())),
            Err(error) if error.kind == DecodeKind::Length => Err("hex must have two digits for each byte"),
            Err(_) => Err("hex must consist of the digits 0 to 9 and a to f"),
        }
    }
}

impl fmt::Debug for Octets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}
