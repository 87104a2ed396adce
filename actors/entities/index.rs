//! One index in a partition's table. `docs/internals/indexes.md` has the rules.
//!
//! `changes` derives the rows of a write, `rounds` reads for builds and checks, and `host/indexes.rs` decides when they run.

pub(super) mod changes;
pub(super) mod found;
pub(super) mod rounds;

use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;

use bytes::Bytes;
use tumen_core::Epoch;
use tumen_core::entities::index::requests::{Find, Findings, PAGE_LEN_MAX, Wanted};
use tumen_core::entities::index::{IndexInfo, Progress, STAMP, epoch_of};
use tumen_core::entities::mail::MARKS;
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::table::CollectionId;

use super::kind::{EntityKind, EntityKinds};
use super::store::encode_reply;
use crate::table::Table;

/// Number of rows that one request counts. Calls get their turn before the next one.
const COUNTED_AT_ONCE: usize = 8192;

/// An index of this program. Cheap to clone.
#[derive(Clone)]
pub(super) struct Index {
    pub(super) kind: Arc<EntityKind>,
    /// Its place among those of its kind.
    place: usize,
}

impl Index {
    pub(super) fn all(kinds: &EntityKinds) -> impl Iterator<Item = Self> {
        kinds
            .all
            .iter()
            .flat_map(|kind| (0..kind.indexes.len()).map(move |place| Self { kind: Arc::clone(kind), place }))
    }

    pub(super) fn info(&self) -> &IndexInfo {
        &self.kind.indexes[self.place]
    }

    pub(super) fn collection(&self) -> CollectionId {
        self.info().collection(self.kind.state_version)
    }

    /// It counts only in a table with the present epoch's stamp.
    pub(super) fn progress(&self, table: &Table) -> Option<Progress> {
        Progress::decode(&table.item(MARKS, &Progress::key_of(self.collection())).ok()??)
    }

    pub(super) fn is_ready(&self, table: &Table) -> bool {
        matches!(self.progress(table), Some(Progress::Ready { .. }))
    }

    /// Answers a lookup that was admitted when the index had the progress `ready`. It may wait for the disk.
    pub(super) fn find(&self, table: &Table, find: &Find, ready: &Progress) -> Reply {
        let bounds = (Included(&find.range.start[..]), Excluded(&find.range.end[..]));
        let mut findings = Findings::default();
        match find.wanted {
            Wanted::Status => {}
            Wanted::Rows { limit, is_descending } => {
                // The row behind a page shows that another page follows.
                let limit = (limit as usize).min(PAGE_LEN_MAX + 1);
                for row in table.items(self.collection(), bounds, is_descending).take(limit) {
                    findings.rows.push(Bytes::copy_from_slice(row?.key()));
                }
            }
            Wanted::Count => {
                for row in table.items(self.collection(), bounds, false).take(COUNTED_AT_ONCE) {
                    let row = row?;
                    findings.count += 1;
                    if findings.count == COUNTED_AT_ONCE as u64 {
                        findings.rows.push(Bytes::copy_from_slice(row.key()));
                    }
                }
            }
        }

        // A rebuild may have deleted the rows while a reader thread scanned them.
        if stamped_epoch(table).is_none() || self.progress(table).as_ref() != Some(ready) {
            return Err(CallError::NotReady);
        }
        encode_reply(&findings)
    }
}

/// The last epoch whose primary has maintained the indexes of a table.
pub(super) fn stamped_epoch(table: &Table) -> Option<Epoch> {
    epoch_of(&table.item(MARKS, STAMP).ok()??)
}
