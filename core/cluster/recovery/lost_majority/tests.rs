//! Tests that a recovery keeps the expected data, and reuses no number.

use super::*;
use crate::cluster::configuration::{ExpectedVersion, Json, Key, Write};
use crate::cluster::consensus::control::Command;
use crate::cluster::membership::member::record_newest_format;
use crate::cluster::placement::proposed_snapshot::ProposedSnapshot;
use crate::cluster::placement::snapshot::{GroupSpec, Mode};
use crate::ids::{Boot, ClusterName, GroupId, NodeBoot, StoreId};
use crate::partitioner::Partitioner;

fn node(name: &str) -> NodeInfo {
    let id = NodeBoot::new(NodeName::new(name).unwrap(), Boot(1));
    let address = format!("{name}:1");
    let http = None;
    let zone = None;
    let services = Vec::new();
    NodeInfo { id, address, http, zone, weight: 100, services, protocol: 1 }
}

fn replica(node: &str) -> ReplicaId {
    ReplicaId { node: NodeName::new(node).unwrap(), life: StoreId(7) }
}

/// Three nodes, and one partition for each list of in-sync replicas.
fn snapshot_with(in_sync: &[&[&str]]) -> Snapshot {
    let assignment = |in_sync: &&[&str]| Assignment {
        epoch: Epoch(3),
        revision: Revision(2),
        copies: vec![0, 1, 2],
        members: in_sync.iter().map(|node| replica(node)).collect(),
        high: 3,
    };
    let spec = GroupSpec {
        partitions: u32::try_from(in_sync.len()).unwrap(),
        replication: 3,
        strategy: "balanced".into(),
        mode: Mode::Sync,
        partitioner: Partitioner::Hash,
        replicated: true,
    };
    let member = |name: &&str| Member { info: node(name), status: Status::Up };
    Snapshot {
        cluster: ClusterId(5),
        name: ClusterName::new("shop").unwrap(),
        generation: Generation::ZERO,
        version: Version(9),
        steps: 4,
        term: Term(2),
        leader: NodeName::new("a").unwrap(),
        members: ["a", "b", "c"].iter().map(member).collect(),
        groups: vec![GroupPlan {
            id: GroupId::Users,
            spec,
            assignments: in_sync.iter().map(assignment).collect(),
        }],
        computed_at: UnixMillis(1),
        hash: 0,
    }
    .sealed()
}

fn held(index: u32, node: &str, sequence: u64, is_in_sync: bool) -> HeldReplica {
    let last = LogPosition::new(Epoch(3), sequence);
    HeldReplica {
        partition: PartitionId::user(index),
        replica: replica(node),
        former_store_ids: vec![],
        last,
        is_in_sync,
        was_primary: false,
    }
}

#[test]
fn the_next_generation_has_the_survivor_alone_and_goes_on_from_there() {
    let previous = snapshot_with(&[&["a", "b", "c"], &["a", "b"]]);
    let mut state = ControlState::default();
    let key = Key::new("switch").unwrap();
    let value = Json::new("1").unwrap();
    let write = Write {
        id: 1,
        known: ConfigVersion::ZERO,
        key,
        expected: ExpectedVersion::Anything,
        value: Some(value),
    };
    Arc::make_mut(&mut state.configuration).write(&write).unwrap();
    let me = node("c");
    let mine = [held(0, "c", 10, true)];
    let mut next = state.recovered(&previous, &me, &mine, Term(LEAP), 77, UnixMillis(8));
    let snapshot = next.snapshot.clone().unwrap();
    snapshot.validate().unwrap();
    assert!(Lineage::from(&previous).is_succeeded_by(&Lineage::from(&*snapshot)));
    assert!(!Lineage::from(&*snapshot).is_succeeded_by(&Lineage::from(&previous)));
    assert_eq!(Lineage::from(&*snapshot).recoveries(), 1);
    let other = state.recovered(&previous, &me, &mine, Term(LEAP), 78, UnixMillis(8)).snapshot.unwrap();
    assert_ne!(snapshot.generation, other.generation, "two recoveries are told apart");
    assert_eq!((snapshot.version, snapshot.members.len()), (Version(9 + LEAP), 1));
    let [kept, empty] = &snapshot.users().assignments[..] else { panic!("two partitions") };
    assert_eq!((kept.epoch, &kept.members[..], kept.high), (Epoch(3 + LEAP), &[replica("c")][..], 1));
    assert!(empty.record().is_unopened() && empty.epoch == kept.epoch);
    assert_eq!(snapshot.primary(kept).map(Member::name), Some(me.name()));
    assert_eq!(next.configuration.get("switch").map(|entry| entry.value.as_str()), Some("1"));
    assert_eq!(next.configuration.version(), ConfigVersion(1 + LEAP));

    // The voters continue with it as with any other snapshot.
    let mut later = Snapshot::clone(&snapshot);
    later.version = later.version.next();
    later.members.insert(0, Member { info: node("a"), status: Status::Up });
    for assignment in &mut later.groups[0].assignments {
        assignment.copies = vec![1, 0];
    }
    let publish =
        Command::Publish { based_on: snapshot.version, outline: ProposedSnapshot::of(later.sealed()) };
    let outcome = next.apply(&publish);
    assert_eq!(next.version(), snapshot.version.next(), "{outcome:?}");
}

#[test]
fn what_is_kept_depends_on_how_many_replicas_a_write_needed() {
    let snapshot =
        snapshot_with(&[&["a", "b", "c"], &["a", "c"], &["a", "b"], &["a", "b"], &[], &["a", "b", "c"]]);
    let mut mine =
        vec![held(0, "c", 10, true), held(1, "c", 11, true), held(2, "c", 5, false), held(4, "c", 0, false)];
    mine.push(HeldReplica { was_primary: true, ..held(5, "c", 12, true) });
    let theirs = vec![held(0, "b", 12, true), held(1, "b", 11, false), held(3, "b", 4, true)];
    let b = NodeName::new("b").unwrap();
    let all = remaining_partitions(&snapshot, &mine, &[(b, theirs)], |_| true);
    let kept: Vec<Kept> = all.iter().map(|one| one.kept).collect();
    assert_eq!(kept, [Kept::Most, Kept::All, Kept::Some, Kept::Nothing, Kept::All, Kept::All]);
    let better: Vec<Option<u64>> =
        all.iter().map(|one| one.better.as_ref().map(|(_, last)| last.sequence)).collect();
    assert_eq!(better, [Some(12), None, None, Some(4), None, None]);
    // A crash replaced the store id of the in-sync replica.
    let crashed = ReplicaId { life: StoreId(8), ..replica("c") };
    let crashed =
        [HeldReplica { replica: crashed, former_store_ids: vec![StoreId(7)], ..held(0, "c", 10, false) }];
    assert_eq!(remaining_partitions(&snapshot, &crashed, &[], |_| true)[0].kept, Kept::Most);
    // If replies wait for no replica, only the primary's replica has everything.
    let all = remaining_partitions(&snapshot, &mine, &[], |_| false);
    assert_eq!((all[1].kept, all[5].kept), (Kept::Most, Kept::All));
}

#[test]
fn a_recovery_keeps_the_format_whichever_member_survives() {
    let mut previous = snapshot_with(&[&["a", "b", "c"]]);
    record_newest_format(&mut previous.members);
    let next = ControlState::default().recovered(&previous, &node("c"), &[], Term(LEAP), 7, UnixMillis(8));
    assert!(next.snapshot.unwrap().records_newest_format());
}

#[test]
fn damage_decides_between_survivors_with_equal_logs() {
    let [me, other] = ["a", "b"].map(|name| NodeName::new(name).unwrap());
    let others = [(other.clone(), vec![held(0, "b", 9, true)])];
    let best = |sequence, node: &NodeName| {
        let damaged = BTreeMap::from([(node.clone(), BTreeSet::from([PartitionId::user(0)]))]);
        best_survivor(&me, &[held(0, "a", sequence, true)], &others, &damaged)
    };
    assert_eq!(best(9, &me).as_ref(), Some(&other));
    assert_eq!(best(9, &other), None);
    assert_eq!(best(10, &me), None);
}

#[test]
fn entries_behind_the_survivors_logs_are_recorded_as_given_up() {
    let losses = losses_after_recovery(&snapshot_with(&[&["a", "b"], &["b"]]), &[held(0, "a", 9, true)]);
    let after = |index, epoch, sequence| {
        losses.branch_of(PartitionId::user(index), Epoch(epoch), sequence).map(|branch| branch.after)
    };
    assert_eq!([after(0, 3, 9), after(0, 3, 10), after(0, 3 + LEAP, 10)], [None, Some(9), None]);
    assert_eq!(after(1, 3, 1), Some(0));
}
