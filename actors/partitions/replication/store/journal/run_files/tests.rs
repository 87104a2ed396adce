//! The next run finds everything that was written to the journal, or knows that it can't trust the journal.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proptest::prelude::*;
use tumen_core::Moment;
use tumen_core::ids::{Epoch, Generation, Life, NodeName};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::wire::{Request, StateSnapshotHeader};
use tumen_core::partitions::replication::{
    AckPolicy, Body, Config, Entry, ReplicaId, ReplicaLog, SavedReplica,
};

use super::*;
use crate::clock::Clock;
use crate::partitions::replication::leadership::local_replica::DiskState;
use crate::partitions::replication::store::loading;
use crate::store::{Batch, PreviousExit, StoreError};

const PARTITION: PartitionId = PartitionId::user(3);
const STORE_ID: Life = Life(1);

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
    let entry = |byte: &u8| Entry { epoch: fence.epoch, body: Body::Data(Bytes::from(vec![*byte; 9])) };
    let entries = bytes.iter().map(entry).collect();
    let request = Request::Append {
        fence,
        store_id: STORE_ID,
        in_sync_store_id: Some(STORE_ID),
        prev,
        entries,
        commit_index,
    };
    replica_log.handle_request(Moment::ZERO, &Config::default(), request);
}

/// A replica, its disk state, and everything that its journal ever had.
struct TestReplica {
    store: Store,
    replica_log: ReplicaLog<Bytes>,
    disk_state: DiskState,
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
        let mut records = RecordBuffer::default();
        self.disk_state.add_to_journal(PARTITION, write, &mut records);
        write_checksums(&mut records.bytes, 0, checksum);
        self.records.push(take_record(&mut records.bytes.freeze(), 1).unwrap().unwrap());
    }

    fn save(&mut self) {
        self.write_journal();
        self.followed.push(self.records.len());
        let (batch, _) = self.disk_state.put_unsaved(PARTITION, Batch::new());
        self.store.write_blocking(&batch).unwrap();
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
        let is_accepted = install(&mut self.replica_log);
        self.disk_state.handle_state_written(
            position,
            StateRecord { number, len: bytes.len() as u64 },
            is_accepted,
        );
        if is_accepted {
            self.state = Some(bytes);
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
        let disk_state = DiskState::default();
        let records = Vec::new();
        let followed = vec![0];
        let mut replica =
            TestReplica { store, replica_log: new_replica_log(PARTITION), disk_state, records, followed, state: None, expected: None };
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
        replica.store.write_blocking(&loading::missing_changes(&replica.store, missing).unwrap()).unwrap();
        let found = records::read_replica(&replica.store, PARTITION).unwrap();
        prop_assert_eq!(found.map(|found| (found.saved, found.state)), Some(expected));
    }
}

fn real(dir: &Path) -> DataDir {
    DataDir::Real(dir.to_owned())
}

fn open(dir: &Path) -> Store {
    for _ in 0..1000 {
        match Store::open_replicas(dir, &name(), &Clock::system()) {
            // A store that was dropped without being closed unlocks its file a moment later.
            Err(StoreError::Locked { .. }) => std::thread::sleep(Duration::from_millis(5)),
            opened => return opened.unwrap(),
        }
    }
    panic!("the file stayed locked");
}

/// Simulates a run that was killed after it journaled one entry of each of these partitions in each file.
fn simulate_killed_run(dir: &Path, files: u32, partitions: u32) -> Vec<PathBuf> {
    let store = open(dir);
    let journal = Journal::with_run_files(real(dir), store.boot()).unwrap();
    let followed = JournalPosition { boot: store.boot(), records: 0 };
    store.write_blocking(&store.put_journal_position(Some(followed), Batch::new())).unwrap();
    for file in 0..files {
        for index in 0..partitions {
            let partition = PartitionId::user(file * partitions + index);
            let mut replica_log = new_replica_log(partition);
            append(&mut replica_log, fence(partition, 1), LogPosition::ZERO, &[7], 0);
            let mut writer = journal.lock();
            DiskState::default().add_to_journal(
                partition,
                replica_log.take_write().unwrap(),
                &mut writer.buffer,
            );
            writer.write().unwrap();
        }
        if file + 1 < files {
            journal.rotate([]).unwrap();
        }
    }
    drop(store);
    super::files(&real(dir)).into_values().map(|name| dir.join(name)).collect()
}

#[test]
fn after_a_kill_the_journal_has_all_complete_records() {
    let dir = tempfile::tempdir().unwrap();
    let files = simulate_killed_run(dir.path(), 2, 3);
    assert_eq!(files.len(), 2);
    let store = open(dir.path());
    assert_eq!(store.previous(), PreviousExit::Crashed);
    assert_eq!(recover(&real(dir.path()), &store).unwrap().len(), 6);
    let intact = fs::read(&files[1]).unwrap();
    let mut found = Vec::new();
    for len in 0..intact.len() {
        fs::write(&files[1], &intact[..len]).unwrap();
        found.push(recover(&real(dir.path()), &store).unwrap().len());
    }
    assert!(found.is_sorted() && found[0] == 3 && found[intact.len() - 1] == 5, "{found:?}");
    // A start that is killed before it has taken the journal over leaves it to the next one.
    fs::write(&files[1], &intact).unwrap();
    drop(store);
    assert_eq!(recover(&real(dir.path()), &open(dir.path())).unwrap().len(), 6);
}

#[test]
fn a_journal_with_missing_or_changed_parts_is_not_trusted() {
    let dir = tempfile::tempdir().unwrap();
    let files = simulate_killed_run(dir.path(), 3, 2);
    let store = open(dir.path());
    let intact = fs::read(&files[1]).unwrap();
    for at in (0..intact.len()).step_by(7) {
        let mut changed = intact.clone();
        changed[at] ^= 0x20;
        fs::write(&files[1], &changed).unwrap();
        assert!(recover(&real(dir.path()), &store).is_err(), "byte {at}");
    }
    for file in &files {
        fs::write(&files[1], &intact).unwrap();
        let bytes = fs::read(file).unwrap();
        fs::remove_file(file).unwrap();
        // Without the last file the run seems to have ended before it.
        let missing = recover(&real(dir.path()), &store);
        assert!(missing.is_err() || file == &files[2], "{}", file.display());
        fs::write(file, bytes).unwrap();
    }
    assert_eq!(recover(&real(dir.path()), &store).unwrap().len(), 6);
    // On another boot of the machine, changes that weren't on disk may be lost.
    let run = store.journal_position().unwrap().boot;
    let header = FileHeader { format: FORMAT, run, machine_boot: "another".to_owned(), records_before: 0 };
    drop(create_file(&real(dir.path()), 0, &header).unwrap());
    assert!(recover(&real(dir.path()), &store).unwrap_err().contains("machine"));
}
