//! The table's part in [the arbiter's copy](tumen_core::names::arbiter::kept): which directories await it, and what goes into it.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::Ordering;

use tumen_core::cluster::arbiter::has_outsiders;
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::cluster::recovery::lost_majority::Lineage;
use tumen_core::ids::PartitionId;
use tumen_core::names::arbiter::kept::{Contents, MARK_PREFIX, Surplus};
use tumen_core::names::registry::era::{self, Era};
use tumen_core::names::{Directory, FencingToken, directories};
use tumen_core::partitions::identity::LogPosition;

use super::{NameTable, ShardState};

impl NameTable {
    /// Notes whether an empty directory is one that the copy may still fill.
    pub(super) fn expect_copy_by(&self, snapshot: &Snapshot) {
        let is_kept = snapshot.servers().any(|it| it.info.shows(Mark::KeepsCopy)) && !has_outsiders(snapshot);
        for shard in &self.shared.shards {
            let mut shard = shard.inner.write();
            shard.expects_copy = is_kept;
            // After an accepted loss the directory's numbers may fall again.
            if shard.last >= shard.restored_from {
                shard.restored_from = FencingToken::default();
            }
        }
    }

    /// Returns whether the table may be missing children and metadata that the arbiter has kept. While that is so, the
    /// node is not ready, no child starts, and no name counts as free.
    pub fn awaits_copy(&self) -> bool {
        if self.shared.is_restored.load(Ordering::Relaxed) {
            return false;
        }
        if directories().any(|directory| self.directory_awaits_copy(directory)) {
            return true;
        }

        // From now on, a directory that loses its replicas blocks only its own names.
        let expects_copy = self.shared.shards.iter().all(|shard| shard.inner.read().expects_copy);
        self.shared.is_restored.store(expects_copy, Ordering::Relaxed);
        false
    }

    /// Returns whether a directory is empty, outdated or half restored, as far as this node knows it.
    pub(crate) fn directory_awaits_copy(&self, directory: PartitionId) -> bool {
        self.read(directory, |shard| shard.awaits_copy(shard.is_unfilled())) == Some(true)
    }

    /// Like `directory_awaits_copy`, for a state that differs from the table: a primary's state, or a backup's.
    pub(crate) fn state_awaits_copy(&self, id: PartitionId, directory: &Directory) -> bool {
        let is_unfilled = directory.last_number().0 == 0 || directory.has_meta_under(MARK_PREFIX);
        self.read(id, |shard| shard.awaits_copy(is_unfilled)) == Some(true)
    }

    /// Sets whether the copy has more of a directory than this node, which continues the cluster alone.
    pub(crate) fn set_outdated(&self, directory: PartitionId, is_outdated: bool) {
        if let Some(shard) = self.shard(directory) {
            shard.inner.write().is_outdated = is_outdated;
        }
        if is_outdated {
            self.shared.is_restored.store(false, Ordering::Relaxed);
        }
    }

    /// Records that the primary has logged a part of the copy, up to the number `last`. From there on, the directory's
    /// own mark shows that it awaits the copy.
    pub(crate) fn handle_part_logged(&self, directory: PartitionId, last: FencingToken) {
        let Some(shard) = self.shard(directory) else { return };
        let mut shard = shard.inner.write();
        if std::mem::take(&mut shard.is_outdated) {
            shard.restored_from = last;
        }
    }

    /// Returns the next children and keys of a directory that the copy doesn't have.
    pub(crate) fn surplus(
        &self,
        directory: PartitionId,
        lineage: Lineage,
        copy: &Contents,
    ) -> Option<Surplus> {
        self.read(directory, |shard| {
            let children =
                shard.entries.iter().filter_map(|(name, entry)| Some((name, &entry.child()?.spec)));
            copy.surplus(directory, lineage, children, shard.meta.keys())
        })
    }

    /// Returns a directory for the copy. `None` during its restore, and while the nodes bring back what it has lost.
    pub(crate) fn contents(&self, directory: PartitionId, era: Era) -> Option<(LogPosition, Contents)> {
        let shard = self.shard(directory)?.inner.read();
        let has_reopened = Era::read(shard.meta.get(&era::key_of(directory))) >= era;
        if shard.is_outdated || shard.is_unfilled() || !has_reopened {
            return None;
        }

        let children = shard.entries.iter().filter(|(_, entry)| entry.child().is_some());
        let children: Vec<_> = children.map(|(name, entry)| (name.clone(), entry.claim())).collect();
        let meta = shard.meta.clone();
        let position = shard.position;
        drop(shard);

        Some((position, Contents::of(&BTreeMap::from_iter(children), meta)))
    }
}

impl ShardState {
    const fn awaits_copy(&self, is_unfilled: bool) -> bool {
        self.is_outdated || (self.expects_copy && is_unfilled)
    }

    fn is_unfilled(&self) -> bool {
        self.last.0 == 0 || self.last < self.restored_from || self.has_mark()
    }

    fn has_mark(&self) -> bool {
        let prefix = MARK_PREFIX.as_bytes();
        let mut following = self.meta.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        following.next().is_some_and(|(key, _)| key.as_bytes().starts_with(prefix))
    }
}
