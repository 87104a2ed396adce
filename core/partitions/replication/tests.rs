//! Tests of single replicas and primaries. The models in `core/tests/models` test the protocol as a whole.

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use bytes::Bytes;

use super::wire::{Reply, Request, StateSnapshotHeader};
use super::*;
use crate::check;
use crate::ids::{Epoch, Generation, NodeName, PartitionId, Revision, StoreId};
use crate::partitions::fence::Fence;
use crate::time::MonotonicTime;

const NOW: MonotonicTime = MonotonicTime::ZERO;

/// A primary whose invariants are checked after each step: at its next use, or at the end of the test.
pub(super) struct Checked(Primary<Bytes>);

impl Deref for Checked {
    type Target = Primary<Bytes>;

    fn deref(&self) -> &Self::Target {
        check!(self.0);
        &self.0
    }
}

impl DerefMut for Checked {
    fn deref_mut(&mut self) -> &mut Self::Target {
        check!(self.0);
        &mut self.0
    }
}

impl Drop for Checked {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            check!(self.0);
        }
    }
}

fn name(node: &str) -> NodeName {
    NodeName::new(node).unwrap()
}

fn id(node: &str, store_id: u64) -> ReplicaId {
    ReplicaId { node: name(node), life: StoreId(store_id) }
}

fn fence(epoch: u64) -> Fence {
    Fence { generation: Generation::ZERO, epoch: Epoch(epoch), partition: PartitionId::user(7) }
}

fn empty(node: &str, store_id: u64, acks: AckPolicy) -> ReplicaLog<Bytes> {
    ReplicaLog::new(PartitionId::user(7), id(node, store_id), acks)
}

fn record(epoch: u64, members: &[(&str, u64)]) -> Record {
    let members: Vec<ReplicaId> = members.iter().map(|(node, store_id)| id(node, *store_id)).collect();
    let high = members.len() as u32;
    Record { epoch: Epoch(epoch), revision: Revision::ZERO, members, high }
}

fn nominated(config: Config, own: ReplicaLog<Bytes>, record: Record) -> Checked {
    let wanted = record.members.iter().map(|replica| replica.node.clone()).collect();
    let fence = fence(record.epoch.0);
    Checked(Primary::new(NOW, config, fence, own, record, wanted, Vec::new()).0)
}

fn sealed(by: ReplicaId, previous: &[u64], epoch: u64, last: LogPosition) -> Reply<Bytes> {
    let previous = previous.iter().map(|store_id| StoreId(*store_id)).collect();
    Reply::Sealed {
        fence: fence(epoch),
        replica: by,
        former_store_ids: previous,
        last,
        commit_position: LogPosition::ZERO,
    }
}

fn acked(by: ReplicaId, epoch: u64, end: u64) -> Reply<Bytes> {
    Reply::Acked { fence: fence(epoch), replica: by, end }
}

/// A serving primary with three members, of which one other has only the opening entry.
pub(super) fn serving(config: Config) -> Checked {
    let own = empty("a", 1, AckPolicy::WithoutDisk);
    let mut primary = nominated(config, own, record(1, &[("a", 1), ("b", 1), ("c", 1)]));
    primary.handle_reply(NOW, sealed(id("b", 1), &[], 1, LogPosition::ZERO));
    assert_eq!(primary.phase(), Phase::Opening);
    assert!(primary.take_batch(NOW, &name("b"), 8, 1 << 20).is_some());
    let opened = primary.handle_reply(NOW, acked(id("b", 1), 1, 1));
    assert_eq!(opened, [Action::Opened { opening: LogPosition::new(Epoch(1), 1) }]);
    primary
}

fn data() -> Bytes {
    Bytes::from_static(b"x")
}

#[test]
fn an_append_shows_its_fence_when_it_is_made() {
    let mut primary = serving(Config::default());
    assert_eq!(primary.append(&fence(2), data()), Err(AppendError::Fenced(fence(1))));
    assert_eq!(primary.append(&fence(1), data()), Ok(LogPosition::new(Epoch(1), 2)));
    let (reply, actions) =
        primary.handle_request(NOW, Request::Seal { fence: fence(2), in_sync_store_id: Some(StoreId(1)) });
    assert!(matches!(reply.reply, Reply::Sealed { last: LogPosition { sequence: 2, .. }, .. }));
    assert_eq!(actions, [Action::Deposed]);
    assert_eq!(primary.append(&fence(1), data()), Err(AppendError::Fenced(fence(2))));
    assert!(!primary.may_serve(&fence(1)));
}

#[test]
fn the_removal_of_a_gone_member_is_urgent_only_without_a_write_quorum() {
    let nodes = |names: &[&str]| names.iter().copied().map(name).collect::<Vec<_>>();
    let mut three = serving(Config::default());
    let drop_b = Change::Drop(id("b", 1));
    let drop_c = Change::Drop(id("c", 1));
    three.handle_assignment(NOW, nodes(&["a", "b", "c"]), nodes(&["c"]));
    assert!(!three.is_urgent(&drop_c), "two of three are there");
    assert!(three.is_urgent(&Change::Swap(id("c", 1), id("d", 1))), "somebody joins");
    three.handle_assignment(NOW, nodes(&["a", "b", "c"]), nodes(&["b", "c"]));
    assert!(three.is_urgent(&drop_c));

    let own = empty("a", 1, AckPolicy::WithoutDisk);
    let mut two = nominated(Config::default(), own, record(1, &[("a", 1), ("b", 1)]));
    two.handle_assignment(NOW, nodes(&["a", "b"]), nodes(&["b"]));
    assert!(two.is_urgent(&drop_b), "nothing is acknowledged until b is dropped");
}

#[test]
fn in_sync_mode_the_commit_index_waits_for_w_and_in_async_it_does_not() {
    for (mode, commit_index) in [(Mode::Sync, 1), (Mode::Strong, 1), (Mode::Async, 3)] {
        let mut primary = serving(Config { mode, pending_entries_max: 2, ..Config::default() });
        for _ in 0..2 {
            primary.append(&fence(1), data()).unwrap();
        }
        primary.handle_appended(NOW);
        assert_eq!((primary.commit_index(), primary.quorum_index()), (commit_index, 1), "{mode}");
        // The number of entries that async can lose is limited, too.
        assert_eq!(primary.append(&fence(1), data()), Err(AppendError::Overloaded(2)));
        primary.handle_reply(NOW, acked(id("c", 1), 1, 3));
        assert_eq!(primary.quorum_index(), 1, "a copy that was never met does not count");
        primary.handle_reply(NOW, acked(id("b", 1), 1, 3));
        assert_eq!((primary.commit_index(), primary.quorum_index()), (3, 3));
    }
}

#[test]
fn a_replica_counts_once_and_only_under_its_store_id() {
    let mut primary = serving(Config::default());
    primary.append(&fence(1), data()).unwrap();
    primary.handle_reply(NOW, acked(id("b", 2), 1, 2));
    primary.handle_reply(NOW, acked(id("a", 1), 1, 2));
    assert_eq!(primary.commit_index(), 1);
    primary.handle_reply(NOW, acked(id("b", 1), 1, 9));
    assert_eq!(primary.commit_index(), 1, "nobody has what was never written");
}

#[test]
fn batches_keep_to_the_window_and_to_their_size() {
    let mut primary = serving(Config { window_entries: 3, ..Config::default() });
    for _ in 0..5 {
        primary.append(&fence(1), data()).unwrap();
    }
    let len = |request: Option<Request<Bytes>>| match request {
        Some(Request::Append { entries, .. }) => entries.len(),
        _ => 0,
    };
    let b = name("b");
    assert_eq!(primary.ready_peers().collect::<Vec<_>>(), [&b]);
    assert_eq!(len(primary.take_batch(NOW, &b, 8, 1)), 1, "one entry goes, however large");
    assert_eq!(len(primary.take_batch(NOW, &b, 8, 1 << 20)), 2);
    assert_eq!(primary.take_batch(NOW, &b, 8, 1 << 20), None);
    primary.handle_reply(NOW, acked(id("b", 1), 1, 4));
    assert_eq!(len(primary.take_batch(NOW, &b, 8, 1 << 20)), 2);
}

#[test]
fn a_release_waits_for_what_was_appended() {
    let mut primary = serving(Config::default());
    let last = primary.append(&fence(1), data()).unwrap();
    assert_eq!(primary.handle_release_requested(NOW), []);
    assert_eq!(primary.append(&fence(1), data()), Err(AppendError::NotServing(Phase::Releasing)));
    assert_eq!(primary.handle_reply(NOW, acked(id("b", 1), 1, 2)), [Action::Released { last }]);
    assert!(!primary.may_serve(&fence(1)));
}

#[test]
fn a_replica_without_its_store_leaves_the_partition_lost() {
    let own = empty("b", 1, AckPolicy::WithoutDisk);
    let mut primary = nominated(Config::default(), own, record(2, &[("a", 1), ("b", 7)]));
    assert!(!primary.seal_progress().is_lost(|_| true), "a may come back");
    assert!(primary.seal_progress().is_lost(|node| *node == name("b")));
    primary.handle_reply(NOW, sealed(id("a", 2), &[], 2, LogPosition::ZERO));
    assert_eq!(primary.phase(), Phase::Sealing);
    assert_eq!(primary.seal_progress().lost, [id("a", 1), id("b", 7)]);
    assert!(primary.seal_progress().is_lost(|_| true));
    // An operator accepts the loss.
    let accepted = primary.record().with_loss_accepted(Vec::new()).unwrap();
    assert_eq!(primary.handle_record(NOW, accepted.clone()), [Action::Deposed]);
    let (primary, actions) = Primary::new(
        NOW,
        Config::default(),
        fence(3),
        primary.own_replica().clone(),
        accepted,
        vec![name("b")],
        Vec::new(),
    );
    check!(primary);
    let request = Action::RequestInSyncUpdate {
        epoch: Epoch(3),
        revision: Revision::ZERO,
        change: Change::Add(id("b", 1)),
    };
    assert_eq!((primary.phase(), actions), (Phase::Opening, vec![request]));
}

#[test]
fn below_s_all_disks_together_open_a_partition_and_an_event_reports_it() {
    let members = [("a", 1), ("b", 1), ("c", 1)];
    let mut disk = empty("a", 1, AckPolicy::BeforeDisk);
    let write = disk.take_write().unwrap();
    let saved = SavedReplica {
        id: write.id,
        former_store_ids: write.former_store_ids,
        sealed_fence: write.sealed_fence,
        commit_index: 0,
        snapshot_position: write.snapshot_position,
        start: write.start,
        entries: vec![ReplicatedEntry { epoch: Epoch(1), body: Body::Opening }],
    };
    let own = ReplicaLog::restore(saved, AckPolicy::BeforeDisk, false, StoreId(2));
    let mut primary = nominated(Config::default(), own, record(2, &members));
    let write = primary.take_write().unwrap();
    primary.handle_written(NOW, write.number);
    let at = |sequence| LogPosition::new(Epoch(1), sequence);
    primary.handle_reply(NOW, sealed(id("b", 2), &[1], 2, at(2)));
    primary.handle_reply(NOW, sealed(id("c", 2), &[], 2, at(9)));
    assert_eq!(primary.phase(), Phase::Sealing, "c read no disk of the life that counted");
    let actions = primary.handle_reply(NOW, sealed(id("c", 3), &[1, 2], 2, at(1)));
    assert!(matches!(&actions[0], Action::Renewing { lost } if lost.len() == 3));
    assert!(
        matches!(&actions[1], Action::Send { to, request: Request::Fetch { .. } } if *to == name("b")),
        "the best of them is b's"
    );
}

#[test]
fn a_replica_keeps_its_store_id_if_no_acknowledged_entry_can_be_missing() {
    let saved = || SavedReplica::<Bytes> {
        id: id("a", 1),
        former_store_ids: Vec::new(),
        sealed_fence: fence(4),
        commit_index: 0,
        snapshot_position: LogPosition::ZERO,
        start: LogPosition::ZERO,
        entries: Vec::new(),
    };
    let store_id = |acks, in_good_order| {
        let replica_log = ReplicaLog::restore(saved(), acks, in_good_order, StoreId(2));
        assert_eq!(*replica_log.sealed_fence(), fence(4));
        (replica_log.id().life, replica_log.former_store_ids().to_vec())
    };
    assert_eq!(store_id(AckPolicy::AfterDisk, false), (StoreId(1), vec![]));
    assert_eq!(store_id(AckPolicy::BeforeDisk, true), (StoreId(1), vec![]));
    assert_eq!(store_id(AckPolicy::BeforeDisk, false), (StoreId(2), vec![StoreId(1)]));
}

#[test]
fn a_seal_cuts_no_log_and_rejects_the_previous_epoch_whether_the_replica_counts_or_not() {
    let entry = |epoch| ReplicatedEntry { epoch: Epoch(epoch), body: Body::Data(data()) };
    let append = |in_sync_store_id| Request::Append {
        fence: fence(1),
        store_id: StoreId(1),
        in_sync_store_id,
        prev: LogPosition::ZERO,
        entries: vec![entry(1), entry(1)],
        commit_index: 1,
    };
    for in_sync_store_id in [None, Some(StoreId(1))] {
        let mut replica_log = empty("d", 1, AckPolicy::WithoutDisk);
        replica_log.handle_request(NOW, &Config::default(), append(None));
        let reply = replica_log.handle_request(
            NOW,
            &Config::default(),
            Request::Seal { fence: fence(2), in_sync_store_id },
        );
        assert!(matches!(reply.reply, Reply::Sealed { last, .. } if last == LogPosition::new(Epoch(1), 2)));
        let late = replica_log.handle_request(NOW, &Config::default(), append(None));
        assert!(matches!(late.reply, Reply::Rejected { sealed_fence, .. } if sealed_fence == fence(2)));
    }
}

#[test]
fn committed_entries_are_never_replaced_by_entries() {
    let entry = |epoch| ReplicatedEntry { epoch: Epoch(epoch), body: Body::Data(data()) };
    let append = |epoch, entries, commit_index| Request::Append {
        fence: fence(epoch),
        store_id: StoreId(1),
        in_sync_store_id: Some(StoreId(1)),
        prev: LogPosition::ZERO,
        entries,
        commit_index,
    };
    let mut replica_log = empty("b", 1, AckPolicy::WithoutDisk);
    let config = Config::default();
    replica_log.handle_request(NOW, &config, append(1, vec![entry(1), entry(1)], 1));
    let reply = replica_log.handle_request(NOW, &config, append(2, vec![entry(2)], 0));
    assert!(matches!(reply.reply, Reply::Behind { .. }));
    let reply = replica_log.handle_request(NOW, &config, append(2, vec![entry(1), entry(2)], 0));
    check!(replica_log);
    assert!(matches!(reply.reply, Reply::Acked { end: 2, .. }));
    assert_eq!(replica_log.last(), LogPosition::new(Epoch(2), 2));
    // Entries with epochs that fall, or that are newer than their writer's, do not truncate them either.
    let reply = replica_log.handle_request(NOW, &config, append(2, vec![entry(2), entry(1)], 0));
    assert!(matches!(reply.reply, Reply::Behind { .. }));
}

/// A replica with two entries of epoch 1 that are known to be committed.
fn with_two_committed(node: &str) -> ReplicaLog<Bytes> {
    let mut replica_log = empty(node, 1, AckPolicy::WithoutDisk);
    let entry = || ReplicatedEntry { epoch: Epoch(1), body: Body::Data(data()) };
    let append = Request::Append {
        fence: fence(1),
        store_id: StoreId(1),
        in_sync_store_id: Some(StoreId(1)),
        prev: LogPosition::ZERO,
        entries: vec![entry(), entry()],
        commit_index: 2,
    };
    replica_log.handle_request(NOW, &Config::default(), append);
    check!(replica_log);
    replica_log
}

#[test]
fn an_older_snapshot_never_replaces_committed_entries() {
    let mut replica_log = with_two_committed("b");
    let header = |position| StateSnapshotHeader {
        fence: fence(2),
        store_id: StoreId(1),
        in_sync_store_id: Some(StoreId(1)),
        position,
    };
    // The position is earlier in the same log, so there is nothing to replace.
    let (installed, reply) = replica_log.handle_state_snapshot(header(LogPosition::new(Epoch(1), 1)));
    assert!(!installed && matches!(reply.reply, Reply::Acked { end: 1, .. }), "{reply:?}");
    // The snapshot belongs to another log, whose last entry is older than this one's, however long that log is.
    for sequence in [1, 2, 9] {
        let (installed, reply) =
            replica_log.handle_state_snapshot(header(LogPosition::new(Epoch::ZERO, sequence)));
        assert!(!installed && matches!(reply.reply, Reply::Behind { .. }), "{reply:?}");
    }
    let hold = LogPosition::new(Epoch(1), 2);
    assert_eq!((replica_log.last(), replica_log.commit_position()), (hold, hold));
    // A snapshot from an older primary does not replace the state either.
    let older = StateSnapshotHeader { fence: fence(1), ..header(LogPosition::new(Epoch(1), 9)) };
    let (installed, reply) = replica_log.handle_state_snapshot(older);
    assert!(!installed && matches!(reply.reply, Reply::Rejected { .. }), "{reply:?}");
    let (installed, _) = replica_log.handle_state_snapshot(header(LogPosition::new(Epoch(2), 3)));
    check!(replica_log);
    assert!(installed, "a newer one does");
}

#[test]
fn an_accepted_loss_continues_with_the_newest_logs_and_ends_the_epoch() {
    let own = with_two_committed("a");
    let members = [("a", 1), ("b", 1), ("c", 1), ("d", 1), ("e", 1)];
    let mut primary = nominated(Config::default(), own, record(2, &members));
    let alive = |node: &NodeName| ["a", "b", "c"].contains(&node.as_str());
    let rejected = primary.handle_loss_accepted(|_| true).unwrap_err();
    assert!(matches!(rejected, LossNotAccepted::MayAnswer(coming) if coming.len() == 4));
    primary.handle_reply(NOW, sealed(id("b", 1), &[], 2, LogPosition::new(Epoch(1), 1)));
    // Three members are sufficient. c is available and may be the third.
    assert!(matches!(primary.handle_loss_accepted(alive), Err(LossNotAccepted::MayAnswer(_))));
    let one_more = |node: &NodeName| ["a", "b"].contains(&node.as_str());
    let (progress, actions) = primary.handle_loss_accepted(one_more).unwrap();
    assert_eq!(progress.survivors.len(), 2);
    assert_eq!(progress.best_survivors(), [id("a", 1)], "b has less, and follows");
    assert_eq!(actions, [Action::Released { last: LogPosition::new(Epoch(1), 2) }]);
    // Later responses have no effect.
    assert_eq!(primary.handle_reply(NOW, sealed(id("c", 1), &[], 2, LogPosition::new(Epoch(1), 9))), []);
    assert_eq!(primary.handle_loss_accepted(one_more), Err(LossNotAccepted::NotSealing));
}

#[test]
fn a_serving_primary_gives_up_members_only_without_a_write_quorum_and_ends_the_epoch() {
    let mut primary = serving(Config::default());
    let last = primary.append(&fence(1), data()).unwrap();
    let two = |node: &NodeName| node.as_str() != "b";
    assert_eq!(primary.handle_loss_accepted(two), Err(LossNotAccepted::NotSealing));
    let one = |node: &NodeName| node.as_str() == "a";
    let (remains, actions) = primary.handle_loss_accepted(one).unwrap();
    assert_eq!(
        (&remains.survivors[..], &actions[..]),
        (&[(id("a", 1), last)][..], &[Action::Released { last }][..])
    );
    assert!(remains.check_lost(one).is_ok() && remains.check_lost(two).is_err(), "the leader checks again");
    assert_eq!(primary.handle_reply(NOW, acked(id("b", 1), 1, 2)), []);
    assert_eq!(primary.commit_index(), 1);
}

#[test]
fn a_loss_is_accepted_only_after_all_available_members_answered() {
    let members = [("a", 1), ("b", 1), ("c", 1), ("d", 1), ("e", 1)];
    let mut primary = nominated(Config::default(), with_two_committed("a"), record(2, &members));
    let alive = |node: &NodeName| ["a", "b"].contains(&node.as_str());
    assert_eq!(primary.handle_loss_accepted(alive), Err(LossNotAccepted::NotAnswered(vec![id("b", 1)])));
    primary.handle_reply(NOW, sealed(id("b", 2), &[], 2, LogPosition::ZERO));
    let (progress, _) = primary.handle_loss_accepted(alive).unwrap();
    assert_eq!((progress.lost.clone(), progress.best_survivors()), (vec![id("b", 1)], vec![id("a", 1)]));
}

#[test]
fn a_replica_with_given_up_entries_is_discarded_and_writes_nothing() {
    let assert_released = |primary: &mut Primary<Bytes>| {
        assert_eq!(primary.phase(), Phase::Released);
        assert_eq!(primary.handle_timer(NOW + Config::default().retry_every), []);
        assert_eq!(primary.own_replica().last(), LogPosition::new(Epoch(1), 2), "no entry of its own epoch");
    };
    // All entries were abandoned.
    let fresh = |record: Record, own| {
        let wanted = vec![name("a"), name("b")];
        let fence = fence(record.epoch.0);
        let (primary, actions) = Primary::new(NOW, Config::default(), fence, own, record, wanted, Vec::new());
        (Checked(primary), actions)
    };
    let (mut primary, actions) = fresh(record(2, &[]), with_two_committed("a"));
    assert!(actions.contains(&Action::DiscardReplica), "{actions:?}");
    assert_released(&mut primary);
    let (primary, _) = fresh(record(2, &[]), empty("a", 2, AckPolicy::WithoutDisk));
    assert_eq!(primary.phase(), Phase::Opening, "a new life has nothing to give up");

    // The remaining member has fewer entries, or a different log.
    let (mut primary, _) = fresh(record(2, &[("b", 1)]), with_two_committed("a"));
    let actions = primary.handle_reply(NOW, sealed(id("b", 1), &[], 2, LogPosition::new(Epoch(1), 1)));
    assert_eq!(actions, [Action::DiscardReplica]);
    assert_released(&mut primary);
    let (mut primary, _) = fresh(record(3, &[("b", 1)]), with_two_committed("a"));
    primary.handle_reply(NOW, sealed(id("b", 1), &[], 3, LogPosition::new(Epoch(2), 2)));
    assert_eq!(primary.phase(), Phase::Adopting);
    let tail = Reply::Tail {
        fence: fence(3),
        replica: id("b", 1),
        prev: LogPosition::ZERO,
        entries: vec![
            ReplicatedEntry { epoch: Epoch(1), body: Body::Data(data()) },
            ReplicatedEntry { epoch: Epoch(2), body: Body::Opening },
        ],
    };
    assert_eq!(primary.handle_reply(NOW, tail), [Action::DiscardReplica]);
    assert_released(&mut primary);
}

#[test]
fn answers_from_before_a_fetched_snapshot_discard_no_replica() {
    let at = |sequence| LogPosition::new(Epoch(1), sequence);
    let snapshot = |sequence| StateSnapshotHeader {
        fence: fence(2),
        store_id: StoreId(1),
        in_sync_store_id: Some(StoreId(1)),
        position: at(sequence),
    };
    let tail = |prev| Reply::Tail {
        fence: fence(2),
        replica: id("b", 1),
        prev,
        entries: vec![ReplicatedEntry { epoch: Epoch(1), body: Body::Data(data()) }],
    };
    let own = empty("a", 1, AckPolicy::WithoutDisk);
    let mut primary = nominated(Config::default(), own, record(2, &[("a", 1), ("b", 1), ("c", 1)]));
    primary.handle_reply(NOW, sealed(id("b", 1), &[], 2, at(12)));
    let (is_installed, _) = primary.handle_state_snapshot(NOW, snapshot(11));
    assert!(is_installed);

    assert_eq!(primary.handle_state_snapshot(NOW, snapshot(6)), (false, Vec::new()));
    assert_eq!(primary.handle_reply(NOW, tail(LogPosition::ZERO)), []);
    assert_eq!(primary.phase(), Phase::Adopting);

    primary.handle_reply(NOW, tail(at(11)));
    assert_eq!(primary.phase(), Phase::Opening);
    assert!(primary.own_replica().contains(at(12)));
}

#[test]
fn a_primary_without_a_disk_keeps_the_entries_that_its_slowest_replica_lacks() {
    let mut primary = serving(Config::default());
    primary.handle_reply(NOW, sealed(id("c", 1), &[], 1, LogPosition::ZERO));
    let last = (0..9).map(|_| primary.append(&fence(1), data()).unwrap()).max().unwrap();
    for (node, end) in [("b", 10), ("c", 4)] {
        assert!(primary.take_batch(NOW, &name(node), 100, 1 << 20).is_some());
        primary.handle_reply(NOW, acked(id(node, 1), 1, end));
    }
    primary.handle_state_snapshot_saved(NOW, last).unwrap();
    assert_eq!(primary.own_replica().start().sequence, 4);
}

/// Appends entries of `len` bytes, and commits them with the replica on `b`.
fn commit(primary: &mut Checked, count: usize, len: usize) -> LogPosition {
    let data = Bytes::from(vec![0; len]);
    let last = (0..count).map(|_| primary.append(&fence(1), data.clone()).unwrap()).max().unwrap();
    primary.handle_reply(NOW, acked(id("b", 1), 1, last.sequence));
    last
}

#[test]
fn a_primary_is_quiet_only_while_all_replicas_have_everything() {
    let mut primary = serving(Config::default());
    assert!(!primary.is_quiet(), "c has not sealed");

    primary.handle_reply(NOW, sealed(id("c", 1), &[], 1, LogPosition::new(Epoch(1), 1)));
    assert!(!primary.is_quiet(), "c lacks the commit index");

    let later = MonotonicTime::from_millis(60_000);
    primary.handle_timer(later);
    assert!(primary.is_quiet());
    assert_eq!(primary.handle_timer(later + Duration::from_millis(400)), []);
    assert_eq!(primary.handle_timer(later + Duration::from_millis(500)).len(), 2, "heartbeats");

    commit(&mut primary, 1, 1);
    primary.handle_timer(later + Duration::from_secs(1));
    assert!(!primary.is_quiet(), "c lacks an entry");
}

#[test]
fn entries_are_repeated_only_if_their_acknowledgement_cannot_arrive() {
    let mut primary = serving(Config::default());
    let later = MonotonicTime::from_millis(60_000);
    primary.append(&fence(1), data()).unwrap();
    primary.take_batch(NOW, &name("b"), 8, 1 << 20).unwrap();
    primary.handle_timer_with(later, |_, awaited| awaited == Awaited::Ack { sent_by: NOW });
    assert_eq!(primary.ready_peers().count(), 0);
    primary.handle_timer_with(later, |_, _| false);
    assert_eq!(primary.ready_peers().count(), 1);
}

#[test]
fn a_replica_that_lacks_few_large_entries_does_not_count_yet() {
    let mut primary = serving(Config::default());
    let c = name("c");
    commit(&mut primary, 3, 100_000);
    assert_eq!(primary.handle_reply(NOW, sealed(id("c", 2), &[], 1, LogPosition::ZERO)), []);
    primary.take_batch(NOW, &c, 3, usize::MAX).unwrap();
    assert_eq!(primary.handle_reply(NOW, acked(id("c", 2), 1, 3)), []);
    commit(&mut primary, 1, 100_000);
    assert_eq!(primary.backlogs().map(|backlog| backlog.unsent_len / 100_000).collect::<Vec<_>>(), [2]);
    primary.take_batch(NOW, &c, 8, usize::MAX).unwrap();
    assert!(!primary.sends_backlog_to(&c));
    let actions = primary.handle_reply(NOW, acked(id("c", 2), 1, 5));
    assert!(
        matches!(actions[..], [Action::RequestInSyncUpdate { change: Change::Swap(..), .. }]),
        "{actions:?}"
    );
}

#[test]
fn the_log_is_kept_for_a_running_state_snapshot_up_to_a_limit() {
    let mut primary = serving(Config::default());
    let write_and_cut = |primary: &mut Checked| {
        let last = commit(primary, 10, 1 << 20);
        primary.handle_state_snapshot_saved(NOW, last).unwrap();
        (last, primary.own_replica().start())
    };
    let (position, _) = write_and_cut(&mut primary);
    let actions = primary.handle_reply(NOW, sealed(id("c", 2), &[], 1, LogPosition::ZERO));
    assert!(matches!(actions[..], [Action::SendStateSnapshot { .. }]), "{actions:?}");
    primary.handle_state_snapshot_started(&name("c"), position, 25 << 20);
    assert_eq!(write_and_cut(&mut primary).1, position);
    primary.handle_reply(NOW, acked(id("c", 2), 1, position.sequence));
    assert_eq!(write_and_cut(&mut primary).1, position, "the entries after it are on their way");
    let (last, start) = write_and_cut(&mut primary);
    assert_eq!(start.sequence, last.sequence - 3, "they have become larger than the state");
}

#[test]
fn a_takeover_keeps_its_replica_if_the_second_source_lacks_the_entries_of_the_first() {
    let config = Config::default();
    let entry = |epoch| ReplicatedEntry { epoch: Epoch(epoch), body: Body::Data(data()) };
    let committed = LogPosition::new(Epoch(1), 2);

    // The own log begins after the committed entries. Only c has the entry of epoch 2.
    let mut own = with_two_committed("a");
    assert!(own.handle_state_snapshot_saved(committed, 0));
    let mut c = with_two_committed("c");
    let append = Request::Append {
        fence: fence(2),
        store_id: StoreId(1),
        in_sync_store_id: Some(StoreId(1)),
        prev: committed,
        entries: vec![entry(2)],
        commit_index: 2,
    };
    c.handle_request(NOW, &config, append);

    // b sends a part of its uncommitted entries, and falls silent.
    let mut primary = nominated(config.clone(), own, record(3, &[("a", 1), ("b", 1), ("c", 1)]));
    primary.handle_reply(NOW, sealed(id("b", 1), &[], 3, LogPosition::new(Epoch(1), 9)));
    let entries = vec![entry(1), entry(1)];
    primary.handle_reply(NOW, Reply::Tail { fence: fence(3), replica: id("b", 1), prev: committed, entries });
    for second in 1..12 {
        primary.handle_timer(NOW + Duration::from_secs(second));
    }
    assert_eq!(primary.phase(), Phase::Sealing);

    let later = NOW + Duration::from_secs(12);
    let seal = Request::Seal { fence: fence(3), in_sync_store_id: Some(StoreId(1)) };
    let actions = primary.handle_reply(later, c.handle_request(later, &config, seal).reply);
    let [Action::Send { request, .. }] = &actions[..] else { panic!("{actions:?}") };
    let actions = primary.handle_reply(later, c.handle_request(later, &config, request.clone()).reply);

    assert!(!actions.contains(&Action::DiscardReplica), "{actions:?}");
    assert_eq!(primary.phase(), Phase::Opening);
    assert!(primary.own_replica().contains(LogPosition::new(Epoch(2), 3)));
}
