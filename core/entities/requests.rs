//! The messages that a partition's entity worker handles. Their ids are arbitrary, but must never change.

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};

use super::split_id;
use crate::partitions::request::MessageId;

/// An [`Envelope`] for a handler.
pub const CALL: MessageId = MessageId(0x656e_7469_7479_0001);
/// An [`Envelope`] for a query.
pub const QUERY: MessageId = MessageId(0x656e_7469_7479_0002);
/// An id. The reply is its record, or empty.
pub const GET: MessageId = MessageId(0x656e_7469_7479_0003);
/// A [`Scan`]. The reply is a [`Page`].
pub const SCAN: MessageId = MessageId(0x656e_7469_7479_0004);
/// A prefix of ids. The reply is their number, a `u64`.
pub const COUNT: MessageId = MessageId(0x656e_7469_7479_0005);
/// A list of [`ExportPart`](super::backup::ExportPart)s to store. The reply is empty.
pub const RESTORE: MessageId = MessageId(0x656e_7469_7479_0006);
/// An id. The reply lists the call chains of the messages that wait for this entity.
pub const WAITERS: MessageId = MessageId(0x656e_7469_7479_0007);
/// An [`Export`](super::backup::Export). The reply is an [`ExportPage`](super::backup::ExportPage).
pub const EXPORT: MessageId = MessageId(0x656e_7469_7479_0008);
/// The message in the [`Envelope`] of a [`CALL`] that writes an entity again, without its hooks.
pub const REWRITE: MessageId = MessageId(0x656e_7469_7479_0009);

/// A message of the application for one entity.
///
/// ```text
///  type of the message (u64) · length of the id (u16) · id · message, with field names
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Envelope<'a> {
    /// Id of the entity: `kind/key`.
    pub id: &'a str,
    /// The first part of the id.
    pub kind: &'a str,
    /// The second part of the id.
    pub key: &'a str,
    /// Type of the message.
    pub message: MessageId,
    /// The message.
    pub body: &'a [u8],
}

impl<'a> Envelope<'a> {
    /// Number of bytes that [`Self::begin`] appends.
    #[inline]
    pub const fn head_len(kind: &str, key: &str) -> usize {
        size_of::<MessageId>() + size_of::<u16>() + kind.len() + 1 + key.len()
    }

    /// Appends everything that precedes the message.
    #[inline]
    pub fn begin(kind: &str, key: &str, message: MessageId, into: &mut Vec<u8>) {
        into.extend_from_slice(&message.0.to_le_bytes());
        into.extend_from_slice(&((kind.len() + 1 + key.len()) as u16).to_le_bytes());
        into.extend_from_slice(kind.as_bytes());
        into.push(b'/');
        into.extend_from_slice(key.as_bytes());
    }

    /// Returns the bytes of an envelope's id, without checking them.
    #[inline]
    pub fn peek_id(bytes: &[u8]) -> Option<&[u8]> {
        let mut rest = bytes.get(size_of::<MessageId>()..)?;
        let len = rest.try_get_u16_le().ok()?;
        rest.get(..usize::from(len))
    }

    /// Reads an envelope. `None`: it is malformed.
    #[inline]
    pub fn decode(mut bytes: &'a [u8]) -> Option<Self> {
        let message = MessageId(bytes.try_get_u64_le().ok()?);
        let len = bytes.try_get_u16_le().ok()?;
        let id = std::str::from_utf8(bytes.split_off(..usize::from(len))?).ok()?;
        let (kind, key) = split_id(id)?;
        Some(Self { id, kind, key, message, body: bytes })
    }
}

/// Requests entities in the order of their ids.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Scan {
    /// Beginning of all ids.
    pub prefix: String,
    /// The id after which the page begins.
    pub after: String,
    /// Approximate maximum length of the page, in bytes. A page has at least one entity, if there is one.
    pub len_max: u32,
    /// True for whole records, false for ids.
    pub with_records: bool,
}

/// The reply to a [`Scan`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Page {
    /// Records or ids.
    pub items: Vec<Bytes>,
    /// True if further entities follow.
    pub more: bool,
}
