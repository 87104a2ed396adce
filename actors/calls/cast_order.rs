//! Keeps the casts of a batch in order on their worker.
//!
//! The casts travel as separate calls, and the worker may reject any of them. So each cast runs only if the previous
//! one has succeeded.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tumen_core::partitions::request::MessageId;
use tumen_core::{MonotonicTime, SortedMap};

/// Type of a message that contains a [`BatchPosition`], and then a cast with its details. The value must never change.
pub(crate) const IN_BATCH: MessageId = MessageId(0x7475_6d65_6e2e_6962);

/// After this time, a worker rejects the rest of a batch or run, so that slow casts don't delay the worker's other
/// messages.
pub(crate) const BATCH_WITHIN: Duration = Duration::from_millis(10);

/// The position of a cast in its batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchPosition {
    /// A random number that identifies the batch.
    pub(crate) batch: u64,
    pub(crate) index: u32,
}

/// Tracks the progress of the batches that one worker has begun recently.
#[derive(Default)]
pub(crate) struct CastOrder {
    batches: SortedMap<u64, Progress>,
}

struct Progress {
    begun_at: MonotonicTime,
    succeeded: u32,
}

impl BatchPosition {
    /// Returns the body of an [`IN_BATCH`] message.
    pub(crate) fn wrap(self, with_details: &[u8]) -> Bytes {
        let mut into = BytesMut::with_capacity(with_details.len() + size_of::<Self>());
        into.put_u64_le(self.batch);
        into.put_u32_le(self.index);
        into.put_slice(with_details);
        into.freeze()
    }

    /// Removes what [`Self::wrap`] added from `body`. `None`: it is malformed.
    pub(crate) fn unwrap(body: &mut Bytes) -> Option<Self> {
        Some(Self { batch: body.try_get_u64_le().ok()?, index: body.try_get_u32_le().ok()? })
    }
}

impl CastOrder {
    /// Returns whether this cast may run now.
    pub(crate) fn admit(
        &mut self,
        now: MonotonicTime,
        BatchPosition { batch, index }: BatchPosition,
    ) -> bool {
        let has_time = |progress: &Progress| now.since(progress.begun_at) < BATCH_WITHIN;
        if index == 0 {
            self.batches.retain(|_, progress| has_time(progress));
            self.batches.insert(batch, Progress { begun_at: now, succeeded: 0 });
        }
        self.batches.get(&batch).is_some_and(|progress| progress.succeeded == index && has_time(progress))
    }

    /// Lets the batch's next cast run. Call this once the handler has succeeded, and its reply is logged or sent.
    pub(crate) fn handle_succeeded(&mut self, place: BatchPosition) {
        if let Some(progress) = self.batches.get_mut(&place.batch) {
            progress.succeeded += 1;
        }
    }
}
