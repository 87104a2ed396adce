//! What only some messages to workers carry: the key of the call, and the mark of a cast.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tumen_core::partitions::request::MessageId;

/// Type of a message that contains another one with its details. The value is arbitrary, but must never change.
pub(crate) const WITH_DETAILS: MessageId = MessageId(0x7475_6d65_6e2e_7764);

/// The details of a received message.
pub(crate) struct CallDetails {
    pub(crate) message: MessageId,
    /// Empty if the call has none.
    pub(crate) key: Bytes,
    pub(crate) is_cast: bool,
}

impl CallDetails {
    /// Returns the body of a [`WITH_DETAILS`] message.
    pub(crate) fn wrap(message: MessageId, key: &[u8], is_cast: bool, body: &[u8]) -> Bytes {
        let mut into = BytesMut::with_capacity(key.len() + body.len() + 16);
        into.put_u64_le(message.0);
        into.put_u8(is_cast.into());
        into.put_u32_le(key.len() as u32);
        into.put_slice(key);
        into.put_slice(body);
        into.freeze()
    }

    /// Removes what [`Self::wrap`] added from `body`. `None`: it is malformed.
    pub(crate) fn unwrap(body: &mut Bytes) -> Option<Self> {
        let message = MessageId(body.try_get_u64_le().ok()?);
        let is_cast = body.try_get_u8().ok()? != 0;
        let len = body.try_get_u32_le().ok()? as usize;
        (len <= body.len()).then(|| Self { message, key: body.split_to(len), is_cast })
    }
}
