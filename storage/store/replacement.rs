//! Replacement and backup of stores: a store that begins with given records, and a copy for an operator.

use std::path::Path;

use tumen_base::clock::{self, Clock};
use tumen_core::ids::{NodeName, StoreId};
use tumen_core::table::ranges::successor;

use super::disk::{CommitMode, Disk};
use super::memory::Memory;
use super::{
    Backing, Batch, CHECKED_AT_ONCE, FILE_NAME, FORMAT, KEY_MAX, Keyspace, NODE_KEY, NodeRecord,
    PreviousExit, Store, StoreError, commit_mark, node_batch, put_journal_position, read_node,
};

impl Store {
    /// Replaces the store of this node's votes with one under a new store id. It contains the records that `records`
    /// returns for that id, and none of the previous Raft records. On disk everything changes in one transaction, so
    /// after a crash the store is either unchanged or complete. The file must not be open anywhere.
    ///
    /// # Errors
    /// As [`Store::open`]. After an error nothing was changed.
    pub fn replace(
        data_dir: Option<&Path>,
        node: &NodeName,
        clock: &Clock,
        records: impl FnOnce(StoreId) -> Batch,
    ) -> Result<Self, StoreError> {
        let store_id = clock::new_store_id(clock);
        let new_boot = clock::new_boot(clock);
        let record =
            NodeRecord { format: FORMAT, node: node.clone(), store_id, boot: new_boot, clean: false };
        let Some(data_dir) = data_dir else {
            let memory = Memory::default();
            memory.write(records(store_id))?;
            return Ok(Self::new(Backing::Memory(memory.into()), record, PreviousExit::None, None));
        };
        let disk = Disk::open(data_dir, FILE_NAME, CommitMode::TwoPhase, new_boot)?;
        let record = match disk.read(Keyspace::Node, NODE_KEY)? {
            Some(bytes) => {
                let last = read_node(disk.path(), &bytes, node)?;
                NodeRecord { boot: new_boot.max(last.boot.next()), ..record }
            }
            None => record,
        };
        let mut batch = Batch::new();
        for space in [Keyspace::Raft, Keyspace::RaftLog] {
            batch = batch.remove(space, Vec::new()..KEY_MAX.to_vec());
        }
        let Batch { changes, size } = records(store_id);
        batch.changes.extend(changes);
        batch.size += size;
        batch.changes.extend(node_batch(&record).changes);
        disk.begin_marks(&record);
        disk.write_blocking(&batch)?;
        disk.finish()?;
        Ok(Self::new(Backing::Disk(disk), record, PreviousExit::Clean, None))
    }

    /// Moves a new store in memory to the simulated disk of the store that it replaces, if that has one.
    #[must_use]
    pub fn in_place_of(mut self, previous: &Self) -> Self {
        if let (Some(disk), Some(inner)) =
            (&previous.inner.simulated, std::sync::Arc::get_mut(&mut self.inner))
            && let Backing::Memory(memory) = &inner.backing
            && memory.write(node_batch(&inner.node)).is_ok()
        {
            disk.replace_store(FILE_NAME, memory);
            inner.simulated = Some(disk.clone());
        }
        self
    }

    /// Copies all readable records into a file of the same name in `dir`. The file opens like a store that was closed
    /// gracefully. Does nothing for a store in memory. Blocks while the disk reads and writes.
    ///
    /// # Errors
    /// The error of either file. This store does not change.
    pub fn copy_to(&self, dir: &Path) -> Result<(), StoreError> {
        let Some(name) = self.path().and_then(Path::file_name).and_then(|name| name.to_str()) else {
            return Ok(());
        };
        let copy = Disk::open(dir, name, CommitMode::OnePhase, self.boot())?;
        for space in [
            Keyspace::Raft,
            Keyspace::RaftLog,
            Keyspace::Replicas,
            Keyspace::ReplicaLogs,
            Keyspace::ReplicaStates,
            Keyspace::Node,
        ] {
            let mut from = Vec::new();
            loop {
                let found = self.scan_damaged(space, from..KEY_MAX.to_vec(), CHECKED_AT_ONCE)?;
                let Some((last, _)) = found.last() else { break };
                from = successor(last);
                let readable = found.into_iter().filter_map(|(key, value)| Some((key, value?)));
                let batch = readable.fold(Batch::new(), |batch, (key, value)| batch.put(space, &key, value));
                copy.write_blocking(&batch)?;
            }
        }
        // The mark of the original must not apply to the copy, which an operator may put in its place.
        let commit_number = commit_mark::KEY.to_vec()..successor(commit_mark::KEY);
        let last = node_batch(&self.node_record(true)).remove(Keyspace::Node, commit_number);
        // The copy needs no journal of an earlier run.
        copy.write_blocking(&put_journal_position(self.boot(), None, last))?;
        // The file gets its name last, so that an interrupted copy never passes for a store.
        copy.finish()
    }
}
