//! A replica is read as it was written, or reading it returns an error.

use std::path::Path;

use proptest::prelude::*;
use tumen_base::clock::Clock;
use tumen_core::MonotonicTime;
use tumen_core::ids::{Generation, NodeName};
use tumen_core::partitions::replication::wire::{Request, StateSnapshotHeader};
use tumen_core::partitions::replication::{Config, ReplicaLog};

use super::*;

const PARTITION: PartitionId = PartitionId::user(7);
const STORE_ID: StoreId = StoreId(1);

fn name() -> NodeName {
    NodeName::new("n1").unwrap()
}

fn new_replica_log() -> ReplicaLog<Bytes> {
    ReplicaLog::new(PARTITION, ReplicaId { node: name(), life: STORE_ID }, AckPolicy::AfterDisk)
}

fn fence(epoch: u64) -> Fence {
    Fence { generation: Generation::ZERO, epoch: Epoch(epoch), partition: PARTITION }
}

fn entry(epoch: u64, byte: u8, len: usize) -> ReplicatedEntry<Bytes> {
    let body = if len == 0 { Body::Opening } else { Body::Data(Bytes::from(vec![byte; len])) };
    ReplicatedEntry { epoch: Epoch(epoch), body }
}

/// Events of a replica.
#[derive(Clone, Debug)]
enum Step {
    /// The primary sends entries that begin `back` entries before the replica's end.
    Append { back: u64, entries: Vec<(u8, usize)>, marks: u64 },
    /// Another primary takes over.
    NextEpoch,
    /// The state at the commit index is saved.
    Save { keep: u64 },
    /// A state snapshot beyond the log is installed.
    Install { ahead: u64 },
    /// The waiting changes are written.
    Write,
}

fn step() -> impl Strategy<Value = Step> {
    let lens = prop_oneof![8 => 1_usize..200, 1 => Just(0), 1 => Just(100_000)];
    let entries = proptest::collection::vec((any::<u8>(), lens), 0..6);
    prop_oneof![
        6 => (0_u64..4, entries, 0_u64..8).prop_map(|(back, entries, marks)| Step::Append { back, entries, marks }),
        1 => Just(Step::NextEpoch),
        1 => (0_u64..4).prop_map(|keep| Step::Save { keep }),
        1 => (1_u64..4).prop_map(|ahead| Step::Install { ahead }),
        4 => Just(Step::Write),
    ]
}

/// Writes the replica's next changes to the store. Returns the contents that the store must have after that.
fn write(
    store: &Store,
    replica_log: &mut ReplicaLog<Bytes>,
    contents: &mut StoredContents,
) -> Option<SavedReplica<Bytes>> {
    let write = replica_log.take_write()?;
    let saved = SavedReplica {
        id: write.id.clone(),
        former_store_ids: write.former_store_ids.clone(),
        sealed_fence: write.sealed_fence,
        commit_index: write.commit_index,
        snapshot_position: write.snapshot_position,
        start: write.start,
        entries: replica_log.entries().cloned().collect(),
    };
    store.write_blocking(&contents.put(PARTITION, &write, Batch::new())).unwrap();
    Some(saved)
}

fn put_state(store: &Store, number: u64, bytes: &Bytes) -> StateRecord {
    let mut batch = Batch::new();
    for (chunk, at) in (0..bytes.len()).step_by(100).enumerate() {
        let part = bytes.slice(at..bytes.len().min(at + 100));
        batch = put_chunk(PARTITION, number, u32::try_from(chunk).unwrap(), part, batch);
    }
    store.write_blocking(&batch).unwrap();
    StateRecord { number, len: bytes.len() as u64 }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn a_replica_is_read_as_it_was_last_written(
        steps in proptest::collection::vec(step(), 1..60),
    ) {
        let store = Store::memory(&name(), &Clock::system());
        let mut replica_log = new_replica_log();
        let mut contents = StoredContents::default();
        let mut epoch = 1;
        let mut number = 0;
        let mut expected = None;
        let mut state = None::<Bytes>;
        let config = Config::default();

        for step in steps {
            match step {
                Step::Append { back, entries, marks } => {
                    let prev = replica_log.last().sequence.saturating_sub(back).max(replica_log.commit_position().sequence);
                    let prev = match replica_log.entry(prev) {
                        Some(entry) => LogPosition::new(entry.epoch, prev),
                        None => replica_log.start(),
                    };
                    let entries = entries.into_iter().map(|(byte, len)| entry(epoch, byte, len)).collect();
                    let mark = replica_log.commit_position().sequence + marks;
                    let request =
                        Request::Append { fence: fence(epoch), store_id: STORE_ID, in_sync_store_id: Some(STORE_ID), prev, entries, commit_index: mark };
                    replica_log.handle_request(MonotonicTime::ZERO, &config, request);
                }
                Step::NextEpoch => epoch += 1,
                Step::Save { keep } => {
                    let bytes = Bytes::from(vec![number as u8; 250]);
                    number += 1;
                    let record = put_state(&store, number, &bytes);
                    let position = replica_log.commit_position();
                    if replica_log.handle_state_snapshot_saved(position, keep) {
                        contents.set_state(position, record);
                        state = Some(bytes);
                    } else {
                        contents.discard_state(record);
                    }
                }
                Step::Install { ahead } => {
                    let bytes = Bytes::from(vec![number as u8; 50]);
                    number += 1;
                    let record = put_state(&store, number, &bytes);
                    let position = LogPosition::new(Epoch(epoch), replica_log.last().sequence + ahead);
                    let header = StateSnapshotHeader { fence: fence(epoch), store_id: STORE_ID, in_sync_store_id: Some(STORE_ID), position };
                    if replica_log.handle_state_snapshot(header).0 {
                        contents.set_state(position, record);
                        state = Some(bytes);
                    } else {
                        contents.discard_state(record);
                    }
                }
                Step::Write => {
                    if let Some(saved) = write(&store, &mut replica_log, &mut contents) {
                        expected = Some((saved, state.clone()));
                    }
                    let Some((saved, state)) = &expected else { continue };
                    let found = read_replica(&store, PARTITION).unwrap().unwrap();
                    prop_assert_eq!(&found.saved, saved);
                    prop_assert_eq!(&found.state, state);
                    prop_assert_eq!(&found.contents.record_starts, &contents.record_starts);
                    prop_assert_eq!(found.contents.end, contents.end);
                    prop_assert_eq!(partitions(&store).unwrap(), [PARTITION]);
                }
            }
        }

        store.write_blocking(&delete(PARTITION, Batch::new())).unwrap();
        prop_assert!(read_replica(&store, PARTITION).unwrap().is_none());
        prop_assert_eq!(partitions(&store).unwrap(), []);
    }
}

/// Creates a file with one replica: a state in chunks, and a log in several records.
fn create_file(dir: &Path) -> SavedReplica<Bytes> {
    let store = open(dir).unwrap();
    let mut replica_log = new_replica_log();
    let mut contents = StoredContents::default();
    let config = Config::default();
    for sequence in 1..40_u8 {
        let last = replica_log.last();
        let entries = vec![entry(1, sequence, 300)];
        let commit_index = u64::from(sequence);
        let request = Request::Append {
            fence: fence(1),
            store_id: STORE_ID,
            in_sync_store_id: Some(STORE_ID),
            prev: last,
            entries,
            commit_index,
        };
        replica_log.handle_request(MonotonicTime::ZERO, &config, request);
        if sequence == 20 {
            contents.set_state(
                replica_log.commit_position(),
                put_state(&store, 1, &Bytes::from(vec![200; 1000])),
            );
            assert!(replica_log.handle_state_snapshot_saved(replica_log.commit_position(), 5));
        }
        write(&store, &mut replica_log, &mut contents).unwrap();
    }
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(store.close()).unwrap();
    let store = open(dir).unwrap();
    let found = read_replica(&store, PARTITION).unwrap().unwrap();
    runtime.block_on(store.close()).unwrap();
    found.saved
}

fn open(dir: &Path) -> Result<Store, StoreError> {
    Store::open_replicas(dir, &name(), &Clock::system())
}

#[test]
fn a_replica_with_a_changed_byte_is_reported_as_damaged() {
    let intact = tempfile::tempdir().unwrap();
    let saved = create_file(intact.path());
    assert_eq!((saved.start.sequence, saved.entries.len(), saved.snapshot_position.sequence), (15, 24, 20));
    let bytes = std::fs::read(intact.path().join(crate::store::REPLICAS_FILE_NAME)).unwrap();
    let mut detected = 0;
    // Changes a byte of every entry and of the state, in the newest page and in an older one.
    for byte in (16..40_u8).chain([200]) {
        let holds = |at: &usize| bytes[*at..].iter().take(80).all(|here| *here == byte);
        let places: Vec<usize> = (0..bytes.len() - 80).step_by(80).filter(holds).collect();
        for at in places.into_iter().rev().take(2) {
            let dir = tempfile::tempdir().unwrap();
            let mut changed = bytes.clone();
            changed[at + 40] ^= 0x10;
            std::fs::write(dir.path().join(crate::store::REPLICAS_FILE_NAME), &changed).unwrap();
            let Ok(store) = open(dir.path()) else { continue };
            match read_replica(&store, PARTITION) {
                Ok(found) => assert_eq!(found.unwrap().saved, saved, "a page that counts no more was struck"),
                Err(ReadError::Damaged(_)) => detected += 1,
                Err(other) => panic!("{other}"),
            }
        }
    }
    assert!(detected >= 20, "{detected}");
}

#[test]
fn a_replica_with_a_missing_part_is_reported_as_damaged() {
    let missing: [(Keyspace, Range<Vec<u8>>); 4] = [
        (Keyspace::ReplicaLogs, log_key(PARTITION, 22)..log_key(PARTITION, 23)),
        (Keyspace::ReplicaLogs, log_key(PARTITION, 39)..keys_end(PARTITION)),
        (Keyspace::ReplicaStates, chunk_key(PARTITION, 1, 3)..chunk_key(PARTITION, 1, 4)),
        (Keyspace::Replicas, replica_key(PARTITION).to_vec()..keys_end(PARTITION)),
    ];
    for (space, keys) in missing {
        let dir = tempfile::tempdir().unwrap();
        create_file(dir.path());
        let store = open(dir.path()).unwrap();
        assert!(read_replica(&store, PARTITION).unwrap().is_some());
        store.write_blocking(&Batch::new().remove(space, keys)).unwrap();
        assert!(
            matches!(read_replica(&store, PARTITION), Err(ReadError::Damaged(Damage::Missing(_)))),
            "{space:?}"
        );
    }
}
