use super::*;
use crate::cluster::configuration::Write;
use crate::cluster::membership::member::{NodeInfo, Status};
use crate::cluster::placement::snapshot::{GroupPlan, GroupSpec, Mode};
use crate::ids::{
    Boot, ClusterId, ClusterName, Epoch, Generation, GroupId, NodeBoot, Revision, Term, Version,
};
use crate::partitioner::Partitioner;
use crate::time::UnixMillis;

fn name(name: &str) -> NodeName {
    NodeName::new(name).unwrap()
}

fn member(node: &str, status: Status) -> Member {
    let info = NodeInfo {
        id: NodeBoot::new(name(node), Boot(1)),
        address: format!("{node}:1"),
        http: None,
        zone: None,
        weight: 100,
        services: Vec::new(),
        protocol: 1,
    };
    Member { info, status }
}

/// A snapshot with three replicas wanted, in which the members hold these partitions.
fn snapshot(members: &[(&str, Status)], rows: &[&[u32]]) -> Snapshot {
    let spec = GroupSpec {
        partitions: rows.len() as u32,
        replication: 3,
        strategy: "balanced".into(),
        mode: Mode::Async,
        partitioner: Partitioner::Hash,
        replicated: false,
    };
    let assignment = |row: &&[u32]| Assignment {
        epoch: Epoch(1),
        revision: Revision::ZERO,
        copies: row.to_vec(),
        members: Vec::new(),
        high: 0,
    };
    let snapshot = Snapshot {
        cluster: ClusterId(1),
        name: ClusterName::new("shop").unwrap(),
        generation: Generation::ZERO,
        version: Version(1),
        steps: 0,
        term: Term(1),
        leader: name("a"),
        members: members.iter().map(|(node, status)| member(node, *status)).collect(),
        groups: vec![GroupPlan {
            id: GroupId::Users,
            spec,
            assignments: rows.iter().map(assignment).collect(),
        }],
        computed_at: UnixMillis(0),
        hash: 0,
    };
    snapshot.sealed()
}

fn carry_out(all: &mut Configuration, order: NodeOrder) {
    let id = all.version().0 + 1;
    let known = all.version();
    let NodeOrder { key, expected, value } = order;
    all.write(&Write { id, known, key, expected, value }).unwrap();
}

fn progress_of(snapshot: &Snapshot, all: &Configuration, node: &str) -> (Stage, [u32; 3], Option<u32>, bool) {
    let progress = Progress::of(snapshot, all, &name(node)).unwrap();
    let counts = [progress.primaries, progress.replicas, progress.staying];
    (progress.stage, counts, progress.had, progress.is_done())
}

use Status::{Leaving, Up};

#[test]
fn a_drain_ends_when_nothing_is_left_that_others_could_hold() {
    let mut all = Configuration::default();
    let four = [("a", Up), ("b", Up), ("c", Up), ("d", Up)];
    let before = snapshot(&four, &[&[0, 1, 2], &[1, 2, 0], &[1, 2, 3]]);
    assert_eq!(progress_of(&before, &all, "a"), (Stage::None, [0, 0, 0], None, true));
    let order = drain(&before, &all, &name("a"), false).unwrap().unwrap();
    carry_out(&mut all, order);
    assert_eq!(drain(&before, &all, &name("a"), false), Ok(None), "it is drained already");
    assert_eq!(progress_of(&before, &all, "a"), (Stage::Draining, [1, 1, 0], Some(2), false));
    let drained = [("a", Leaving), ("b", Up), ("c", Up), ("d", Up)];
    let half = snapshot(&drained, &[&[1, 2, 3], &[1, 2, 0], &[1, 2, 3]]);
    assert_eq!(progress_of(&half, &all, "a"), (Stage::Draining, [0, 1, 0], Some(2), false));
    assert!(Progress::of(&half, &all, &name("a")).unwrap().concerns(PartitionId::user(1)));
    let after = snapshot(&drained, &[&[1, 2, 3][..]; 3]);
    assert_eq!(progress_of(&after, &all, "a"), (Stage::Drained, [0, 0, 0], Some(2), true));

    let order = undrain(&after, &all, &name("a")).unwrap().unwrap();
    carry_out(&mut all, order);
    assert_eq!((undrain(&after, &all, &name("a")), all.is_empty()), (Ok(None), true));
}

#[test]
fn a_replica_that_no_other_node_can_hold_stays_unless_the_node_leaves() {
    for leave in [false, true] {
        let mut all = Configuration::default();
        let before = snapshot(&[("a", Up), ("b", Up), ("c", Up)], &[&[0, 1, 2], &[1, 2, 0]]);
        let order = drain(&before, &all, &name("a"), leave).unwrap().unwrap();
        carry_out(&mut all, order);
        let left = if leave { [1, 1, 0] } else { [1, 0, 1] };
        assert_eq!(progress_of(&before, &all, "a").1, left);
        let after = snapshot(&[("a", Leaving), ("b", Up), ("c", Up)], &[&[1, 2, 0][..]; 2]);
        let expected =
            if leave { (Stage::Leaving, [0, 2, 0], false) } else { (Stage::Drained, [0, 0, 2], true) };
        let (stage, counts, _, done) = progress_of(&after, &all, "a");
        assert_eq!((stage, counts, done), expected);
        // A node that has left stays known until its process has exited.
        let gone = snapshot(&[("b", Up), ("c", Up)], &[&[0, 1][..]; 2]);
        assert_eq!(progress_of(&gone, &all, "a").0, Stage::Left);
        assert_eq!(undrain(&gone, &all, &name("a")), Err(NodeOrderError::Left(name("a"))));
        assert_eq!(undrain(&gone, &all, &name("d")), Err(NodeOrderError::NoSuchNode(name("d"))));
    }
}

#[test]
fn the_only_node_keeps_everything_and_one_that_stops_is_not_taken_back() {
    let mut all = Configuration::default();
    let alone = snapshot(&[("a", Up)], &[&[0], &[0]]);
    let leaves = drain(&alone, &all, &name("a"), true).unwrap().unwrap();
    carry_out(&mut all, leaves);
    assert_eq!(progress_of(&alone, &all, "a"), (Stage::Leaving, [0, 0, 2], Some(0), true));
    let stops = Departure::Stop { grace: std::time::Duration::ZERO };
    let value = Some(departures::value(Boot(1), stops));
    let stopped = NodeOrder { value, ..removal(&all, departures::key(&name("a"))) };
    carry_out(&mut all, stopped);
    assert_eq!(undrain(&alone, &all, &name("a")), Err(NodeOrderError::Stopping(name("a"))));
    assert_eq!(drain(&alone, &all, &name("a"), false), Ok(None));
}
