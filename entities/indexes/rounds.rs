//! Reads a few entities or rows of this node's table, to build an index, to check it or to take its sample.

use std::ops::Bound::{Excluded, Included, Unbounded};

use futures_util::future::BoxFuture;
use tumen_actors::table::{Table, TableError};
use tumen_core::entities::EntityRecord;
use tumen_core::entities::indexes::requests::{CheckCursor, Checked, NAMED_MAX, RowRange};
use tumen_core::entities::indexes::{IndexProgress, row_of, split_row};
use tumen_core::partitions::request::CallError;
use tumen_core::table::Row;

use super::comparison::{Evidence, IndexRow, IndexSource};
use super::index::Index;
use crate::kind::index_functions::RoundError;
use crate::kind::index_functions::{has_same_state, values_of};
use crate::scope::index_values::IndexValues;

/// A round stops once its records reach this length, in bytes. The same limit applies to the rows of a build.
const ROUND_LEN: usize = 256 << 10;
/// Number of entities or rows that a round reads.
pub(crate) const ROUND_COUNT: usize = 256;
/// Shorter rows are counted as this many bytes.
const ROW_LEN_MIN: usize = 64;

/// The next entities of a build with their values, which another thread has derived.
pub(super) struct Derived {
    /// The id that they follow.
    pub(crate) after: String,
    records: Vec<EntityRecord>,
    values: Vec<IndexValues>,
    /// As [`Built::next`].
    next: Option<String>,
}

/// The result of one round of a build.
#[derive(Default)]
pub(super) struct Built {
    pub(crate) rows: Vec<Row>,
    /// Number of entities whose values were derived.
    pub(crate) entities: u64,
    /// Keys and errors of some of the entities that failed.
    pub(crate) failed: Vec<(String, String)>,
    /// The id after which the next round begins. `None`: no entity is left.
    pub(crate) next: Option<String>,
}

/// An index in a table of this node.
struct Local<'a> {
    index: &'a Index,
    table: &'a Table,
}

impl Index {
    /// Prepares a round of a build. That also brings its entities into the caches.
    pub(super) async fn derive_round(&self, table: &Table, after: String) -> Result<Derived, RoundError> {
        let (records, next) = self.read_entities(table, after.clone(), ROUND_COUNT).await?;
        let values = self.derive(records.clone()).await?;
        Ok(Derived { after, records, values, next })
    }

    /// Returns the rows of a round. They are valid only if no write is logged in the meantime.
    pub(super) fn build_round(&self, table: &Table, derived: &Derived) -> Result<Built, TableError> {
        let mut built = Built { next: derived.next.clone(), ..Built::default() };
        let mut len = 0;
        for record in table.entities(&self.id_of(""), &derived.after) {
            let record = record?;
            if derived.next.as_deref().is_some_and(|last| record.id() > last) {
                break;
            }

            let key = record.kind_and_key().1;
            let written;
            let values = match derived.records.binary_search(&record) {
                Ok(at) if has_same_state(Some(&derived.records[at]), &record) => &derived.values[at],
                // A write has just run the function on this state, so the function won't hang.
                _ => {
                    written = values_of(&self.kind, Some(&record)).swap_remove(self.place);
                    &written
                }
            };
            match values {
                Ok(values) => {
                    let rows = values.iter().map(|value| row_of(value, key));
                    built.rows.extend(rows.inspect(|row| len += row.as_bytes().len().max(ROW_LEN_MIN)));
                    built.entities += 1;
                }
                Err(error) if built.failed.len() < NAMED_MAX => {
                    built.failed.push((key.into(), error.to_string()));
                }
                Err(_) => {}
            }

            if len >= ROUND_LEN {
                built.next = Some(record.id().into());
                break;
            }
        }
        Ok(built)
    }

    /// Continues a check. The result is valid only if the index was not rebuilt in the meantime.
    pub(super) async fn check_round(&self, table: &Table, after: CheckCursor) -> Result<Checked, RoundError> {
        let mut evidence = Evidence::default();
        let next = match after {
            CheckCursor::Entities(after) => {
                let (entities, next) = self.read_entities(table, after, ROUND_COUNT).await?;
                evidence.entities = entities;
                Some(next.map_or(CheckCursor::Rows(Vec::new()), CheckCursor::Entities))
            }
            CheckCursor::Rows(after) => {
                let index = self.clone();
                evidence.rows = table.run(move |table| index.read_rows(table, &after)).await?;
                evidence.rows.last().map(|(last, _)| CheckCursor::Rows(last.to_bytes()))
            }
        };

        let entities = evidence.entities.len() as u64;
        let wrong = self.compare(&Local { index: self, table }, evidence).await?;
        Ok(Checked { entities, next: if wrong.is_some() { None } else { next }, wrong })
    }

    /// Takes a new primary's sample. As with [`Self::check_round`], the result is valid only if the index was not
    /// rebuilt in the meantime.
    pub(super) async fn sample_table(&self, table: &Table, size: usize) -> Result<Checked, RoundError> {
        let _turn = self.per_node.indexes.samples.acquire().await;
        let wrong = self.sample(&Local { index: self, table }, size).await?.wrong;
        Ok(Checked { wrong, ..Checked::default() })
    }

    async fn read_entities(
        &self,
        table: &Table,
        after: String,
        count: usize,
    ) -> Result<(Vec<EntityRecord>, Option<String>), TableError> {
        let prefix = self.id_of("");
        table.run(move |table| next_entities(table, &prefix, &after, count)).await
    }

    fn read_rows(&self, table: &Table, after: &[u8]) -> Result<Vec<(IndexRow, EntityRecord)>, TableError> {
        let mut rows = Vec::new();
        let mut len = 0;
        for row in table.items(self.collection(), (Excluded(after), Unbounded), false).take(ROUND_COUNT) {
            let Some(row) = index_row(&row?) else { continue };
            let id = self.id_of(&row.key);
            let record = table.entity(&id)?.unwrap_or_else(|| EntityRecord::deletion(&id));
            len += record.as_bytes().len();
            rows.push((row, record));
            if len >= ROUND_LEN {
                break;
            }
        }
        Ok(rows)
    }
}

impl IndexSource for Local<'_> {
    fn seek(
        &self,
        range: RowRange,
        is_descending: bool,
    ) -> BoxFuture<'_, Result<Option<IndexRow>, CallError>> {
        let collection = self.index.collection();
        let read = move |table: &Table| {
            let bounds = (Included(&range.start[..]), Excluded(&range.end[..]));
            table.items(collection, bounds, is_descending).next().transpose()
        };
        Box::pin(async move { Ok(self.table.fetch(read).await?.as_ref().and_then(index_row)) })
    }

    fn has_row(&self, row: &IndexRow) -> BoxFuture<'_, Result<bool, CallError>> {
        let collection = self.index.collection();
        let key = row.to_bytes();
        Box::pin(
            async move { Ok(self.table.fetch(move |table| table.item(collection, &key)).await?.is_some()) },
        )
    }

    fn entity(&self, id: String) -> BoxFuture<'_, Result<Option<EntityRecord>, CallError>> {
        Box::pin(async move { Ok(self.table.fetch(move |table| table.entity(&id)).await?) })
    }

    fn entities(&self, after: String, count: usize) -> BoxFuture<'_, Result<Vec<EntityRecord>, CallError>> {
        Box::pin(async move {
            let (mut records, _) = self.index.read_entities(self.table, after, count).await?;
            if let IndexProgress::Building { after: built, .. } =
                self.index.progress(self.table).unwrap_or(IndexProgress::NONE)
            {
                records.retain(|record| record.id() <= built.as_str());
            }
            Ok(records)
        })
    }
}

/// Returns the entities of a round that follows an id, and the last one's id if further ones may follow.
pub(crate) fn next_entities(
    table: &Table,
    prefix: &str,
    after: &str,
    count: usize,
) -> Result<(Vec<EntityRecord>, Option<String>), TableError> {
    let mut records = Vec::new();
    let mut len = 0;
    for record in table.entities(prefix, after) {
        let record = record?;
        len += record.as_bytes().len();
        records.push(record.clone());
        if len >= ROUND_LEN || records.len() >= count {
            return Ok((records, Some(record.id().to_owned())));
        }
    }
    Ok((records, None))
}

fn index_row(row: &Row) -> Option<IndexRow> {
    let (value, key) = split_row(row)?;
    Some(IndexRow { value: value.into(), key: key.into() })
}
