//! Tests of the health monitor: fixed scenarios, and random ones in which no change is reported twice.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::assignment::{Balanced, Candidate, Problem, Strategy as _};
use crate::cluster::membership::member::{NodeInfo, WEIGHT_DEFAULT};
use crate::cluster::placement::snapshot::{Assignment, GroupPlan, GroupSpec, Mode};
use crate::ids::{Boot, ClusterName, Generation, Revision, StoreId, Term};
use crate::partitioner::Partitioner;
use crate::partitions::replica_set::{Record, ReplicaId};
use crate::partitions::replication::{CopyReport, CopyState, PartitionState, PrimaryReport};
use crate::time::UnixMillis;

const LIMIT: u64 = 1_000;

fn at(seconds: u64) -> MonotonicTime {
    MonotonicTime::from_millis(seconds * 1_000)
}

fn boot(n: u64) -> NodeBoot {
    NodeBoot::new(NodeName::new(&format!("node-{n}")).unwrap(), Boot(n))
}

fn snapshot(statuses: &[Membership], replication: u32) -> Snapshot {
    let members: Vec<Member> = (1..)
        .zip(statuses)
        .map(|(n, status)| {
            let info = NodeInfo {
                id: boot(n),
                address: "127.0.0.1:7101".into(),
                http: None,
                zone: None,
                weight: WEIGHT_DEFAULT,
                services: Vec::new(),
                protocol: 1,
            };
            Member { info, status: *status }
        })
        .collect();
    let nodes: Vec<Candidate> = members.iter().map(|one| Candidate::new(one.name().clone())).collect();
    let layout = Balanced.assign(&Problem::new(&nodes, 12, replication)).unwrap();
    let mut assignments: Vec<Assignment> = (layout.rows())
        .map(|row| Assignment {
            epoch: Epoch(1),
            revision: Revision::ZERO,
            copies: row.to_vec(),
            ..Assignment::default()
        })
        .collect();
    // As in a real snapshot, the next member that may serve is promoted if the first one may not.
    for assignment in &mut assignments {
        assignment.copies.sort_by_key(|at| !members[*at as usize].status.may_serve());
    }
    let spec = GroupSpec {
        partitions: 12,
        replication,
        strategy: "balanced".into(),
        mode: Mode::Sync,
        partitioner: Partitioner::Hash,
        replicated: true,
    };
    Snapshot {
        cluster: ClusterId(7),
        name: ClusterName::new("shop").unwrap(),
        generation: Generation::ZERO,
        version: Version(3),
        steps: 0,
        term: Term(1),
        leader: NodeName::new("node-1").unwrap(),
        members,
        groups: vec![GroupPlan { id: GroupId::Users, spec, assignments }],
        computed_at: UnixMillis(0),
        hash: 0,
    }
    .sealed()
}

const UP: Membership = Membership::Up;

/// The facts that `node-1` knows.
struct Scene {
    monitor: Monitor,
    snapshot: Option<Snapshot>,
    led: bool,
    leased: bool,
    reached: BTreeSet<NodeBoot>,
    lost: BTreeMap<PartitionId, Epoch>,
    told: BTreeMap<PartitionId, Told>,
}

impl Scene {
    fn of(statuses: &[Membership]) -> Self {
        Self {
            monitor: Monitor::new(Config::default()),
            snapshot: Some(snapshot(statuses, 3)),
            led: true,
            leased: true,
            reached: (1..=9).map(boot).collect(),
            lost: BTreeMap::new(),
            told: BTreeMap::new(),
        }
    }

    fn look(&mut self, now: MonotonicTime) -> (Arc<Assessment>, Vec<Change>) {
        let me = boot(1);
        self.monitor.look(&Seen {
            now,
            me: &me,
            plan: self.snapshot.as_ref(),
            led: self.led,
            leased: self.leased,
            reached: &self.reached,
            lost: &self.lost,
            told: &self.told,
            lag_limit: LIMIT,
        })
    }

    /// Returns the status, and the codes of the reasons.
    fn codes(&mut self, now: MonotonicTime) -> (Status, Vec<&'static str>) {
        let (assessment, _) = self.look(now);
        (assessment.status, assessment.reasons.iter().map(Reason::code).collect())
    }
}

fn told(state: PartitionState, here: u32, behind: u64) -> Told {
    Told { epoch: Epoch(1), state, here, behind, waiting: 0 }
}

#[test]
fn members_that_have_restarted_are_neither_lost_nor_unreachable() {
    for (status, leased) in [(Membership::Lost, true), (UP, false)] {
        let mut scene = Scene::of(&[status; 3]);
        // The snapshot lists the previous boot of each node, and only `node-3` has no new one.
        for member in &mut scene.snapshot.as_mut().unwrap().members {
            member.info.id.boot = Boot::ZERO;
        }
        (scene.leased, scene.reached) = (leased, [boot(1), boot(2)].into());
        let (assessment, _) = scene.look(at(0));
        let codes = |node: &NodeHealth| node.reasons.iter().map(Reason::code).collect::<Vec<_>>();
        let third = if leased { "node_lost" } else { "node_unreachable" };
        let shown: Vec<_> = assessment.nodes.iter().map(codes).collect();
        assert_eq!(shown, [vec![], vec!["node_restarted"], vec![third]]);
        assert!(assessment.nodes[..2].iter().all(|node| node.status == Status::Degraded));
        let view = LocalView::new(scene.snapshot.as_ref().unwrap(), !leased, &scene.reached, &scene.lost);
        let states: Vec<_> = assessment.nodes.iter().map(|node| view.state_of(&node.id, status)).collect();
        assert_eq!(states, ["restarted", "restarted", &third[5..]]);
    }
}

#[test]
fn three_nodes_that_have_everything_are_healthy() {
    let mut scene = Scene::of(&[UP; 3]);
    let (assessment, changes) = scene.look(at(0));
    assert_eq!((assessment.status, assessment.reasons.len()), (Status::Healthy, 0));
    assert_eq!(
        (assessment.tally(GroupId::Users), assessment.replicas(GroupId::Users)),
        ([12, 0, 0], (36, 36))
    );
    let [Change::Cluster { from: None, to: Status::Healthy, .. }] = &changes[..] else {
        panic!("{changes:?}")
    };
    assert_eq!(scene.look(at(10)).1, [], "nothing is told twice");
    let led: u64 = assessment.nodes.iter().map(|node| node.primaries).sum();
    let held: u64 = assessment.nodes.iter().map(|node| node.replicas).sum();
    assert_eq!((led, held), (12, 24));
}

#[test]
fn a_node_that_is_lost_is_critical_and_the_cluster_degraded_until_it_is_back() {
    let mut scene = Scene::of(&[UP; 3]);
    scene.look(at(0));
    scene.snapshot = Some(snapshot(&[UP, UP, Membership::Lost], 3));
    let (assessment, changes) = scene.look(at(1));
    assert_eq!(assessment.status, Status::Degraded);
    assert_eq!(
        assessment.reasons.iter().map(Reason::code).collect::<Vec<_>>(),
        ["copies_missing", "node_lost"]
    );
    assert_eq!(assessment.replicas(GroupId::Users), (24, 36));
    let [Change::Node { from: Status::Healthy, to: Some(Status::Critical), .. }, Change::Cluster { .. }] =
        &changes[..]
    else {
        panic!("{changes:?}")
    };
    assert_eq!(changes[0].to_string(), "node-3 is critical, was healthy: node-3 is lost");
    assert_eq!(
        changes[1].to_string(),
        "the cluster is degraded, was healthy: 12 of 36 replicas are missing, in 12 partitions or name directories \
         (such as partition-0); node-3 is lost"
    );
    assert_eq!(scene.look(at(2)).1, []);
    // The node is removed with its reasons. Then there are too few nodes for three replicas.
    scene.snapshot = Some(snapshot(&[UP, UP], 3));
    let (assessment, changes) = scene.look(at(3));
    assert_eq!(assessment.reasons.iter().map(Reason::code).collect::<Vec<_>>(), ["copies_missing"]);
    assert!(matches!(&changes[0], Change::Node { to: None, .. }), "{changes:?}");
    scene.snapshot = Some(snapshot(&[UP; 3], 3));
    assert_eq!(scene.codes(at(4)), (Status::Healthy, vec![]));
}

#[test]
fn a_temporary_reason_counts_once_it_has_lasted_and_until_it_is_gone_for_a_while() {
    let mut scene = Scene::of(&[UP; 3]);
    scene.look(at(0));
    scene.reached.remove(&boot(2));
    assert_eq!(scene.codes(at(10)), (Status::Healthy, vec![]));
    assert_eq!(scene.monitor.next_look(), Duration::from_secs(1), "it is looked at sooner");
    assert_eq!(scene.codes(at(17)), (Status::Healthy, vec![]));
    assert_eq!(scene.codes(at(18)), (Status::Degraded, vec!["node_unreachable"]));
    assert_eq!(scene.monitor.next_look(), Duration::from_secs(10));
    // The node is back for a moment.
    scene.reached.insert(boot(2));
    assert_eq!(scene.codes(at(20)), (Status::Degraded, vec!["node_unreachable"]));
    scene.reached.remove(&boot(2));
    assert_eq!(scene.codes(at(22)), (Status::Degraded, vec!["node_unreachable"]));
    scene.reached.insert(boot(2));
    assert_eq!(scene.codes(at(29)), (Status::Degraded, vec!["node_unreachable"]));
    assert_eq!(scene.codes(at(30)), (Status::Healthy, vec![]));
    // A problem that one check finds and the next does not never counts.
    scene.reached.remove(&boot(2));
    scene.look(at(40));
    scene.reached.insert(boot(2));
    scene.look(at(45));
    scene.reached.remove(&boot(2));
    assert_eq!(scene.codes(at(50)), (Status::Healthy, vec![]), "its time begins anew");
}

#[test]
fn lost_and_unserved_partitions_are_critical_at_once() {
    let mut scene = Scene::of(&[UP; 3]);
    scene.look(at(0));
    scene.lost.insert(PartitionId::user(4), Epoch(1));
    let (assessment, changes) = scene.look(at(1));
    assert_eq!(assessment.status, Status::Critical);
    assert_eq!(assessment.partitions[4].standing, Standing::Lost);
    assert_eq!(assessment.tally(GroupId::Users), [11, 0, 1]);
    assert_eq!(changes.len(), 1);
    assert!(changes[0].to_string().contains("partition-4 is lost"), "{}", changes[0]);
    // A loss under an older epoch does not count.
    scene.lost.insert(PartitionId::user(4), Epoch(0));
    assert_eq!(scene.codes(at(2)), (Status::Healthy, vec![]));
    scene.snapshot = Some(snapshot(&[Membership::Lost; 3], 3));
    let (status, codes) = scene.codes(at(3));
    assert!(status == Status::Critical && codes.contains(&"partitions_unserved"), "{codes:?}");
}

#[test]
fn a_primarys_report_counts_under_its_epoch_only() {
    let mut scene = Scene::of(&[UP; 3]);
    scene.look(at(0));
    scene.told.insert(PartitionId::user(1), told(PartitionState::Opening, 1, 0));
    scene.told.insert(PartitionId::user(2), told(PartitionState::Stalled, 1, 0));
    scene.told.insert(PartitionId::user(3), Told { epoch: Epoch(9), ..told(PartitionState::Stalled, 0, 0) });
    let (assessment, changes) = scene.look(at(1));
    assert_eq!((assessment.status, changes.len()), (Status::Healthy, 0), "it may pass");
    assert_eq!(assessment.tally(GroupId::Users), [10, 1, 1], "and is shown");
    assert_eq!(
        scene.codes(at(9)),
        (Status::Critical, vec!["copies_joining", "partitions_opening", "partitions_stalled"])
    );
    scene.told.clear();
    assert_eq!(scene.codes(at(10)), (Status::Healthy, vec![]));
}

/// Reports of partitions that don't take all requests, with their codes.
fn blockages() -> [(Told, &'static str); 3] {
    [
        (told(PartitionState::Opening, 1, 0), "partitions_opening"),
        (told(PartitionState::Stalled, 1, 0), "partitions_stalled"),
        (Told { waiting: LIMIT, ..told(PartitionState::Serving, 3, 0) }, "writes_refused"),
    ]
}

#[test]
fn a_cluster_does_not_become_healthy_while_requests_are_blocked() {
    for (report, code) in blockages() {
        let mut scene = Scene::of(&[UP, UP, Membership::Lost]);
        scene.look(at(0));

        scene.snapshot = Some(snapshot(&[UP; 3], 3));
        scene.told.insert(PartitionId::user(1), report);
        assert_eq!(scene.codes(at(1)).1, [code]);

        scene.told.clear();
        assert_eq!(scene.codes(at(9)), (Status::Healthy, vec![]));
    }
}

#[test]
fn the_first_check_counts_blocked_requests() {
    for (report, code) in blockages() {
        let mut scene = Scene::of(&[UP; 3]);
        scene.told.insert(PartitionId::user(1), report);
        assert_eq!(scene.codes(at(0)).1, [code]);
    }
}

#[test]
fn blocked_requests_count_before_their_deadline() {
    for (report, code) in blockages() {
        let mut scene = Scene::of(&[UP; 3]);
        scene.look(at(0));

        scene.told.insert(PartitionId::user(1), report);
        assert_eq!(scene.codes(at(10)), (Status::Healthy, vec![]), "a move raises no alarm");
        assert_eq!(scene.codes(at(12)).1, [code]);

        scene.look(at(20));
        assert_eq!(scene.monitor.next_look(), RECHECK_AFTER, "the end shows soon");
    }
}

#[test]
fn lag_is_raised_at_half_of_the_limit_and_cleared_at_a_quarter() {
    let mut scene = Scene::of(&[UP; 3]);
    let mut lag = |now, behind| {
        scene.told.insert(PartitionId::user(5), told(PartitionState::Serving, 3, behind));
        scene.codes(at(now)).1
    };
    assert!(lag(0, 499).is_empty() && lag(10, 499).is_empty());
    assert!(lag(20, 500).is_empty());
    assert_eq!(lag(30, 700), ["copies_behind"]);
    assert_eq!(lag(40, 251), ["copies_behind"]);
    assert_eq!(lag(50, 251), ["copies_behind"]);
    assert_eq!(lag(55, 249), ["copies_behind"], "for a moment");
    assert!(lag(59, 249).is_empty());
    assert!(lag(70, 300).is_empty() && lag(80, 300).is_empty());
    scene.told.insert(PartitionId::user(5), Told { waiting: LIMIT, ..told(PartitionState::Serving, 3, 0) });
    scene.look(at(90));
    assert_eq!(scene.codes(at(100)), (Status::Critical, vec!["writes_refused"]));
}

#[test]
fn a_node_reports_a_missing_snapshot_lease_or_leader() {
    let mut scene = Scene::of(&[UP; 3]);
    let snapshot = scene.snapshot.take();
    assert_eq!(scene.codes(at(0)), (Status::Critical, vec!["no_plan"]));
    scene.snapshot = snapshot;
    scene.led = false;
    assert_eq!(scene.codes(at(1)), (Status::Healthy, vec![]), "an election is over soon");
    assert_eq!(scene.codes(at(9)), (Status::Degraded, vec!["no_leader"]));
    scene.snapshot = Some(snapshot_of_others());
    assert_eq!(scene.codes(at(10)).1[..1], ["copies_missing"], "another cluster's reasons are forgotten");
    assert!(scene.codes(at(11)).1.contains(&"not_member"));
}

#[test]
fn a_node_that_is_cut_off_reports_unserved_partitions_and_unreachable_members_at_once() {
    let mut scene = Scene::of(&[UP; 3]);
    scene.look(at(0));
    (scene.leased, scene.led, scene.reached) = (false, false, [boot(1), boot(2)].into());
    let (assessment, changes) = scene.look(at(1));
    assert_eq!(assessment.status, Status::Critical);
    let codes: Vec<_> = assessment.reasons.iter().map(Reason::code).collect();
    assert_eq!(codes, ["copies_missing", "no_leader", "no_lease", "node_unreachable", "partitions_unserved"]);
    assert_eq!(
        (assessment.tally(GroupId::Users), assessment.replicas(GroupId::Users)),
        ([0, 0, 12], (24, 36))
    );
    let statuses: Vec<_> = assessment.nodes.iter().map(|node| (node.status, node.primaries)).collect();
    assert_eq!(statuses, [(Status::Critical, 0), (Status::Healthy, 0), (Status::Degraded, 0)]);
    assert!(matches!(&changes[0], Change::Node { to: Some(Status::Critical), .. }), "{changes:?}");
    // With the lease, all these reasons end.
    (scene.leased, scene.led, scene.reached) = (true, true, (1..=3).map(boot).collect());
    assert_eq!(scene.codes(at(2)), (Status::Healthy, vec![]));
}

#[test]
fn directories_want_no_more_replicas_than_there_are_nodes() {
    let with_names = |statuses: &[Membership], replication, copies: &[u32]| {
        let mut snapshot = snapshot(statuses, replication);
        let spec = crate::names::group_spec(Mode::Sync);
        let one = Assignment { copies: copies.to_vec(), epoch: Epoch(1), ..Assignment::default() };
        let assignments = vec![one; spec.partitions as usize];
        snapshot.groups.push(GroupPlan { id: GroupId::Names, spec, assignments });
        Some(snapshot.sealed())
    };
    let mut scene = Scene::of(&[UP]);
    for (statuses, replication, copies, expected) in [
        (&[UP][..], 1, &[0][..], Status::Healthy),
        (&[UP; 2], 2, &[0, 1], Status::Healthy),
        // Users want more replicas than there can be.
        (&[UP; 2], 3, &[0, 1], Status::Degraded),
        // A third node could hold a replica.
        (&[UP; 3], 2, &[0, 1], Status::Degraded),
    ] {
        scene.snapshot = with_names(statuses, replication, copies);
        assert_eq!(scene.codes(at(0)).0, expected, "{statuses:?} with {replication} copies");
    }
}

/// A snapshot of another cluster, without `node-1`.
fn snapshot_of_others() -> Snapshot {
    let mut snapshot = snapshot(&[UP; 2], 3);
    snapshot.cluster = ClusterId(8);
    snapshot.members[0].info.id.boot = Boot(99);
    snapshot.sealed()
}

#[test]
fn evenness_is_judged_by_the_certificate_where_it_is_promised() {
    let even = Balance::of(&snapshot(&[UP; 4], 3))[0].1;
    assert_eq!((even.primary_moves, even.copy_moves, even.judged), (0, 0, true));
    let mut scene = Scene::of(&[UP; 4]);
    let crowded = scene.snapshot.as_mut().unwrap();
    for assignment in &mut crowded.groups[0].assignments {
        assignment.copies = vec![0, 1, 2];
    }
    *crowded = crowded.clone().sealed();
    let balance = Balance::of(crowded)[0].1;
    // A node without replicas cannot lead, so primaries follow replicas.
    assert_eq!((balance.primary_moves, balance.copy_moves), (8, 9), "{balance:?}");
    scene.look(at(0));
    assert_eq!(scene.codes(at(59)), (Status::Healthy, vec![]), "moves take their time");
    assert_eq!(scene.codes(at(60)), (Status::Degraded, vec!["copies_uneven", "primaries_uneven"]));
    scene.snapshot.as_mut().unwrap().groups[0].spec.strategy = "rendezvous".into();
    scene.snapshot = scene.snapshot.map(Snapshot::sealed);
    assert_eq!(scene.codes(at(61)), (Status::Healthy, vec![]), "nobody promised it");
    // A drained node holds nothing, which is correct.
    let mut scene = Scene::of(&[UP, UP, UP, Membership::Leaving]);
    for assignment in &mut scene.snapshot.as_mut().unwrap().groups[0].assignments {
        assignment.copies.retain(|at| *at != 3);
    }
    let leaving = snapshot(&[UP; 3], 3);
    scene.snapshot.as_mut().unwrap().groups = leaving.groups;
    scene.snapshot = scene.snapshot.map(Snapshot::sealed);
    scene.look(at(0));
    assert_eq!(scene.codes(at(100)), (Status::Healthy, vec![]));
}

#[test]
fn a_report_is_sent_only_if_it_differs_from_the_snapshot() {
    let id = |n| ReplicaId { node: boot(n).node, life: StoreId(n) };
    let copy = |n, state, sequence| CopyReport { id: id(n), state, sequence };
    let members = vec![id(1), id(2), id(3)];
    let mut report = PrimaryReport {
        state: PartitionState::Serving,
        record: Record { epoch: Epoch(1), revision: Revision::ZERO, members, high: 3 },
        write_quorum: 2,
        seal_quorum: 2,
        copies: vec![
            copy(1, CopyState::Here, Some(100)),
            copy(2, CopyState::Here, Some(90)),
            copy(3, CopyState::Here, Some(40)),
        ],
    };
    let snapshot = snapshot(&[UP; 3], 3);
    let whole = Told::of(&report);
    assert_eq!((whole.here, whole.behind, whole.waiting), (3, 60, 10));
    assert!(whole.is_as_planned(&snapshot, PartitionId::user(0), LIMIT));
    assert!(!whole.is_as_planned(&snapshot, PartitionId::user(0), 100), "it lags by more than a quarter");
    report.copies[2].state = CopyState::Away;
    let without = Told::of(&report);
    assert_eq!((without.here, without.behind), (2, 10));
    assert!(!without.is_as_planned(&snapshot, PartitionId::user(0), LIMIT));
}

#[derive(Clone, Debug)]
struct Look {
    after: u64,
    statuses: Vec<Membership>,
    led: bool,
    leased: bool,
    reached: BTreeSet<NodeBoot>,
    lost: Option<u32>,
    told: Option<(u32, Told)>,
}

fn looks() -> impl Strategy<Value = Look> {
    let status = prop_oneof![
        4 => Just(UP),
        1 => Just(Membership::Leaving),
        1 => Just(Membership::Away),
        1 => Just(Membership::Lost),
    ];
    let state = prop_oneof![
        Just(PartitionState::Serving),
        Just(PartitionState::Opening),
        Just(PartitionState::Stalled)
    ];
    let told = (0..12_u32, state, 0..4_u32, 0..2_000_u64)
        .prop_map(|(at, state, here, behind)| (at, told(state, here, behind)));
    (
        0..15_u64,
        prop::collection::vec(status, 1..5),
        any::<(bool, bool)>(),
        prop::collection::btree_set((1..6_u64).prop_map(boot), 0..6),
        prop::option::weighted(0.2, 0..12_u32),
        prop::option::weighted(0.4, told),
    )
        .prop_map(|(after, statuses, (led, leased), reached, lost, told)| Look {
            after,
            statuses,
            led,
            leased,
            reached,
            lost,
            told,
        })
}

proptest! {
    /// A receiver of the changes alone always knows which reasons count, and receives nothing twice.
    #[test]
    fn each_change_is_reported_once(looks in prop::collection::vec(looks(), 1..20)) {
        let mut scene = Scene::of(&[UP; 3]);
        let mut now = 0;
        let mut known = BTreeSet::new();
        let mut status = None;
        let key = |reason: &Reason| (reason.code(), reason.node().cloned());
        for look in looks {
            now += look.after;
            scene.snapshot = Some(snapshot(&look.statuses, 3));
            (scene.led, scene.leased, scene.reached) = (look.led, look.leased, look.reached);
            scene.lost = look.lost.map(|at| (PartitionId::user(at), Epoch(1))).into_iter().collect();
            scene.told = look.told.map(|(at, told)| (PartitionId::user(at), told)).into_iter().collect();
            let (assessment, changes) = scene.look(at(now));
            for change in &changes {
                if let Change::Cluster { from, to, raised, cleared } = change {
                    prop_assert_eq!(*from, status);
                    for reason in cleared {
                        prop_assert!(known.remove(&key(reason)), "{} was not known", reason);
                    }
                    for reason in raised {
                        prop_assert!(known.insert(key(reason)), "{} is told twice", reason);
                    }
                    status = Some(*to);
                }
            }
            prop_assert_eq!(status, Some(assessment.status));
            prop_assert_eq!(&known, &assessment.reasons.iter().map(key).collect::<BTreeSet<_>>());
            let worst = assessment.reasons.iter().map(Reason::status).max().unwrap_or_default();
            prop_assert_eq!(assessment.status, worst);
            for one in &assessment.partitions {
                prop_assert!(one.healthy <= one.total && one.planned <= one.total);
            }
            prop_assert!(scene.look(at(now)).1.is_empty(), "the same look again is no news");
        }
    }
}
