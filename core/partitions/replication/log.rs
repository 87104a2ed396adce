//! The log of one replica: consecutive entries, starting after the position up to which the log was trimmed.
//!
//! ```text
//!   start       commit index                  last
//!     │ 3.8 3.9 5.10  │  5.11 5.12 5.13 5.14   │        sequence numbers continue through epochs; epochs never fall
//! ```

use std::collections::VecDeque;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::LogPosition;
use crate::ids::Epoch;

/// Data of a log entry. It is cloned for each replica, so a clone must be cheap, as for [`Bytes`].
pub trait Payload: Clone {
    /// Approximate size on the wire in bytes.
    fn wire_len(&self) -> usize;
}

impl Payload for Bytes {
    fn wire_len(&self) -> usize {
        self.len()
    }
}

/// One entry. Its sequence number follows from its place in the log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReplicatedEntry<E> {
    /// Epoch of the primary that wrote it.
    pub epoch: Epoch,
    /// Contents.
    pub body: Body<E>,
}

/// Contents of an entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Body<E> {
    /// A primary opened its epoch. The entry has no effect on the state. Once it is committed, all entries before it
    /// are too.
    Opening,
    /// Data that a primary appended.
    Data(E),
}

impl<E: Payload> ReplicatedEntry<E> {
    /// Approximate size on the wire in bytes.
    pub fn wire_len(&self) -> usize {
        const HEAD: usize = 12;
        match &self.body {
            Body::Opening => HEAD,
            Body::Data(data) => HEAD + data.wire_len(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Log<E> {
    /// Position of the last entry that was trimmed, or [`LogPosition::ZERO`] if none was.
    start: LogPosition,
    entries: VecDeque<ReplicatedEntry<E>>,
    /// Total size of all entries in bytes.
    wire_len: usize,
}

impl<E> Log<E> {
    pub(super) const fn new(start: LogPosition) -> Self {
        Self { start, entries: VecDeque::new(), wire_len: 0 }
    }

    /// Position up to which the log was trimmed.
    pub(super) const fn start(&self) -> LogPosition {
        self.start
    }

    /// Sequence number of the last entry.
    pub(super) fn end(&self) -> u64 {
        self.start.sequence + self.entries.len() as u64
    }

    pub(super) fn last(&self) -> LogPosition {
        let epoch = self.entries.back().map_or(self.start.epoch, |entry| entry.epoch);
        LogPosition::new(epoch, self.end())
    }

    pub(super) fn get(&self, sequence: u64) -> Option<&ReplicatedEntry<E>> {
        let index = sequence.checked_sub(self.start.sequence)?.checked_sub(1)?;
        self.entries.get(usize::try_from(index).ok()?)
    }

    /// Position with this sequence number, if the log contains it.
    pub(super) fn position_at(&self, sequence: u64) -> Option<LogPosition> {
        if sequence == self.start.sequence {
            return Some(self.start);
        }
        self.get(sequence).map(|entry| LogPosition::new(entry.epoch, sequence))
    }

    /// True if the log contains the entry at this position, or that entry was the last one to be trimmed.
    pub(super) fn contains(&self, position: LogPosition) -> bool {
        self.position_at(position.sequence) == Some(position)
    }

    /// Approximate total size of all entries on the wire, in bytes.
    pub(super) const fn wire_len(&self) -> usize {
        self.wire_len
    }

    /// Number of entries.
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &ReplicatedEntry<E>> {
        self.entries.iter()
    }
}

impl<E: Payload> Log<E> {
    pub(super) fn push(&mut self, entry: ReplicatedEntry<E>) {
        self.wire_len += entry.wire_len();
        self.entries.push_back(entry);
    }

    /// Removes all entries after `sequence`.
    pub(super) fn truncate_after(&mut self, sequence: u64) {
        let kept = sequence.saturating_sub(self.start.sequence);
        let kept = usize::try_from(kept).unwrap_or(usize::MAX);
        while self.entries.len() > kept
            && let Some(entry) = self.entries.pop_back()
        {
            self.wire_len -= entry.wire_len();
        }
    }

    /// Removes the entries up to `sequence`, as far as the log contains them.
    pub(super) fn trim_to(&mut self, sequence: u64) {
        while self.start.sequence < sequence
            && let Some(entry) = self.entries.pop_front()
        {
            self.wire_len -= entry.wire_len();
            self.start = LogPosition::new(entry.epoch, self.start.sequence + 1);
        }
    }

    /// Sizes in bytes of the entries after `after` and up to `last`, as far as the log contains them.
    pub(super) fn lens(&self, after: u64, last: u64) -> impl Iterator<Item = usize> {
        let first = after.max(self.start.sequence) + 1;
        (first..=last).map_while(|sequence| self.get(sequence).map(ReplicatedEntry::wire_len))
    }

    /// True if the entries after `after` and up to `last` have more than `len_max` bytes.
    pub(super) fn exceeds(&self, after: u64, last: u64, len_max: usize) -> bool {
        let mut len = 0;
        self.lens(after, last).any(|entry_len| {
            len += entry_len;
            len > len_max
        })
    }

    /// Sequence number after which the entries up to `position` have at most `bytes_max` bytes.
    pub(super) fn start_of_last_bytes(&self, position: LogPosition, bytes_max: usize) -> u64 {
        let len = position.sequence.saturating_sub(self.start.sequence);
        let len = usize::try_from(len).unwrap_or(usize::MAX).min(self.entries.len());
        if self.wire_len <= bytes_max {
            return position.sequence - len as u64;
        }
        let mut bytes = 0_usize;
        let fits = |entry: &&ReplicatedEntry<E>| {
            bytes = bytes.saturating_add(entry.wire_len());
            bytes <= bytes_max
        };
        position.sequence - self.entries.range(..len).rev().take_while(fits).count() as u64
    }

    /// Entries from `first` to `last`: at most `entries_max`, and at most `bytes_max` bytes. The first entry may exceed
    /// the size.
    pub(super) fn batch(
        &self,
        first: u64,
        last: u64,
        entries_max: usize,
        bytes_max: usize,
    ) -> Vec<ReplicatedEntry<E>> {
        let Some(from) =
            first.checked_sub(self.start.sequence + 1).and_then(|from| usize::try_from(from).ok())
        else {
            return Vec::new();
        };
        let until = last.min(self.end()).saturating_sub(self.start.sequence);
        let until = usize::try_from(until).unwrap_or(usize::MAX).min(from.saturating_add(entries_max));
        if from >= until {
            return Vec::new();
        }
        let mut bytes = 0_usize;
        let fits = |entry: &&ReplicatedEntry<E>| {
            let first = bytes == 0;
            bytes = bytes.saturating_add(entry.wire_len());
            // An entry above the limit could never be sent otherwise.
            first || bytes <= bytes_max
        };
        let count = self.entries.range(from..until).take_while(fits).count();
        self.entries.range(from..from + count).cloned().collect()
    }
}
