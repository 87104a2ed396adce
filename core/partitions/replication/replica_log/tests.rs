//! Tests of one replica and its disk.

use bytes::Bytes;

use super::*;
use crate::check;
use crate::ids::NodeName;
use crate::partitions::replication::Body;

const STORE_ID: StoreId = StoreId(1);
const PARTITION: PartitionId = PartitionId::user(0);

fn new(acks: AckPolicy) -> ReplicaLog<Bytes> {
    ReplicaLog::new(PARTITION, ReplicaId { node: NodeName::new("a").unwrap(), life: STORE_ID }, acks)
}

/// Appends one entry. Returns the write that has to be on disk before the entry is acknowledged.
fn append(replica_log: &mut ReplicaLog<Bytes>, len: usize) -> Option<WriteNumber> {
    let entries = vec![ReplicatedEntry { epoch: Epoch(1), body: Body::Data(Bytes::from(vec![0; len])) }];
    let fence = Fence { generation: Generation::ZERO, epoch: Epoch(1), partition: PARTITION };
    let prev = replica_log.last();
    let request = Request::Append {
        fence,
        store_id: STORE_ID,
        in_sync_store_id: Some(STORE_ID),
        prev,
        entries,
        commit_index: prev.sequence + 1,
    };
    let response = replica_log.handle_request(MonotonicTime::ZERO, &Config::default(), request);
    check!(replica_log);
    assert!(matches!(response.reply, Reply::Acked { .. }), "{response:?}");
    response.after
}

fn write(replica_log: &mut ReplicaLog<Bytes>) -> DiskWrite<Bytes> {
    let write = replica_log.take_write().unwrap();
    check!(replica_log);
    write
}

#[test]
fn a_replica_acknowledges_before_the_disk_only_once_that_setting_is_on_disk() {
    let mut replica_log = new(AckPolicy::AfterDisk);
    let first = append(&mut replica_log, 1).unwrap();
    assert_eq!((write(&mut replica_log).acks, first), (AckPolicy::AfterDisk, WriteNumber(1)));
    replica_log.set_acks(AckPolicy::BeforeDisk);
    assert_eq!(append(&mut replica_log, 1), Some(WriteNumber(2)));
    assert_eq!(write(&mut replica_log).acks, AckPolicy::BeforeDisk);
    replica_log.handle_written(WriteNumber(1));
    assert_eq!(append(&mut replica_log, 1), Some(WriteNumber(3)), "a crash now would go unnoticed");
    replica_log.handle_written(WriteNumber(2));
    assert_eq!((append(&mut replica_log, 1), replica_log.acks()), (None, AckPolicy::BeforeDisk));
}

#[test]
fn the_first_write_after_the_change_to_disk_acknowledgements_has_all_earlier_entries() {
    let mut replica_log = new(AckPolicy::BeforeDisk);
    assert_eq!(append(&mut replica_log, 1), None);
    replica_log.set_acks(AckPolicy::AfterDisk);
    assert_eq!(replica_log.acknowledged_index(), 0, "nothing is on disk yet");
    let first = write(&mut replica_log);
    assert_eq!((first.acks, first.entries.len()), (AckPolicy::AfterDisk, 1));
    replica_log.handle_written(first.number);
    assert_eq!(replica_log.acknowledged_index(), 1);
}

#[test]
fn a_promise_waits_for_the_disk_unless_a_crash_ends_the_store_id() {
    let seal = |replica_log: &mut ReplicaLog<Bytes>, epoch| {
        let fence = Fence { generation: Generation::ZERO, epoch: Epoch(epoch), partition: PARTITION };
        let request = Request::Seal { fence, in_sync_store_id: Some(STORE_ID) };
        let response = replica_log.handle_request(MonotonicTime::ZERO, &Config::default(), request);
        check!(replica_log);
        assert!(matches!(response.reply, Reply::Sealed { .. }), "{response:?}");
        response.after
    };
    let mut replica_log = new(AckPolicy::BeforeDisk);
    assert_eq!(
        seal(&mut replica_log, 1),
        Some(WriteNumber(1)),
        "nothing tells yet that a crash ends this life"
    );
    let first = write(&mut replica_log).number;
    assert_eq!(seal(&mut replica_log, 2), Some(WriteNumber(2)), "nor while that is on its way");
    replica_log.handle_written(first);
    assert_eq!(seal(&mut replica_log, 3), None);
    assert_eq!(write(&mut replica_log).sealed_fence.epoch, Epoch(3), "it is written all the same");

    let mut replica_log = new(AckPolicy::AfterDisk);
    let first = write(&mut replica_log).number;
    replica_log.handle_written(first);
    assert_eq!(seal(&mut replica_log, 3), Some(WriteNumber(2)));
    let mut replica_log = new(AckPolicy::WithoutDisk);
    assert_eq!(seal(&mut replica_log, 3), None);
}

#[test]
fn a_revoked_change_of_the_ack_policy_has_no_effect() {
    let mut replica_log = new(AckPolicy::AfterDisk);
    replica_log.set_acks(AckPolicy::BeforeDisk);
    let relaxed = write(&mut replica_log);
    replica_log.set_acks(AckPolicy::AfterDisk);
    replica_log.handle_written(relaxed.number);
    assert_eq!(
        (replica_log.acks(), write(&mut replica_log).acks),
        (AckPolicy::AfterDisk, AckPolicy::AfterDisk)
    );
}

#[test]
fn a_log_of_large_entries_is_cut_early() {
    let mut replica_log = new(AckPolicy::WithoutDisk);
    let due = |replica_log: &ReplicaLog<Bytes>| replica_log.needs_snapshot(&Config::default());
    for _ in 0..7 {
        append(&mut replica_log, 1 << 20);
    }
    assert!(!due(&replica_log));
    append(&mut replica_log, 1 << 20);
    assert!(due(&replica_log));
    assert!(replica_log.handle_state_snapshot_saved(replica_log.last(), 4096));
    assert!(!due(&replica_log));
    append(&mut replica_log, 6 << 20);
    assert!(due(&replica_log), "one of three entries, and most of the bytes");
}

#[test]
fn entries_kept_before_a_snapshot_are_limited_in_number_and_size() {
    for (len, kept) in [(1, 10), (1 << 20, 3)] {
        let mut replica_log = new(AckPolicy::WithoutDisk);
        for _ in 0..20 {
            append(&mut replica_log, len);
        }
        assert!(replica_log.handle_state_snapshot_saved(replica_log.last(), 10));
        assert_eq!(replica_log.len(), kept);
    }
}

/// Returns a replica with five uncommitted entries of epoch 1, and the write that contains them.
fn with_uncommitted_entries() -> (ReplicaLog<Bytes>, WriteNumber) {
    let mut replica_log = new(AckPolicy::AfterDisk);
    let fence = Fence { generation: Generation::ZERO, epoch: Epoch(1), partition: PARTITION };
    let entries = vec![ReplicatedEntry { epoch: Epoch(1), body: Body::Data(Bytes::new()) }; 5];
    replica_log.seal(fence).unwrap();
    replica_log.accept(&fence, LogPosition::ZERO, entries).unwrap();

    let number = write(&mut replica_log).number;
    (replica_log, number)
}

#[test]
fn a_log_that_a_state_snapshot_replaced_no_longer_counts_as_on_disk() {
    let fence = Fence { generation: Generation::ZERO, epoch: Epoch(2), partition: PARTITION };
    // The state snapshot lies before, at and after the end of the previous log.
    for sequence in [3, 5, 8] {
        for is_under_way in [false, true] {
            let (mut replica_log, previous) = with_uncommitted_entries();
            if !is_under_way {
                replica_log.handle_written(previous);
            }

            let position = LogPosition { epoch: Epoch(2), sequence };
            let header = StateSnapshotHeader { fence, store_id: STORE_ID, in_sync_store_id: None, position };
            let (is_replaced, response) = replica_log.handle_state_snapshot(header);
            assert!(is_replaced);
            replica_log.handle_written(previous);
            assert_eq!(replica_log.acknowledged_index(), 0, "at {sequence}, under way: {is_under_way}");

            replica_log.push(ReplicatedEntry { epoch: Epoch(2), body: Body::Data(Bytes::new()) });
            let next = write(&mut replica_log);
            assert_eq!(response.after, Some(next.number));
            assert_eq!(next.truncate_after, sequence);
            assert_eq!(next.entries.len(), 1);

            replica_log.handle_written(next.number);
            assert_eq!(replica_log.acknowledged_index(), sequence + 1);
        }
    }
}

#[test]
fn entries_that_were_cut_off_no_longer_count_as_on_disk() {
    let fence = Fence { generation: Generation::ZERO, epoch: Epoch(2), partition: PARTITION };
    for is_under_way in [false, true] {
        let (mut replica_log, previous) = with_uncommitted_entries();
        if !is_under_way {
            replica_log.handle_written(previous);
        }

        let entries = vec![ReplicatedEntry { epoch: Epoch(2), body: Body::Data(Bytes::new()) }; 4];
        replica_log.seal(fence).unwrap();
        replica_log.accept(&fence, LogPosition { epoch: Epoch(1), sequence: 2 }, entries).unwrap();
        replica_log.handle_written(previous);
        assert_eq!(replica_log.acknowledged_index(), 2, "under way: {is_under_way}");

        let next = write(&mut replica_log);
        assert_eq!(next.truncate_after, 2);
        assert_eq!(next.entries.len(), 4);
    }
}
