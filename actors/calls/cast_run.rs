//! A *run* is a group of casts to an unreplicated worker that travel as one message and get one response.
//!
//! The worker handles the casts in order, and stops at the first one that doesn't succeed. The response contains the
//! number of casts that succeeded, and the reply to the cast that followed them. No later cast has run.

use bytes::{Buf, Bytes};
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use crate::codec;

/// Type of a message that consists of packed casts. The value must never change.
pub(crate) const CAST_RUN: MessageId = MessageId(0x7475_6d65_6e2e_6372);

/// The casts of a run that its worker has not seen yet.
#[derive(Debug)]
pub(crate) struct CastRun {
    packed: Bytes,
    pub(super) succeeded: u32,
}

/// One cast of a run.
pub(super) struct RunCast {
    pub(super) message: MessageId,
    pub(super) key: Option<Box<Bytes>>,
    pub(super) body: Bytes,
}

/// The response to a run.
pub(crate) struct RunReport {
    pub(crate) succeeded: usize,
    /// The reply to the last cast that the worker looked at, without its body.
    pub(crate) last: Reply,
}

impl CastRun {
    pub(super) const fn new(packed: Bytes) -> Self {
        Self { packed, succeeded: 0 }
    }

    /// Appends one cast.
    #[inline]
    pub(crate) fn pack(into: &mut Vec<u8>, message: MessageId, key: &[u8], body: &[u8]) {
        let mut header = [0; 16];
        header[..8].copy_from_slice(&message.0.to_le_bytes());
        header[8..12].copy_from_slice(&(key.len() as u32).to_le_bytes());
        header[12..].copy_from_slice(&(body.len() as u32).to_le_bytes());
        into.extend_from_slice(&header);
        if !key.is_empty() {
            into.extend_from_slice(key);
        }
        into.extend_from_slice(body);
    }

    /// Removes the next cast, if `is_wanted` accepts its type. `None` also if the rest is malformed.
    #[inline]
    pub(super) fn take_next(&mut self, is_wanted: impl FnOnce(MessageId) -> bool) -> Option<RunCast> {
        let mut rest = &self.packed[..];
        let message = MessageId(rest.try_get_u64_le().ok()?);
        let key_len = rest.try_get_u32_le().ok()? as usize;
        let body_len = rest.try_get_u32_le().ok()? as usize;
        if key_len.saturating_add(body_len) > rest.len() || !is_wanted(message) {
            return None;
        }

        self.packed.advance(self.packed.len() - rest.len());
        let key = (key_len > 0).then(|| Box::new(self.packed.split_to(key_len)));
        Some(RunCast { message, key, body: self.packed.split_to(body_len) })
    }

    /// Returns the encoded [`RunReport`].
    pub(super) fn report(&self, last: Reply) -> Bytes {
        codec::pack(&(self.succeeded, last.err()))
    }
}

/// Reduces a cast's reply to a pointer-sized value. Copying a whole `Reply` would stall the CPU for longer than a short
/// handler runs.
#[inline]
pub(crate) fn failure_of(reply: Reply) -> Option<Box<CallError>> {
    reply.err().map(Box::new)
}

impl RunReport {
    /// Decodes the response to a run of `len` casts. Returns `None` if it is malformed.
    pub(crate) fn decode(bytes: &[u8], len: usize) -> Option<Self> {
        let (succeeded, failure): (u32, Option<_>) = codec::decode(bytes, bytes.len()).ok()?;
        let succeeded = succeeded as usize;
        (succeeded < len).then(|| Self { succeeded, last: failure.map_or(Ok(Bytes::new()), Err) })
    }
}
