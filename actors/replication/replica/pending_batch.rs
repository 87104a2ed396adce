//! The entries that a primary has logged and not yet applied, as their handlers wrote them. It applies these without decoding.

use std::collections::VecDeque;

use tumen_core::partitions::entry::LogEntry;
use tumen_core::partitions::identity::LogPosition;

// The log has the same entries as bytes. The limits keep a partition that can't commit from holding them all twice.
const ENTRIES_MAX: usize = 128;
const LEN_MAX: usize = 64 << 10;

/// Dropped when its epoch is over, because a later primary may replace the entries.
#[derive(Default)]
pub(super) struct PendingBatch {
    entries: VecDeque<Pending>,
    /// Their encoded length, in bytes.
    len: usize,
}

struct Pending {
    position: LogPosition,
    entry: LogEntry,
    len: usize,
}

impl PendingBatch {
    /// Keeps an entry of this encoded length, if there is capacity.
    #[inline]
    pub(super) fn push(&mut self, position: LogPosition, entry: LogEntry, len: usize) {
        if self.entries.len() < ENTRIES_MAX && self.len + len <= LEN_MAX {
            self.len += len;
            self.entries.push_back(Pending { position, entry, len });
        }
    }

    /// Takes the entry that is applied next. `None`: it has to be decoded from the log.
    #[inline]
    pub(super) fn take(&mut self, position: LogPosition) -> Option<LogEntry> {
        let pending = self.entries.pop_front_if(|pending| pending.position == position)?;
        self.len -= pending.len;
        Some(pending.entry)
    }

    /// Gives back the memory of a burst.
    pub(super) fn shrink(&mut self) {
        self.entries.shrink_to_fit();
    }
}
