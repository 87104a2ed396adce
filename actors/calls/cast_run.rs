//! A *run* is a group of casts to an unreplicated worker that travel as one message and get one response.
//!
//! The worker handles the casts in order, and stops at the first one that doesn't succeed. The response contains the
//! number of casts that succeeded, and the reply to the cast that followed them. No later cast has run.

use bytes::{Buf, Bytes};
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use super::body::PlainBody;
use crate::codec;

/// Type of a message that consists of packed casts. The value must never change.
pub(crate) const CAST_RUN: MessageId = MessageId(0x7475_6d65_6e2e_6372);

/// The casts of a run that its worker has not seen yet.
#[derive(Debug)]
pub(crate) struct CastRun {
    packed: Bytes,
    /// For a run from this node: one entry for each packed cast, which is set if that cast is plain.
    plain: std::vec::IntoIter<Option<PlainBody>>,
    pub(super) succeeded: u32,
    /// True if its sender assumes that none of its handlers is `async`.
    pub(super) is_numbered: bool,
}

/// One cast of a run.
pub(crate) struct RunCast {
    pub(super) message: MessageId,
    pub(super) key: Option<Box<Bytes>>,
    pub(super) body: Bytes,
    pub(super) plain: Option<PlainBody>,
}

/// The end of a run from this node.
pub(crate) struct RunEnd {
    pub(crate) report: RunReport,
    /// One entry for each cast after those that the report counts as succeeded. The plain ones return to their queue.
    pub(crate) returned: Vec<Option<PlainBody>>,
}

/// The response to a run.
pub(crate) struct RunReport {
    pub(crate) succeeded: usize,
    /// The reply to the last cast that the worker looked at, without its body.
    pub(crate) last: Reply,
}

impl RunCast {
    /// Creates a cast. An empty key means that the handler receives none.
    pub(crate) fn new(message: MessageId, key: Bytes, body: Bytes, plain: Option<PlainBody>) -> Self {
        Self { message, key: (!key.is_empty()).then(|| Box::new(key)), body, plain }
    }
}

impl CastRun {
    pub(super) fn new(packed: Bytes) -> Self {
        Self::with_plain(packed, Vec::new())
    }

    /// Creates a run within this node. A plain cast is packed with an empty body, and has its entry in `plain`.
    pub(crate) fn with_plain(packed: Bytes, plain: Vec<Option<PlainBody>>) -> Self {
        Self { packed, plain: plain.into_iter(), succeeded: 0, is_numbered: false }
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
        Some(RunCast {
            message,
            key,
            body: self.packed.split_to(body_len),
            plain: self.plain.next().flatten(),
        })
    }

    /// Completes a run from this node. `last` and `last_plain` belong to the cast that was taken last.
    pub(super) fn into_end(self, last: Reply, last_plain: Option<PlainBody>) -> RunEnd {
        let report = RunReport { succeeded: self.succeeded as usize, last };
        RunEnd { report, returned: std::iter::once(last_plain).chain(self.plain).collect() }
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
