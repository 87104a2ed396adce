//! Reads the rows of an index from a partition's table.

use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;
use tumen_actors::table::Table;
use tumen_core::entities::indexes::requests::{Find, Findings, PAGE_LEN_MAX, Wanted};
use tumen_core::entities::indexes::{IndexProgress, STAMP};
use tumen_core::entities::messages::MARKS;
use tumen_core::partitions::request::CallError;
use tumen_core::table::{CollectionId, Row};

/// Number of rows that one request counts. Calls get their turn before the next one.
const COUNTED_AT_ONCE: usize = 8192;

/// An index that was complete in a table.
pub(crate) struct ReadyIndex {
    collection: CollectionId,
    /// The row with its progress at that time. A rebuild replaces it.
    progress: Row,
}

impl ReadyIndex {
    pub(crate) fn new(collection: CollectionId, progress: &IndexProgress) -> Self {
        Self { collection, progress: progress.to_row(collection) }
    }

    /// Runs a lookup, or fails with `NotReady` if the index has been rebuilt since. May wait for the disk.
    pub(crate) fn find(&self, table: &Table, find: &Find) -> Result<Findings, CallError> {
        let bounds = (Included(&find.range.start[..]), Excluded(&find.range.end[..]));
        let mut findings = Findings::default();
        match find.wanted {
            Wanted::Status => {}
            Wanted::Rows { limit, is_descending } => {
                // The row behind a page shows that another page follows.
                let limit = (limit as usize).min(PAGE_LEN_MAX + 1);
                for row in table.first_items(self.collection, bounds, is_descending, limit)? {
                    findings.rows.push(Bytes::copy_from_slice(row.key()));
                }
            }
            Wanted::Count => {
                for row in table.items(self.collection, bounds, false).take(COUNTED_AT_ONCE) {
                    let row = row?;
                    findings.count += 1;
                    if findings.count == COUNTED_AT_ONCE as u64 {
                        findings.rows.push(Bytes::copy_from_slice(row.key()));
                    }
                }
            }
        }

        // A rebuild may have deleted the rows while another thread than the worker's scanned them.
        let mark = |key| table.item(MARKS, key).ok().flatten();
        if mark(STAMP).is_none()
            || mark(self.progress.key()).is_none_or(|it| it.value() != self.progress.value())
        {
            return Err(CallError::NotReady);
        }
        Ok(findings)
    }
}
