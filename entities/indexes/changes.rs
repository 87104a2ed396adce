//! Derives the changes to a kind's indexes from an entity's previous and new state, without reading any index rows.

use tumen_core::entities::EntityRecord;
use tumen_core::entities::indexes::{IndexProgress, UNSAMPLED, row_of};
use tumen_core::entities::messages::MARKS;
use tumen_core::partitions::reject_reason::{invalid, runtime_rejection};
use tumen_core::partitions::request::CallError;
use tumen_core::partitions::transaction::Transaction;
use tumen_core::table::collections::ItemChanges;
use tumen_core::table::{CollectionId, Row};

use super::index::Index;
use crate::kind::EntityKind;
use crate::kind::index_functions::{self, Lane};
use crate::kind::index_functions::{has_same_state, values_of};
use crate::partition::oversight::Oversight;
use crate::scope::EntityScope;
use crate::scope::index_values::{IndexError, IndexValues};

/// Maximum length of the index rows in one log entry of a restore, in bytes. More rows might not fit, so their index is
/// rebuilt instead.
const RESTORED_LEN_MAX: usize = 2 << 20;

/// The changes of indexes in one log entry.
#[derive(Default)]
pub(crate) struct IndexChanges {
    /// Each with the number of bytes by which its index grows.
    rows: Vec<(ItemChanges, usize)>,
    /// Length of all those rows in bytes.
    len: usize,
    /// The indexes whose builds begin again.
    rebuilt: Vec<CollectionId>,
    /// True if no sample has confirmed yet that the previous primary's rows have the same meaning as these rows.
    pub(super) is_unsampled: bool,
}

impl IndexChanges {
    /// Returns the changes of a handler, or the reason why it fails.
    pub(crate) async fn of_handler(
        oversight: &Oversight,
        scope: &mut EntityScope,
        previous: Option<&EntityRecord>,
        record: &EntityRecord,
    ) -> Result<Option<Box<Self>>, CallError> {
        let kind = &*oversight.kind;
        if has_same_state(previous, record) {
            return Ok(None);
        }

        let next = values_in_write(oversight, Some(record)).await;
        for (index, values) in kind.indexes.iter().zip(&next) {
            let Err(error) = values else { continue };
            let reason =
                format!("the index {:?} refuses the new state: {error}; the entity is unchanged", index.name);
            return Err(match error {
                IndexError::TooLong(_) | IndexError::TooMany(_) => invalid(reason),
                IndexError::Unreadable(_) | IndexError::Panicked(_) | IndexError::Hangs => {
                    runtime_rejection(reason)
                }
            });
        }

        let known = match scope.index_values.take() {
            Some(known) => known,
            None => values_in_write(oversight, previous).await,
        };
        let mut changes = Self::default();
        changes.add(kind, record, &known, &next);
        scope.index_values = Some(next);
        Ok((changes.len > 0 || changes.rebuilds()).then(|| Box::new(changes)))
    }

    /// Adds the changes for a record that a restore or an operator writes. An index never rejects such a record.
    pub(crate) fn add_restored(
        &mut self,
        kind: &EntityKind,
        previous: Option<&EntityRecord>,
        record: &EntityRecord,
    ) {
        if kind.indexes.is_empty() || has_same_state(previous, record) {
            return;
        }
        // The index functions were already test-run on these records on another thread, unless they hung there.
        if self.len > RESTORED_LEN_MAX || index_functions::hangs_in(kind) {
            self.rebuild_all(kind);
        } else {
            self.add(kind, record, &values_of(kind, previous), &values_of(kind, Some(record)));
        }
    }

    fn add(
        &mut self,
        kind: &EntityKind,
        record: &EntityRecord,
        previous: &[IndexValues],
        next: &[IndexValues],
    ) {
        let key = record.kind_and_key().1;
        for (index, values) in kind.indexes.iter().zip(previous.iter().zip(next)) {
            let collection = index.collection();
            match values {
                (Ok(previous), Ok(next)) if previous == next => {}
                (Ok(previous), Ok(next)) => {
                    let deleted = absent_from(next, previous)
                        .map(|value| Row::deletion(&[value, key.as_bytes()].concat()));
                    let added = absent_from(previous, next).map(|value| row_of(value, key));
                    let len_of =
                        |values: &[Vec<u8>]| values.iter().map(|it| it.len() + key.len()).sum::<usize>();

                    let growth = len_of(next).saturating_sub(len_of(previous));
                    self.rows.push((ItemChanges::of(collection, deleted.chain(added)), growth));
                    self.len += len_of(next) + len_of(previous);
                }
                // Either the rows to delete or those to write are unknown.
                _ => self.rebuild(collection),
            }
        }
    }

    /// Deletes all rows of an index, so that its build begins again.
    fn rebuild(&mut self, index: CollectionId) {
        if !self.rebuilt.contains(&index) {
            self.rebuilt.push(index);
        }
    }

    pub(super) fn rebuild_all(&mut self, kind: &EntityKind) {
        kind.indexes.iter().for_each(|index| self.rebuild(index.collection()));
    }

    pub(super) fn has_rows_of(&self, index: &Index) -> bool {
        self.rows.iter().any(|(rows, _)| rows.id() == index.collection())
    }

    pub(super) const fn rebuilds(&self) -> bool {
        !self.rebuilt.is_empty()
    }

    pub(crate) fn write(self, entry: &mut Transaction<'_>) -> Result<(), CallError> {
        for (rows, growth) in self.rows {
            entry.write_items(rows.into(), growth)?;
        }
        if self.is_unsampled {
            entry.write_items(ItemChanges::of(MARKS, [Row::put(UNSAMPLED, &[])]).into(), 0)?;
        }
        for index in self.rebuilt {
            entry.clear([index])?;
            entry.write_items(ItemChanges::of(MARKS, [IndexProgress::NONE.to_row(index)]).into(), 0)?;
        }
        Ok(())
    }
}

/// Like [`values_of`], but runs on another thread if the node can't risk blocking this one.
async fn values_in_write(oversight: &Oversight, record: Option<&EntityRecord>) -> Vec<IndexValues> {
    let kind = &oversight.kind;
    let Some(record) = record.filter(|record| !record.is_deletion()) else { return values_of(kind, None) };
    if let Some(_claim) = index_functions::claim_thread() {
        return values_of(kind, Some(record));
    }

    let actor_tracker = Some(oversight.supervised.actor_tracker());
    let values = index_functions::run(Lane::Writes, actor_tracker, kind, vec![record.clone()]).await;
    let values = values.ok().and_then(|mut all| all.pop());
    values.unwrap_or_else(|| vec![Err(IndexError::Hangs); kind.indexes.len()])
}

fn absent_from<'a>(sorted: &'a [Vec<u8>], values: &'a [Vec<u8>]) -> impl Iterator<Item = &'a [u8]> {
    values.iter().filter(move |value| sorted.binary_search(value).is_err()).map(Vec::as_slice)
}
