use proptest::prelude::*;

use super::*;
use crate::cluster::membership::member::{Member, NodeInfo};
use crate::ids::{Boot, ClusterName, Term, Version};
use crate::time::UnixMillis;

fn side(id: u64, generation: u64, members: u32, stranded: bool) -> ClusterSummary {
    ClusterSummary {
        id: ClusterId(id),
        bootstrapped_at: UnixMillis(0),
        generation: Generation(generation),
        version: Version(1),
        members,
        stranded,
        has_client_data: true,
    }
}

fn name(text: &str) -> NodeName {
    NodeName::new(text).unwrap()
}

fn neighbour(text: &str, side: Option<ClusterSummary>) -> Neighbour {
    Neighbour { name: name(text), side }
}

#[test]
fn the_side_that_kept_the_majority_stays_and_a_stranded_side_joins_a_serving_one() {
    let kept = side(9, 0, 2, false);
    let cases = [
        (kept.clone(), side(1, 1, 2, false), MeetingOutcome::TheyYield),
        (kept.clone(), side(1, 1, 9, false), MeetingOutcome::TheyYield),
        (side(9, 0, 2, true), side(1, 1, 2, false), MeetingOutcome::Yield),
        (side(9, 0, 2, true), side(1, 1, 2, true), MeetingOutcome::Compatible),
        (side(9, 0, 1, false), side(1, 1, 2, false), MeetingOutcome::Yield),
        (side(3, 1, 2, false), side(4, 1, 2, false), MeetingOutcome::TheyYield),
        (kept, side(9, 0, 3, true), MeetingOutcome::Compatible),
    ];
    for (ours, theirs, meeting) in cases {
        assert_eq!(ours.meet_as_side(&theirs), meeting, "{ours:?} {theirs:?}");
    }
}

#[test]
fn the_first_node_of_a_stranded_side_bootstraps_a_cluster_and_the_others_wait_for_it() {
    let lost = Some(side(1, 0, 4, true));
    let first = name("c");
    let second = name("d");
    let check_repeatedly = |monitor: &mut SideMonitor, me: &NodeName, others: &[Neighbour]| {
        (0..STRANDED_AFTER_CHECKS).map(|_| monitor.check(me, false, lost.as_ref(), others)).last().unwrap()
    };
    assert_eq!(
        check_repeatedly(&mut SideMonitor::default(), &first, &[neighbour("d", lost.clone())]),
        Verdict::Bootstrap
    );
    let mut waits = SideMonitor::default();
    assert_eq!(check_repeatedly(&mut waits, &second, &[neighbour("c", lost.clone())]), Verdict::Stranded);
    // A new node that belongs to no cluster cannot found one.
    assert_eq!(
        check_repeatedly(&mut SideMonitor::default(), &second, &[neighbour("a", None)]),
        Verdict::Bootstrap
    );
    // The wait for the first node is limited.
    for _ in 0..3 {
        check_repeatedly(&mut waits, &second, &[neighbour("c", lost.clone())]);
    }
    assert_eq!(
        waits.check(&second, false, lost.as_ref(), &[neighbour("c", lost.clone())]),
        Verdict::Bootstrap
    );
    waits.handle_left();
    assert_eq!(waits.check(&second, false, lost.as_ref(), &[]), Verdict::Fine, "it looks anew");
}

#[test]
fn no_node_bootstraps_a_cluster_while_a_neighbour_serves() {
    let lost = Some(side(1, 0, 4, true));
    let serving = [neighbour("z", Some(side(2, 1, 1, false)))];
    let mut monitor = SideMonitor::default();
    for _ in 0..10 * STRANDED_AFTER_CHECKS {
        assert_ne!(monitor.check(&name("a"), false, lost.as_ref(), &serving), Verdict::Bootstrap);
    }
    assert_eq!(monitor.check(&name("a"), true, lost.as_ref(), &[]), Verdict::Fine);
    assert_eq!(monitor.check(&name("a"), false, lost.as_ref(), &[]), Verdict::Fine, "it counts anew");
    assert_eq!(monitor.check(&name("a"), false, None, &[]), Verdict::Fine, "it belongs nowhere");
}

#[test]
fn each_side_gets_its_own_later_generation() {
    let first = next_generation(Generation::ZERO, ClusterId(7));
    let second = next_generation(first, ClusterId(1));
    let other = next_generation(Generation::ZERO, ClusterId(8));
    assert!(Generation::ZERO < first && first < second);
    assert!(first != other && other < second);
    assert!(next_generation(Generation::ZERO, ClusterId(u64::MAX)) < second, "what is drawn does not count");
}

#[test]
fn only_a_node_that_was_up_and_is_now_lost_or_removed_is_evicted() {
    let me = NodeBoot::new(name("a"), Boot(3));
    let snapshot = |member: Option<(u64, Status)>| {
        let info = |boot| NodeInfo {
            id: NodeBoot::new(name("a"), Boot(boot)),
            address: "127.0.0.1:1".into(),
            http: None,
            zone: None,
            weight: 100,
            services: Vec::new(),
            protocol: 1,
        };
        Snapshot {
            cluster: ClusterId(1),
            name: ClusterName::new("shop").unwrap(),
            generation: Generation::ZERO,
            version: Version(1),
            steps: 0,
            term: Term(1),
            leader: name("b"),
            members: member.into_iter().map(|(boot, status)| Member { info: info(boot), status }).collect(),
            groups: Vec::new(),
            computed_at: UnixMillis(0),
            hash: 0,
        }
    };
    let up = snapshot(Some((3, Status::Up)));
    for gone in [snapshot(None), snapshot(Some((3, Status::Lost))), snapshot(Some((4, Status::Up)))] {
        assert!(is_evicted(&me, Some(&up), &gone));
        assert!(!is_evicted(&me, None, &gone) && !is_evicted(&me, Some(&gone), &gone), "it was none before");
    }
    for goes in [Status::Up, Status::Leaving, Status::Away] {
        assert!(!is_evicted(&me, Some(&up), &snapshot(Some((3, goes)))), "{goes:?}");
    }
    let drained = snapshot(Some((3, Status::Leaving)));
    assert!(!is_evicted(&me, Some(&drained), &snapshot(None)), "it was to go");
}

fn any_side() -> impl Strategy<Value = ClusterSummary> {
    (0..4_u64).prop_flat_map(any_side_of)
}

fn any_side_of(id: u64) -> impl Strategy<Value = ClusterSummary> {
    (0..3_u64, 0..4_u32, any::<bool>())
        .prop_map(move |(generation, members, stranded)| side(id, generation, members, stranded))
}

/// Three sides with different ids, because each side has one description only.
fn three_sides() -> impl Strategy<Value = (ClusterSummary, ClusterSummary, ClusterSummary)> {
    let ids = Just(vec![0, 1, 2, 3]).prop_shuffle();
    ids.prop_flat_map(|ids| (any_side_of(ids[0]), any_side_of(ids[1]), any_side_of(ids[2])))
}

proptest! {
    #[test]
    fn both_sides_decide_alike(a in any_side(), b in any_side()) {
        let opposite = match b.meet_as_side(&a) {
            MeetingOutcome::Yield => MeetingOutcome::TheyYield,
            MeetingOutcome::TheyYield => MeetingOutcome::Yield,
            other => other,
        };
        prop_assert_eq!(a.meet_as_side(&b), opposite);
    }

    #[test]
    fn no_three_sides_yield_in_a_circle((a, b, c) in three_sides()) {
        let yields = |one: &ClusterSummary, other: &ClusterSummary| one.meet_as_side(other) == MeetingOutcome::Yield;
        prop_assert!(!(yields(&a, &b) && yields(&b, &c) && yields(&c, &a)));
    }
}
