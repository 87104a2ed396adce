//! The condition that an entity still has the value by which a lookup found it, encoded as a marker before the bytes of
//! a query.
//!
//! ```text
//!  mark · fingerprint (u64) · maximum length of the reply (u32) · length of the value (u16) · value · message
//! ```
//!
//! No encoded value begins with the marker, so a primary that doesn't know it can't read such a query, and rejects it.

use bytes::{Buf, Bytes};

const MARK: u8 = 0xfd;

/// What a query requires of its entity and its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundBy<'a> {
    /// As [`Find::index`](super::requests::Find::index).
    pub index: u64,
    /// The entity's value in that index.
    pub value: &'a [u8],
    /// Maximum length of the reply in bytes.
    pub reply_len_max: u32,
}

/// A reply that replaces that of the query. It is one byte, which is no encoded value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Withheld {
    /// The entity is deleted, or no longer has the value.
    Changed = 0xf0,
    /// The reply exceeds [`FoundBy::reply_len_max`].
    TooLong = 0xf1,
    /// The primary's program doesn't have the index.
    OtherProgram = 0xf2,
}

impl<'a> FoundBy<'a> {
    /// Appends the bytes that precede the message.
    pub fn write(&self, into: &mut Vec<u8>) {
        into.push(MARK);
        into.extend(self.index.to_le_bytes());
        into.extend(self.reply_len_max.to_le_bytes());
        into.extend((self.value.len() as u16).to_le_bytes());
        into.extend_from_slice(self.value);
    }

    /// Returns the condition and the message of a query that has one.
    #[inline]
    pub fn split(body: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let mut rest = body.strip_prefix(&[MARK])?;
        let index = rest.try_get_u64_le().ok()?;
        let reply_len_max = rest.try_get_u32_le().ok()?;
        let len = rest.try_get_u16_le().ok()?;
        let (value, message) = rest.split_at_checked(len.into())?;
        Some((Self { index, value, reply_len_max }, message))
    }
}

impl Withheld {
    const ALL: [Self; 3] = [Self::Changed, Self::TooLong, Self::OtherProgram];

    /// Reads what [`Self::to_reply`] wrote. `None`: the reply is the query's own.
    pub fn of(reply: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|withheld| reply == [*withheld as u8])
    }

    /// The bytes of the reply.
    pub fn to_reply(self) -> Bytes {
        Bytes::copy_from_slice(&[self as u8])
    }
}

#[cfg(test)]
mod tests {
    use serde::de::IgnoredAny;

    use super::*;
    use crate::encoding::{decode, encode_into};

    #[test]
    fn neither_the_condition_nor_a_withheld_reply_passes_for_a_value() {
        let found_by = FoundBy { index: 7, value: b"value", reply_len_max: 9 };
        let mut body = Vec::new();
        found_by.write(&mut body);
        encode_into(&5_u8, &mut body).unwrap();

        assert_eq!(FoundBy::split(&body), Some((found_by, &[5][..])));
        assert!(decode::<IgnoredAny>(&body).unwrap_err().to_string().contains("unknown kind"));
        for withheld in Withheld::ALL {
            assert_eq!(Withheld::of(&withheld.to_reply()), Some(withheld));
            assert!(decode::<IgnoredAny>(&withheld.to_reply()).is_err());
        }
    }
}
