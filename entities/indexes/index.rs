//! One index in a partition's table: its progress, and the meaning of its rows.

use std::collections::BTreeSet;
use std::sync::Arc;

use tumen_actors::table::Table;
use tumen_core::entities::indexes::{IndexInfo, IndexProgress, STAMP, Stamp};
use tumen_core::entities::messages::MARKS;
use tumen_core::table::CollectionId;

use crate::kind::{EntityKind, EntityKinds};
use crate::per_node::PerNode;
use crate::per_node::index_rows::ReadyIndex;

/// An index of this program. Cheap to clone.
#[derive(Clone)]
pub struct Index {
    /// Its kind of entity.
    pub kind: Arc<EntityKind>,
    /// The index's position among the indexes of its kind.
    pub(super) place: usize,
    pub(super) per_node: Arc<PerNode>,
}

impl Index {
    /// Returns the indexes of all kinds.
    pub fn all(kinds: &EntityKinds) -> impl Iterator<Item = Self> {
        kinds.all.iter().flat_map(move |kind| {
            let at =
                move |place| Self { kind: Arc::clone(kind), place, per_node: Arc::clone(&kinds.per_node) };
            (0..kind.indexes.len()).map(at)
        })
    }

    /// Its declaration.
    pub fn info(&self) -> &IndexInfo {
        &self.kind.indexes[self.place]
    }

    pub(crate) fn collection(&self) -> CollectionId {
        self.info().collection()
    }

    /// The index's *meaning* in the table with this stamp: a counter that increases with each rebuild after a mismatch
    /// or a state migration.
    pub(crate) fn meaning_in(&self, stamp: &Stamp) -> u32 {
        stamp.meanings.get(&self.info().unversioned()).copied().unwrap_or(0)
    }

    /// Makes all partitions on the node rebuild the index. Partitions that arrive later rebuild it too, if their rows
    /// have this meaning.
    pub(super) fn distrust(&self, meaning: u32) {
        self.per_node.indexes.distrusted.send_modify(|all| {
            all.entry(self.info().fingerprint).or_default().insert(meaning);
        });
    }

    /// Number of the meanings that the node distrusts.
    pub(super) fn differences(&self) -> usize {
        self.per_node.indexes.distrusted.borrow().get(&self.info().fingerprint).map_or(0, BTreeSet::len)
    }

    /// Returns a higher meaning if rows with the `stored` meaning must be rebuilt. `differences` is the number of
    /// differences that the node had found when their partition started.
    pub(super) fn required_meaning(&self, stored: u32, differences: usize) -> u32 {
        let all = self.per_node.indexes.distrusted.borrow();
        match all.get(&self.info().fingerprint) {
            Some(meanings) if meanings.len() > differences || meanings.contains(&stored) => {
                meanings.last().map_or(stored, |last| last.saturating_add(1).max(stored))
            }
            _ => stored,
        }
    }

    /// Reads the stored progress. It is valid only if the table has the current epoch's stamp.
    pub(crate) fn progress(&self, table: &Table) -> Option<IndexProgress> {
        IndexProgress::decode(&table.item(MARKS, &IndexProgress::key_of(self.collection())).ok()??)
    }

    pub(crate) fn is_ready(&self, table: &Table) -> bool {
        matches!(self.progress(table), Some(IndexProgress::Ready { .. }))
    }

    /// Returns the index for lookups, if it is complete in this table.
    pub(crate) fn ready_in(&self, table: &Table) -> Option<ReadyIndex> {
        let progress = self.progress(table).filter(|it| matches!(it, IndexProgress::Ready { .. }))?;
        Some(ReadyIndex::new(self.collection(), &progress))
    }
}

pub(crate) fn stamp_of(table: &Table) -> Option<Stamp> {
    Stamp::decode(&table.item(MARKS, STAMP).ok()??)
}
