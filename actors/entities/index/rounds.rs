//! Reads a few entities or rows, to build an index or to check it. A result holds only if no write is logged meanwhile.

use std::ops::Bound::{Excluded, Unbounded};

use tumen_core::entities::EntityRecord;
use tumen_core::entities::index::requests::{CheckCursor, Checked, NAMED_MAX};
use tumen_core::entities::index::{row_of, split_row};
use tumen_core::table::Row;

use super::Index;
use super::changes::{IndexValues, values_of};
use crate::table::{Table, TableError};

/// Length of the records and rows after which a round ends, in bytes.
const ROUND_LEN: usize = 256 << 10;
/// Length with which a shorter record or row counts, in bytes.
const COUNTED_LEN_MIN: usize = 512;

/// The result of one round of a build.
#[derive(Default)]
pub(in crate::entities) struct Built {
    pub(in crate::entities) rows: Vec<Row>,
    /// Number of entities that have given their values.
    pub(in crate::entities) entities: u64,
    /// Keys and errors of some of the others.
    pub(in crate::entities) failed: Vec<(String, String)>,
    /// The id after which the next round begins. `None`: no entity is left.
    pub(in crate::entities) next: Option<String>,
}

impl Index {
    /// Derives the rows of the entities that follow an id.
    pub(in crate::entities) fn build_round(&self, table: &Table, after: &str) -> Result<Built, TableError> {
        let mut built = Built::default();
        let mut len = 0;
        for record in table.entities(&format!("{}/", self.kind.name), after) {
            let record = record?;
            let key = record.kind_and_key().1;
            match self.values(Some(&record)) {
                Ok(values) => {
                    let rows = values.iter().map(|value| row_of(value, key));
                    built.rows.extend(rows.inspect(|row| len += counted_len(row.as_bytes())));
                    built.entities += 1;
                }
                Err(error) if built.failed.len() < NAMED_MAX => {
                    built.failed.push((key.into(), error.to_string()));
                }
                Err(_) => {}
            }

            len += counted_len(record.as_bytes());
            if len >= ROUND_LEN {
                built.next = Some(record.id().into());
                break;
            }
        }
        Ok(built)
    }

    /// Continues a comparison. It skips an entity whose values this program can't derive: its rows are those of its last write.
    pub(in crate::entities) fn check_round(
        &self,
        table: &Table,
        after: &CheckCursor,
    ) -> Result<Checked, TableError> {
        match after {
            CheckCursor::Entities(after) => self.check_entities(table, after),
            CheckCursor::Rows(after) => self.check_rows(table, after),
        }
    }

    fn check_entities(&self, table: &Table, after: &str) -> Result<Checked, TableError> {
        let Built { rows, entities, next, .. } = self.build_round(table, after)?;
        for row in &rows {
            if table.item(self.collection(), row.key())?.is_none() {
                let (_, key) = split_row(row).unwrap_or_default();
                return Ok(Checked { entities, wrong: Some(key.into()), next: None });
            }
        }

        let next = next.map_or(CheckCursor::Rows(Vec::new()), CheckCursor::Entities);
        Ok(Checked { entities, wrong: None, next: Some(next) })
    }

    fn check_rows(&self, table: &Table, after: &[u8]) -> Result<Checked, TableError> {
        let mut len = 0;
        for row in table.items(self.collection(), (Excluded(after), Unbounded), false) {
            let row = row?;
            let (value, key) = split_row(&row).unwrap_or_default();
            let record = table.entity(&format!("{}/{key}", self.kind.name))?;
            if self.values(record.as_ref()).is_ok_and(|values| values.iter().all(|it| it != value)) {
                return Ok(Checked { wrong: Some(key.into()), ..Checked::default() });
            }

            len += counted_len(row.as_bytes()) + record.map_or(0, |record| counted_len(record.as_bytes()));
            if len >= ROUND_LEN {
                return Ok(Checked { next: Some(CheckCursor::Rows(row.key().into())), ..Checked::default() });
            }
        }
        Ok(Checked::default())
    }

    fn values(&self, record: Option<&EntityRecord>) -> IndexValues {
        values_of(&self.kind, record).swap_remove(self.place)
    }
}

fn counted_len(bytes: &[u8]) -> usize {
    bytes.len().max(COUNTED_LEN_MIN)
}
