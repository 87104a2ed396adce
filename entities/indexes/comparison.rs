//! Checks one partition's index rows against this program's index function, while the entities keep changing.

use futures_util::future::{BoxFuture, try_join_all};
use tumen_actors::table::TableError;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::indexes::requests::RowRange;
use tumen_core::partitions::request::CallError;

use super::index::Index;
use crate::kind::index_functions::RoundError;
use crate::kind::index_functions::has_same_state;
use crate::kind::index_functions::{self, Lane};
use crate::scope::index_values::IndexValues;

/// Number of rows that are looked up concurrently.
const READ_TOGETHER: usize = 16;
/// Number of times that a difference must be seen before it counts. An entity may change and change back between two
/// reads.
const CONFIRMATIONS: usize = 8;

/// One index of one partition, on this node or on another one.
pub trait IndexSource: Sync {
    /// Returns the first or the last row in a range.
    fn seek(
        &self,
        range: RowRange,
        is_descending: bool,
    ) -> BoxFuture<'_, Result<Option<IndexRow>, CallError>>;

    /// Returns whether it has this row.
    fn has_row(&self, row: &IndexRow) -> BoxFuture<'_, Result<bool, CallError>>;

    /// Returns the entity with this id.
    fn entity(&self, id: String) -> BoxFuture<'_, Result<Option<EntityRecord>, CallError>>;

    /// Returns up to `count` entities after the given id. The index must have the rows of these entities.
    fn entities(&self, after: String, count: usize) -> BoxFuture<'_, Result<Vec<EntityRecord>, CallError>>;
}

/// A row of an index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexRow {
    /// The encoded value.
    pub value: Vec<u8>,
    /// The entity's key.
    pub key: String,
}

/// The result of a comparison.
#[derive(Debug, Default)]
pub struct Compared {
    /// Number of the entities and rows that it has read. In a sample, large entities count several times.
    pub count: usize,
    /// The key of an entity with a missing or wrong row.
    pub wrong: Option<String>,
}

/// What a comparison has read.
#[derive(Default)]
pub(super) struct Evidence {
    /// Entities whose rows must exist.
    pub(crate) entities: Vec<EntityRecord>,
    /// Rows that must match a value of their entity. A missing entity is represented by a deletion record.
    pub(crate) rows: Vec<(IndexRow, EntityRecord)>,
}

impl From<TableError> for RoundError {
    fn from(error: TableError) -> Self {
        Self::Failed(error.into())
    }
}

impl IndexRow {
    /// Its key in the index's collection.
    pub fn to_bytes(&self) -> Vec<u8> {
        [&self.value, self.key.as_bytes()].concat()
    }
}

impl Index {
    /// Returns the key of an entity whose rows differ. Skips entities whose values this program can't derive, because
    /// their rows date from their last write.
    pub(super) async fn compare(
        &self,
        source: &dyn IndexSource,
        Evidence { entities, rows }: Evidence,
    ) -> Result<Option<String>, RoundError> {
        let mut records = entities.clone();
        records.extend(rows.iter().map(|(_, record)| record.clone()));
        // The records may be of a newer state version than this program's.
        if let Some(newer) =
            records.iter().find(|it| !it.is_deletion() && it.version() > self.kind.state_version)
        {
            return Ok(Some(newer.kind_and_key().1.into()));
        }
        let mut of_entities = self.derive(records).await?;
        let of_rows = of_entities.split_off(entities.len());

        for ((row, record), values) in rows.iter().zip(of_rows) {
            let is_surplus = values.is_ok_and(|values| !values.contains(&row.value));
            if is_surplus && stays(source, row, true, record).await? {
                return Ok(Some(row.key.clone()));
            }
        }

        let mut expected = Vec::new();
        for (record, values) in entities.iter().zip(of_entities) {
            for value in values.unwrap_or_default() {
                expected.push((IndexRow { value, key: record.kind_and_key().1.into() }, record));
            }
        }
        for chunk in expected.chunks(READ_TOGETHER) {
            let reads: Vec<_> = chunk.iter().map(|(row, _)| source.has_row(row)).collect();
            for ((row, record), exists) in chunk.iter().zip(try_join_all(reads).await?) {
                if !exists && stays(source, row, false, record).await? {
                    return Ok(Some(row.key.clone()));
                }
            }
            // Reads from memory never wait, and the partition's calls must get their turn.
            tokio::task::coop::consume_budget().await;
        }
        Ok(None)
    }

    /// Returns the values of each record.
    pub(crate) async fn derive(&self, records: Vec<EntityRecord>) -> Result<Vec<IndexValues>, RoundError> {
        let all =
            index_functions::run(Lane::Background, self.per_node.actor_tracker.get(), &self.kind, records)
                .await?;
        Ok(all.into_iter().map(|mut values| values.swap_remove(self.place)).collect())
    }

    pub(crate) fn id_of(&self, key: &str) -> String {
        format!("{}/{key}", self.kind.name)
    }
}

/// Returns whether a row stays present, or stays absent, while its entity keeps this state. If not, a concurrent write
/// has caused the difference.
async fn stays(
    source: &dyn IndexSource,
    row: &IndexRow,
    exists: bool,
    record: &EntityRecord,
) -> Result<bool, CallError> {
    for _ in 0..CONFIRMATIONS {
        if source.has_row(row).await? != exists {
            return Ok(false);
        }
        let is_unchanged = match source.entity(record.id().into()).await? {
            Some(present) => has_same_state(Some(&present), record),
            None => record.is_deletion(),
        };
        if !is_unchanged {
            return Ok(false);
        }
    }
    Ok(true)
}
