//! Remembers how far the store had progressed when each of the last boots opened it, in order to detect a restored data
//! directory.
//!
//! Peers remember a store's *mark*, which is the boot that wrote last and its number of writes. A mark ahead of the
//! file proves a rollback. But each boot gives the file a greater mark than any that peers remember. Without this
//! record, a restored data directory would look current after one boot that didn't meet the peer that remembers more
//! (V7).

use serde::{Deserialize, Serialize};
use tumen_base::codec;
use tumen_core::cluster::recovery::store_rollback::is_rolled_back;
use tumen_core::ids::Boot;
use tumen_core::storage::StoreMark;

use super::{Backing, Batch, Keyspace, Store, StoreError};
use crate::migrations::boot_mark;

const KEY: &[u8] = b"boot-marks";
/// Maximum number of marks that are kept for boots with a lease. As many are kept for the other boots, so a crash loop
/// displaces none of the first group.
pub(super) const MARKS_MAX: usize = 64;
/// Largest length of the record in bytes.
pub(crate) const LEN_MAX: usize = 16 << 10;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BootMarks {
    /// The oldest comes first.
    pub(crate) marks: Vec<FoundMark>,
    /// The last boot that opened the store. An older program doesn't update this record, and may have handled a
    /// rollback, so the marks are discarded if such a program has run since.
    pub(crate) opened: Boot,
    /// True once that boot has had a lease.
    pub(crate) has_served: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FoundMark {
    pub(crate) found: StoreMark,
    pub(crate) found_by: Boot,
    /// True once `found` includes the records of the store's journal.
    pub(crate) has_records: bool,
    /// True if the boot that left the mark had a lease, or may have had one.
    pub(crate) has_served: bool,
}

impl BootMarks {
    /// Creates the record of a new store.
    pub(super) const fn new(opened: Boot) -> Self {
        Self { marks: Vec::new(), opened, has_served: true }
    }

    /// Continues the stored record with the mark that this boot has found.
    pub(super) fn at_open(file: &Backing, found: StoreMark, boot: Boot) -> Result<Self, StoreError> {
        let stored =
            file.read(Keyspace::Node, KEY)?.and_then(|bytes| codec::decode::<Self>(&bytes, LEN_MAX).ok());
        let previous = file.read(Keyspace::Node, boot_mark::KEY)?.and_then(|bytes| boot_mark::decode(&bytes));
        let last = stored.into_iter().chain(previous).find(|record| record.opened == found.boot);
        let Self { mut marks, has_served, .. } = last.unwrap_or_else(|| Self::new(found.boot));

        let is_alike = |mark: &FoundMark| mark.has_served == has_served;
        if marks.iter().filter(|mark| is_alike(mark)).count() >= MARKS_MAX
            && let Some(oldest) = marks.iter().position(is_alike)
        {
            marks.remove(oldest);
        }

        marks.push(FoundMark { found, found_by: boot, has_records: false, has_served });
        Ok(Self { marks, opened: boot, has_served: false })
    }

    pub(super) fn put(&self, batch: Batch) -> Batch {
        batch.put(Keyspace::Node, KEY, codec::encode(self))
    }
}

impl Store {
    /// Returns whether a mark that a peer remembers proves that the file lost writes before this boot or an earlier one.
    pub fn is_rolled_back(&self, remembered: StoreMark) -> bool {
        self.inner.boot_marks.lock().marks.iter().any(|mark| {
            // The boots since then continue this file, so their marks prove nothing.
            let is_continuation = (mark.found_by..=self.boot()).contains(&remembered.boot);
            !is_continuation && is_rolled_back(mark.found, mark.found_by, remembered)
        })
    }

    /// Adds to a batch the number of records that the journal has at the start. Write it before the journal grows.
    pub fn put_records_at_open(&self, records: u64, batch: Batch) -> Batch {
        let mut record = self.inner.boot_marks.lock();
        for mark in record.marks.iter_mut().filter(|mark| !mark.has_records) {
            mark.found.writes += records;
            mark.has_records = true;
        }
        record.put(batch)
    }

    /// Replaces [`Self::put_records_at_open`] for a journal that is known to be missing records. The missing records
    /// explain a newer mark at a peer.
    pub fn put_records_unknown(&self, batch: Batch) -> Batch {
        let mut record = self.inner.boot_marks.lock();
        record.marks.retain(|mark| mark.has_records);
        record.put(batch)
    }

    /// Adds to a batch that this boot has a lease, unless that is known.
    pub fn put_served(&self, batch: Batch) -> Batch {
        let mut record = self.inner.boot_marks.lock();
        if record.has_served {
            return batch;
        }
        record.has_served = true;
        record.put(batch)
    }

    /// Adds to a batch that no node relies on writes that the file may have lost so far.
    pub fn put_losses_settled(&self, batch: Batch) -> Batch {
        let mut record = self.inner.boot_marks.lock();
        if record.marks.is_empty() {
            return batch;
        }
        record.marks.clear();
        record.put(batch)
    }
}
