//! Scans for backups. They skip the rows that no replica can read, and report their ranges.

use std::ops::Bound::{self, Excluded, Unbounded};

use tumen_core::entities::EntityRecord;
use tumen_core::table::{CollectionId, KeyRange, Row};

use super::Table;
use super::cell::Key;
use super::error::{Result, TableError};
use super::row_set::AnyRow;
use super::scan::{Entities, Keyspace, Scan, Values};

/// An item of a scan that skips lost rows.
#[derive(Debug)]
pub enum Scanned<R> {
    /// The next row.
    Row(R),
    /// Rows may be absent in this range. A range can be reported before the scan reaches it, and more than once.
    Gap(KeyRange),
}

struct Skipping<K: Keyspace> {
    table: Table,
    space: K,
    touches: fn(&KeyRange, K) -> bool,
    rows: Scan<K>,
    last: Bound<Key>,
    gaps: Vec<KeyRange>,
    /// Number of failures since the last row.
    failures: u32,
}

impl Table {
    /// The readable rows of the key-value store after this key.
    pub fn values_and_gaps(&self, after: &[u8]) -> impl Iterator<Item = Result<Scanned<Row>>> + Send + use<> {
        Skipping::new(self, Values, Excluded(after), |range, _| range.has_values())
    }

    /// The readable entities after this id.
    pub fn entities_and_gaps(
        &self,
        after: &str,
    ) -> impl Iterator<Item = Result<Scanned<EntityRecord>>> + Send + use<> {
        Skipping::new(self, Entities, Excluded(after.as_bytes()), |range, _| range.has_entities())
    }

    /// The readable items of a collection.
    pub fn items_and_gaps(
        &self,
        id: CollectionId,
    ) -> impl Iterator<Item = Result<Scanned<Row>>> + Send + use<> {
        Skipping::new(self, id, Unbounded, KeyRange::has_items_of)
    }
}

impl<K: Keyspace> Skipping<K> {
    fn new(table: &Table, space: K, start: Bound<&[u8]>, touches: fn(&KeyRange, K) -> bool) -> Self {
        let rows = Scan::new(table, space, (start, Unbounded), false);
        let last = start.map(Key::from);
        Self { table: table.clone(), space, touches, rows, last, gaps: Vec::new(), failures: 0 }
    }

    /// Continues after the last row, without the ranges that are known as unreadable.
    fn skip(&mut self, error: TableError) -> Result<()> {
        self.failures += 1;
        // Another replica may still repair other damage, so the caller retries.
        if !matches!(error, TableError::Lost(_)) || self.failures > 1 {
            return Err(error);
        }
        let readable = self.table.readable()?;
        self.gaps = readable.missing;
        self.gaps.retain(|range| (self.touches)(range, self.space));
        self.rows =
            Scan::new(&readable.table, self.space, (self.last.as_ref().map(|key| &**key), Unbounded), false);
        Ok(())
    }
}

impl<K: Keyspace> Iterator for Skipping<K> {
    type Item = Result<Scanned<K::Row>>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(gap) = self.gaps.pop() {
                return Some(Ok(Scanned::Gap(gap)));
            }
            match self.rows.next()? {
                Ok(row) => {
                    self.last = Excluded(Key::from(row.key()));
                    self.failures = 0;
                    return Some(Ok(Scanned::Row(row)));
                }
                Err(error) => {
                    if let Err(error) = self.skip(error) {
                        return Some(Err(error));
                    }
                }
            }
        }
    }
}
