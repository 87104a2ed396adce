//! The store and the run files together have everything that was written to the journal.

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;
use tumen_core::MonotonicTime;
use tumen_core::ids::{Epoch, Generation, NodeName, PartitionId, StoreId};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::wire::{Request, StateSnapshotHeader};
use tumen_core::partitions::replication::{
    AckPolicy, Body, Config, DiskWrite, ReplicaId, ReplicaLog, ReplicatedEntry, SavedReplica,
};
use tumen_storage::journal::records::{self, StateRecord, StoredContents};
use tumen_storage::migrations::run_files::{MissingWrites, add_record};

use crate::clock::Clock;
use crate::store::{Batch, Store};

const PARTITION: PartitionId = PartitionId::user(3);
const STORE_ID: StoreId = StoreId(1);

fn name() -> NodeName {
    NodeName::new("n1").unwrap()
}

fn fence(partition: PartitionId, epoch: u64) -> Fence {
    Fence { generation: Generation::ZERO, epoch: Epoch(epoch), partition }
}

fn new_replica_log(partition: PartitionId) -> ReplicaLog<Bytes> {
    ReplicaLog::new(partition, ReplicaId { node: name(), life: STORE_ID }, AckPolicy::BeforeDisk)
}

fn append(
    replica_log: &mut ReplicaLog<Bytes>,
    fence: Fence,
    prev: LogPosition,
    bytes: &[u8],
    commit_index: u64,
) {
    let entry =
        |byte: &u8| ReplicatedEntry { epoch: fence.epoch, body: Body::Data(Bytes::from(vec![*byte; 9])) };
    let entries = bytes.iter().map(entry).collect();
    let request = Request::Append {
        fence,
        store_id: STORE_ID,
        in_sync_store_id: Some(STORE_ID),
        prev,
        entries,
        commit_index,
    };
    replica_log.handle_request(MonotonicTime::ZERO, &Config::default(), request);
}

/// A replica that writes as in format 2, and everything that its journal ever had.
struct TestReplica {
    store: Store,
    replica_log: ReplicaLog<Bytes>,
    contents: StoredContents,
    /// The writes that the journal has and the store doesn't.
    unsaved: Option<DiskWrite<Bytes>>,
    records: Vec<Bytes>,
    /// Number of journal records that the store contained after each save.
    followed: Vec<usize>,
    state: Option<Bytes>,
    /// Contents at the last hand-over.
    expected: Option<(SavedReplica<Bytes>, Option<Bytes>)>,
}

impl TestReplica {
    fn write_journal(&mut self) {
        let Some(write) = self.replica_log.take_write() else { return };
        let saved = SavedReplica {
            id: write.id.clone(),
            former_store_ids: write.former_store_ids.clone(),
            sealed_fence: write.sealed_fence,
            commit_index: write.commit_index,
            snapshot_position: write.snapshot_position,
            start: write.start,
            entries: self.replica_log.entries().cloned().collect(),
        };
        self.expected = Some((saved, self.state.clone()));
        let mut record = BytesMut::new();
        records::encode_write(
            &mut record,
            PARTITION,
            &write,
            self.contents.state_at(write.snapshot_position),
        );
        self.records.push(record.freeze());
        match &mut self.unsaved {
            Some(earlier) => records::merge_writes(earlier, write),
            None => self.unsaved = Some(write),
        }
    }

    fn save(&mut self) {
        self.write_journal();
        self.followed.push(self.records.len());
        if let Some(write) = self.unsaved.take() {
            self.store.write_blocking(&self.contents.put(PARTITION, &write, Batch::new())).unwrap();
        }
    }

    /// The bytes of a state reach the disk before a record names it.
    fn put_state(
        &mut self,
        number: u64,
        position: LogPosition,
        install: impl FnOnce(&mut ReplicaLog<Bytes>) -> bool,
    ) {
        let bytes = Bytes::from(vec![number as u8; 40]);
        let chunk = records::put_chunk(PARTITION, number, 0, bytes.clone(), Batch::new());
        self.store.write_blocking(&chunk).unwrap();
        let state = StateRecord { number, len: bytes.len() as u64 };
        if install(&mut self.replica_log) {
            self.contents.set_state(position, state);
            self.state = Some(bytes);
        } else {
            self.contents.discard_state(state);
        }
    }
}

#[derive(Clone, Debug)]
enum Step {
    Append { back: u64, bytes: Vec<u8>, marks: u64 },
    NextEpoch,
    SaveState { keep: u64 },
    Install { ahead: u64 },
    WriteJournal,
    Save,
}

fn step() -> impl Strategy<Value = Step> {
    let bytes = proptest::collection::vec(any::<u8>(), 0..5);
    prop_oneof![
        6 => (0_u64..4, bytes, 0_u64..8).prop_map(|(back, bytes, marks)| Step::Append { back, bytes, marks }),
        1 => Just(Step::NextEpoch),
        1 => (0_u64..4).prop_map(|keep| Step::SaveState { keep }),
        1 => (1_u64..4).prop_map(|ahead| Step::Install { ahead }),
        5 => Just(Step::WriteJournal),
        2 => Just(Step::Save),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    /// Also covers a store that has more than it claims, because replicas are written one after the other while they
    /// continue.
    #[test]
    fn store_and_journal_restore_the_last_journaled_state(
        steps in proptest::collection::vec(step(), 1..60),
        says_less in any::<bool>(),
    ) {
        let store = Store::memory(&name(), &Clock::system());
        let contents = StoredContents::default();
        let records = Vec::new();
        let followed = vec![0];
        let mut replica =
            TestReplica { store, replica_log: new_replica_log(PARTITION), contents, unsaved: None, records, followed, state: None, expected: None };
        let mut epoch = 1;
        let mut number = 0;
        for step in steps {
            match step {
                Step::Append { back, bytes, marks } => {
                    let mark = replica.replica_log.commit_position().sequence;
                    let prev = replica.replica_log.last().sequence.saturating_sub(back).max(mark);
                    let prev = match replica.replica_log.entry(prev) {
                        Some(entry) => LogPosition::new(entry.epoch, prev),
                        None => replica.replica_log.start(),
                    };
                    append(&mut replica.replica_log, fence(PARTITION, epoch), prev, &bytes, mark + marks);
                }
                Step::NextEpoch => epoch += 1,
                Step::SaveState { keep } => {
                    number += 1;
                    let position = replica.replica_log.commit_position();
                    replica.put_state(number, position, |replica_log| replica_log.handle_state_snapshot_saved(position, keep));
                }
                Step::Install { ahead } => {
                    number += 1;
                    let position = LogPosition::new(Epoch(epoch), replica.replica_log.last().sequence + ahead);
                    let fence = fence(PARTITION, epoch);
                    let header = StateSnapshotHeader { fence, store_id: STORE_ID, in_sync_store_id: Some(STORE_ID), position };
                    replica.put_state(number, position, |replica_log| replica_log.handle_state_snapshot(header).0);
                }
                Step::WriteJournal => replica.write_journal(),
                Step::Save => replica.save(),
            }
        }
        let Some(expected) = replica.expected else { return Ok(()) };
        let followed = replica.followed[replica.followed.len().saturating_sub(if says_less { 2 } else { 1 })];
        let mut missing = MissingWrites::new();
        for record in &replica.records[followed..] {
            add_record(&mut missing, record.clone()).unwrap();
        }
        replica.store.write_blocking(&super::missing_changes(&replica.store, missing).unwrap()).unwrap();
        let found = records::read_replica(&replica.store, PARTITION).unwrap();
        prop_assert_eq!(found.map(|found| (found.saved, found.state)), Some(expected));
    }
}
