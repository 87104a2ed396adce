//! Counts the writes of one writer, so that another thread can notice a write that hangs.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tumen_core::storage::{WriteTimes, Writes};

/// Numbers of started and completed writes.
#[derive(Debug, Default)]
pub(crate) struct WriteCounters {
    begun: AtomicU64,
    ended: AtomicU64,
    /// Durations of the writes with an fsync, if the writer measures them.
    pub(super) times: Mutex<WriteTimes>,
}

/// A write that is in progress until this is dropped.
pub(crate) struct RunningWrite<'a>(&'a WriteCounters);

impl WriteCounters {
    pub(crate) fn begin(&self) -> RunningWrite<'_> {
        self.begun.fetch_add(1, Ordering::SeqCst);
        RunningWrite(self)
    }

    pub(crate) fn writes(&self) -> Writes {
        // `ended` is read first. In the other order, later writes that complete in between could hide one that hangs.
        let ended = self.ended.load(Ordering::SeqCst);
        Writes { ended, is_waiting: self.begun.load(Ordering::SeqCst) > ended }
    }
}

impl Drop for RunningWrite<'_> {
    fn drop(&mut self) {
        self.0.ended.fetch_add(1, Ordering::SeqCst);
    }
}
