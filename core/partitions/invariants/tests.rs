use super::*;
use crate::cluster::membership::member::NodeInfo;
use crate::cluster::placement::snapshot::{Assignment, GroupPlan, GroupSpec, Mode};
use crate::ids::{Boot, ClusterId, ClusterName, GroupId, Term};
use crate::partitioner::Partitioner;
use crate::partitions::request_stats::RequestOutcome;
use crate::time::UnixMillis;

fn name(node: &str) -> NodeName {
    NodeName::new(node).unwrap()
}

fn boot(node: &str, boot: u64) -> NodeBoot {
    NodeBoot::new(name(node), Boot(boot))
}

fn fence(epoch: u64) -> Fence {
    Fence { generation: Generation(0), epoch: Epoch(epoch), partition: PartitionId::user(0) }
}

fn during(from: u64, until: u64) -> Option<ServingInterval> {
    Some(ServingInterval { from: MonotonicTime::from_millis(from), until: MonotonicTime::from_millis(until) })
}

#[test]
fn two_boots_under_one_epoch_are_two_primaries() {
    let mut checker = InvariantChecker::new();
    checker.handle_serving(fence(1), &boot("a", 1), None);
    checker.handle_serving(fence(1), &boot("a", 1), None);
    checker.handle_serving(fence(2), &boot("b", 1), None);
    assert_eq!(checker.violations(), 0);
    // A new boot serves under its previous epoch.
    checker.handle_serving(fence(2), &boot("b", 2), None);
    assert_eq!((checker.violations(), checker.observations(Invariant::OnePrimary)), (1, 4));
    assert_eq!(checker.seen()[0].seen, "partition-0@0.2 is served by b#1 and by b#2");
}

#[test]
fn two_boots_at_one_moment_are_two_primaries() {
    let mut checker = InvariantChecker::new();
    checker.handle_serving(fence(1), &boot("a", 1), during(0, 100));
    checker.handle_serving(fence(1), &boot("a", 1), during(50, 200));
    checker.handle_serving(fence(2), &boot("b", 1), during(200, 300));
    assert_eq!(checker.violations(), 0);
    // The node was frozen and relies on an expired lease.
    checker.handle_serving(fence(1), &boot("a", 1), during(250, 260));
    assert_eq!(checker.violations_of(Invariant::OnePrimary), 1);
    assert!(checker.seen()[0].seen.ends_with("from 0.250s to 0.260s"), "{:?}", checker.seen());
}

#[test]
fn replicas_are_on_distinct_nodes_and_in_separate_zones() {
    let a = name("a");
    let b = name("b");
    let c = name("c");
    let d = name("d");
    let east = Zone("east".into());
    let west = Zone("west".into());
    let holders = [
        ReplicaLocation { node: &a, zone: Some(&east) },
        ReplicaLocation { node: &b, zone: Some(&east) },
        ReplicaLocation { node: &c, zone: Some(&west) },
        ReplicaLocation { node: &d, zone: None },
    ];
    let check = |found: &[usize], wanted, is_settled| {
        let found: Vec<_> = found.iter().map(|at| holders[*at]).collect();
        let partition = PartitionId::user(1);
        let mut checker = InvariantChecker::new();
        checker.handle_placement(&ReplicaPlacement {
            partition,
            locations: &found,
            wanted,
            eligible: &holders,
            spread_over_zones: true,
            is_settled,
        });
        checker.seen().iter().map(|violation| violation.invariant).collect::<Vec<_>>()
    };
    assert_eq!(check(&[0, 2, 3], 3, true), []);
    assert_eq!(check(&[0, 1, 2, 3], 7, true), []);
    assert_eq!(check(&[0, 1, 2], 3, true), [Invariant::ZonesApart]);
    assert_eq!(check(&[0, 2], 3, true), [Invariant::CopiesAsWanted]);
    assert_eq!(check(&[0, 2], 3, false), []);
    assert_eq!(check(&[0, 0], 3, false), [Invariant::CopiesDistinct]);
}

fn snapshot(version: u64, epochs: &[u64], copies: &[u32]) -> Snapshot {
    let member = |node| {
        let info = NodeInfo {
            id: boot(node, 1),
            address: "127.0.0.1:1".into(),
            http: None,
            zone: None,
            weight: 100,
            services: vec![],
            protocol: 1,
        };
        Member { info, status: Status::Up }
    };
    let assignment =
        |epoch: &u64| Assignment { epoch: Epoch(*epoch), copies: copies.to_vec(), ..Assignment::default() };
    let spec = GroupSpec {
        partitions: epochs.len() as u32,
        replication: 2,
        strategy: "balanced".into(),
        mode: Mode::Sync,
        partitioner: Partitioner::Hash,
        replicated: false,
    };
    let assignments = epochs.iter().map(assignment).collect();
    Snapshot {
        cluster: ClusterId(1),
        name: ClusterName::new("test").unwrap(),
        generation: Generation::ZERO,
        version: Version(version),
        steps: version * 10,
        term: Term(1),
        leader: name("a"),
        members: vec![member("a"), member("b")],
        groups: vec![GroupPlan { id: GroupId::Users, spec, assignments }],
        computed_at: UnixMillis(0),
        hash: 0,
    }
    .sealed()
}

#[test]
fn versions_and_epochs_never_fall() {
    let mut checker = InvariantChecker::new();
    let a = name("a");
    let b = name("b");
    checker.handle_applied(&a, &snapshot(1, &[1, 1], &[0, 1]), true);
    checker.handle_applied(&a, &snapshot(2, &[2, 1], &[0, 1]), true);
    // Another node still applies an older snapshot.
    checker.handle_applied(&b, &snapshot(1, &[1, 1], &[0, 1]), true);
    assert_eq!(checker.violations(), 0, "{:?}", checker.seen());
    checker.handle_applied(&a, &snapshot(1, &[1, 1], &[0, 1]), true);
    assert_eq!(checker.violations_of(Invariant::VersionMonotone), 1);
    assert_eq!(checker.violations_of(Invariant::EpochMonotone), 1);
    // Two snapshots with the same version.
    checker.handle_applied(&b, &snapshot(2, &[1, 2], &[0, 1]), true);
    assert_eq!(checker.violations_of(Invariant::VersionMonotone), 2);
    checker.handle_applied(&b, &snapshot(3, &[2, 2], &[0]), true);
    assert_eq!(checker.violations_of(Invariant::CopiesAsWanted), 2);
}

#[test]
fn the_report_lists_every_invariant_by_name() {
    let mut checker = InvariantChecker::new();
    let mut counts = Counts::default();
    checker.handle_counts(PartitionId::user(0), &counts, true);
    let json = serde_json::to_value(&checker).unwrap();
    assert_eq!(json["violations"], 0);
    assert_eq!(json["invariants"]["ledger_closed"]["observations"], 1);
    assert_eq!(json["invariants"].as_object().unwrap().len(), Invariant::ALL.len());
    counts.end(RequestOutcome::Answered);
    counts.accept();
    for _ in 0..100 {
        checker.handle_counts(PartitionId::user(0), &counts, true);
    }
    assert_eq!((checker.violations(), checker.seen().len()), (200, VIOLATIONS_KEPT));
    let json = serde_json::to_value(&checker).unwrap();
    assert_eq!(json["seen"][0]["invariant"], "ledger_balanced");
}

#[test]
fn a_boot_that_serves_must_be_the_primary_of_the_snapshot() {
    let mut checker = InvariantChecker::new();
    checker.handle_primaries(&snapshot(1, &[1, 1], &[0, 1]));
    checker.handle_serving(fence(1), &boot("a", 1), None);
    assert_eq!(checker.violations(), 0, "{:?}", checker.seen());
    // Another boot serves under the epoch that the snapshot assigned to the first one.
    checker.handle_serving(fence(1), &boot("b", 1), None);
    assert_eq!(checker.violations_of(Invariant::OnePrimary), 1);
    // Another node receives a snapshot of the same version.
    checker.handle_received(&name("b"), &snapshot(1, &[1, 1], &[0, 1]));
    assert_eq!(checker.violations_of(Invariant::VersionMonotone), 0);
    checker.handle_received(&name("b"), &snapshot(1, &[1, 2], &[0, 1]));
    assert_eq!(checker.violations_of(Invariant::VersionMonotone), 1);
    // In another cluster all numbers start again. Earlier violations stay counted.
    checker.handle_cluster_changed();
    checker.handle_applied(&name("a"), &snapshot(1, &[1, 2], &[0, 1]), false);
    checker.handle_serving(fence(1), &boot("b", 1), None);
    assert_eq!(checker.violations(), 2);
}
