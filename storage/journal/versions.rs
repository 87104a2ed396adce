//! Merges the records of one replica, some of which may be lost.

use bytes::Bytes;
use tumen_core::partitions::replication::DiskWrite;

use super::records::{self, Spans, StateRecord};

/// A replica as one of its records left it.
pub struct Version {
    /// Its writes, merged into one.
    pub write: DiskWrite<Bytes>,
    pub state: Option<StateRecord>,
    pub(super) spans: Spans,
    /// Number of that record.
    pub record: u64,
}

/// The result of all records of a replica.
pub(super) enum ReplayOutcome {
    Whole(Version),
    Deleted,
    /// With the last version that was whole.
    Damaged(Option<Version>),
}

/// The versions of a replica that its records have shown so far.
#[derive(Default)]
pub(super) struct Versions {
    /// `None`: it was deleted.
    last: Option<Version>,
    /// True if a record after that one may be lost.
    may_be_outdated: bool,
    /// The last whole version that later records did not continue.
    earlier: Option<Version>,
}

impl Versions {
    /// A record is lost that may have changed this replica.
    pub(super) const fn handle_loss(&mut self) {
        self.may_be_outdated = true;
    }

    /// Adds the record with this number from this segment.
    pub(super) fn add(
        &mut self,
        record: u64,
        segment: u64,
        write: DiskWrite<Bytes>,
        state: Option<StateRecord>,
    ) {
        if std::mem::take(&mut self.may_be_outdated)
            && let Some(ended) = self.last.take_if(|last| !last.is_continued_by(&write))
        {
            self.earlier = ended.into_whole().or(self.earlier.take());
        }
        let Some(last) = &mut self.last else {
            let mut spans = Spans::default();
            spans.add(segment, &write);
            self.last = Some(Version { write, state, spans, record });
            return;
        };
        last.spans.add(segment, &write);
        last.state = state;
        last.record = record;
        records::merge_writes(&mut last.write, write);
        last.drop_entries_before_start();
    }

    /// Returns whether the last version is missing the beginning of its log.
    pub(super) fn lacks_entries(&self) -> bool {
        self.last.as_ref().is_some_and(Version::lacks_entries)
    }

    pub(super) fn finish(self) -> ReplayOutcome {
        match self.last.map(Version::into_whole) {
            None if !self.may_be_outdated => ReplayOutcome::Deleted,
            Some(Some(last)) if !self.may_be_outdated => ReplayOutcome::Whole(last),
            last => ReplayOutcome::Damaged(last.flatten().or(self.earlier)),
        }
    }
}

impl Version {
    /// Returns whether the records between this version and a write can't have changed the entries that the write keeps. A
    /// primary never replaces its own entries, nor those before them.
    fn is_continued_by(&self, later: &DiskWrite<Bytes>) -> bool {
        let DiskWrite { id, sealed_fence, truncate_after, entries, .. } = &self.write;
        later.id == *id
            && later.sealed_fence == *sealed_fence
            && entries.last().is_some_and(|entry| entry.epoch == sealed_fence.epoch)
            && later.truncate_after <= truncate_after + entries.len() as u64
    }

    /// Returns `None` if the version is missing entries that its state does not contain.
    fn into_whole(mut self) -> Option<Self> {
        if self.lacks_entries() {
            self.write.start = self.write.snapshot_position;
            self.drop_entries_before_start();
        }
        (!self.lacks_entries()).then_some(self)
    }

    const fn lacks_entries(&self) -> bool {
        self.write.truncate_after != self.write.start.sequence
    }

    fn drop_entries_before_start(&mut self) {
        let write = &mut self.write;
        let cut = write.start.sequence.saturating_sub(write.truncate_after).min(write.entries.len() as u64);
        write.entries.drain(..cut as usize);
        write.truncate_after += cut;
    }
}
