//! Tests of voter selection: fixed scenarios, and random members that join, leave and lose their stores.

use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::cluster::placement::coordinator::Departure;
use crate::ids::Boot;

fn name(name: &str) -> NodeName {
    NodeName::new(name).unwrap()
}

/// A member that is up, connected, and has reported its store id.
fn up(node: &str, store_id: u64) -> MemberState {
    let status = Status::Up;
    let store_id = Some(StoreId(store_id));
    MemberState { name: name(node), status, zone: None, store_id, reachable: true }
}

fn in_zone(member: MemberState, zone: &str) -> MemberState {
    MemberState { zone: Some(Zone(Arc::from(zone))), ..member }
}

fn with(member: MemberState, status: Status) -> MemberState {
    MemberState { status, ..member }
}

/// Returns the next voters if no node leaves on purpose.
fn planned(members: &[MemberState], present: &Voters, leader: StoreId) -> Option<Voters> {
    next_voters(members, &Departures::default(), present, leader)
}

/// Departures of nodes that stop.
fn stopping(nodes: &[&str]) -> Departures {
    let stop = Departure::Stop { grace: Duration::ZERO };
    nodes.iter().map(|node| (name(node), (Boot::ZERO, stop))).collect()
}

fn voters(present: &[(u64, &str)]) -> Voters {
    present.iter().map(|(store_id, node)| (StoreId(*store_id), name(node))).collect()
}

#[test]
fn a_node_that_lost_its_store_does_not_vote_until_its_new_store_is_a_voter() {
    let present = voters(&[(1, "n1"), (2, "n2"), (3, "n3")]);
    let silent = MemberState { store_id: None, ..up("n3", 3) };
    let members = [up("n1", 1), up("n2", 22), silent, up("n4", 4)];
    assert_eq!(active_voters(&members, &present), [name("n1"), name("n3")].into());
    assert_eq!(
        active_voters(&[], &present),
        [name("n1"), name("n2"), name("n3")].into(),
        "before the first plan"
    );
}

#[test]
fn one_three_five_and_never_an_even_number() {
    assert_eq!([0, 1, 2, 3, 4, 5, 6, 100].map(voter_count), [1, 1, 1, 3, 3, 5, 5, 5]);
}

#[test]
fn a_cluster_grows_from_one_to_five_voters_and_back() {
    let members: Vec<_> = (1..=6).map(|store_id| up(&format!("n{store_id}"), store_id)).collect();
    let mut present = voters(&[(1, "n1")]);
    let mut sizes = Vec::new();
    for count in [1, 2, 3, 4, 5, 6, 4, 3, 2, 1] {
        let gone: Vec<&str> = members[count..].iter().map(|member| member.name.as_str()).collect();
        present = next_voters(&members[..count], &stopping(&gone), &present, StoreId(1)).unwrap_or(present);
        sizes.push(present.len());
        assert!(present.contains_key(&StoreId(1)), "the leader keeps its seat");
    }
    assert_eq!(sizes, [1, 1, 3, 3, 5, 5, 3, 3, 1, 1]);
}

#[test]
fn a_lost_voter_is_replaced_by_a_live_member_and_otherwise_keeps_its_vote() {
    let present = voters(&[(1, "a"), (2, "b"), (3, "c")]);
    let mut members = vec![up("a", 1), up("b", 2), with(up("c", 3), Status::Lost)];
    assert_eq!(planned(&members, &present, StoreId(1)), None);
    members.push(up("d", 4));
    assert_eq!(planned(&members, &present, StoreId(1)), Some(voters(&[(1, "a"), (2, "b"), (4, "d")])));
    let without = [up("a", 1), up("b", 2)];
    assert_eq!(
        planned(&without, &present, StoreId(2)),
        None,
        "it vanished: two disks hold what was agreed on"
    );
    let left = next_voters(&without, &stopping(&["c"]), &present, StoreId(2));
    assert_eq!(left, Some(voters(&[(2, "b")])), "it left on purpose");
}

#[test]
fn a_voter_that_lost_its_store_is_replaced_by_its_new_store_id() {
    let present = voters(&[(1, "a"), (2, "b"), (3, "c")]);
    let members = [up("a", 1), up("b", 2), up("c", 9)];
    assert_eq!(planned(&members, &present, StoreId(1)), Some(voters(&[(1, "a"), (2, "b"), (9, "c")])));
}

#[test]
fn a_short_interruption_replaces_no_voter_and_unreachable_members_are_not_selected() {
    let present = voters(&[(1, "a"), (2, "b"), (3, "c")]);
    let silent = |member: MemberState| MemberState { reachable: false, ..member };
    let unreported = |member: MemberState| MemberState { store_id: None, ..member };
    let members = [up("a", 1), silent(up("b", 2)), unreported(up("c", 3)), up("d", 4)];
    assert_eq!(planned(&members, &present, StoreId(1)), None);
    let members =
        [up("a", 1), up("b", 2), with(up("c", 3), Status::Lost), silent(up("d", 4)), unreported(up("e", 5))];
    assert_eq!(planned(&members, &present, StoreId(1)), None);
}

#[test]
fn a_leaving_or_stopped_node_votes_until_another_can() {
    let present = voters(&[(1, "a")]);
    let away = with(up("b", 2), Status::Away);
    let members = [up("a", 1), away.clone(), up("c", 3)];
    assert_eq!(planned(&members, &present, StoreId(1)), None, "two can vote, and two is even");
    let present = voters(&[(1, "a"), (2, "b"), (3, "c")]);
    let members = [up("a", 1), away, with(up("c", 3), Status::Leaving)];
    assert_eq!(planned(&members, &present, StoreId(1)), None, "the third is drained, and stays");
    let last = next_voters(&members, &stopping(&["b", "c"]), &present, StoreId(1));
    assert_eq!(last, Some(voters(&[(1, "a")])), "the first has to go on alone");
    let members = [up("a", 1), up("b", 2), with(up("c", 3), Status::Leaving), up("d", 4)];
    assert_eq!(planned(&members, &present, StoreId(1)), Some(voters(&[(1, "a"), (2, "b"), (4, "d")])));
}

#[test]
fn a_voter_that_stops_waits_until_the_others_can_decide_without_it() {
    let waits = |members: &[MemberState], present: &[(u64, &str)], joint| {
        waits_for_successors(members, &voters(present), &name("a"), StoreId(1), joint)
    };
    let leaving = with(up("a", 1), Status::Leaving);
    let four = [leaving.clone(), up("b", 2), up("c", 3), up("d", 4)];
    let three = [(1, "a"), (2, "b"), (3, "c")];
    assert!(waits(&four, &[(1, "a")], false), "it is the only voter");
    assert!(waits(&four, &[(2, "b"), (3, "c"), (4, "d")], true), "it still decides with the others");
    assert!(!waits(&four, &[(2, "b"), (3, "c"), (4, "d")], false), "it votes no more");
    assert!(waits(&four, &three, false), "the fourth is about to take its vote");
    assert!(!waits(&four[..3], &three, false), "two of three go on");
    let dead = |member: MemberState| with(MemberState { reachable: false, ..member }, Status::Lost);
    let one_dead = [leaving.clone(), dead(up("b", 2)), up("c", 3), up("d", 4)];
    assert!(waits(&one_dead, &three, false), "the fourth can take a seat");
    assert!(waits(&one_dead[..3], &three, false), "the third is to go on alone");
    let alone = next_voters(&one_dead[..3], &stopping(&["a"]), &voters(&three), StoreId(1));
    assert_eq!(alone, Some(voters(&[(3, "c")])));
    let forgetful = [leaving.clone(), up("b", 22), up("c", 3)];
    assert!(waits(&forgetful, &three, false), "the second lost its disk, and has no vote yet");
    let all_go = [leaving.clone(), with(up("b", 2), Status::Leaving), with(up("c", 3), Status::Leaving)];
    assert!(!waits(&all_go, &three, false), "nobody stays");
    assert_eq!(
        next_voters(&all_go, &stopping(&["a", "b", "c"]), &voters(&three), StoreId(1)),
        None,
        "nobody stays"
    );
    assert!(!waits(&[leaving], &[(1, "a")], false), "nobody else is there");
    let stays = [up("a", 1), up("b", 2), up("c", 3)];
    assert!(!waits(&stays, &[(1, "a")], false), "nobody knows that it stops: nothing will change");
}

#[test]
fn dead_members_do_not_raise_the_number_of_voters() {
    // Five members allow five voters, but only four of them can vote. The number stays at three, and all three are live.
    let present = voters(&[(1, "a"), (2, "gone"), (3, "c")]);
    let unreported = MemberState { store_id: None, ..up("f", 6) };
    let members = [up("a", 1), up("c", 3), up("d", 4), up("e", 5), unreported];
    assert_eq!(planned(&members, &present, StoreId(1)), Some(voters(&[(1, "a"), (3, "c"), (4, "d")])));
}

#[test]
fn new_voters_are_spread_over_zones() {
    let members = [
        in_zone(up("a", 1), "x"),
        in_zone(up("b", 2), "x"),
        in_zone(up("c", 3), "y"),
        in_zone(up("d", 4), "z"),
    ];
    let grown = planned(&members, &voters(&[(1, "a")]), StoreId(1)).unwrap();
    assert_eq!(grown, voters(&[(1, "a"), (3, "c"), (4, "d")]));
    let kept = voters(&[(1, "a"), (2, "b"), (3, "c")]);
    assert_eq!(
        planned(&members, &kept, StoreId(1)),
        None,
        "a seat that is well held is not moved for a zone"
    );
}

fn any_members() -> impl Strategy<Value = Vec<MemberState>> {
    let status = prop_oneof![
        4 => Just(Status::Up),
        1 => Just(Status::Leaving),
        1 => Just(Status::Away),
        1 => Just(Status::Lost)
    ];
    // Three store ids per node: the one that votes at first, and two later ones.
    let one = (status, proptest::option::of(0_u64..3), proptest::option::of(0_u8..3), any::<bool>());
    proptest::collection::vec(one, 1..9).prop_map(|all| {
        let build_member =
            |(index, (status, store_id, zone, reachable)): (u64, (Status, Option<u64>, Option<u8>, bool))| {
                let store_id = store_id.map(|store_id| StoreId(index * 3 + store_id + 1));
                let zone = zone.map(|zone| Zone(Arc::from(zone.to_string())));
                MemberState { name: name(&format!("n{index}")), status, zone, store_id, reachable }
            };
        (0..).zip(all).map(build_member).collect()
    })
}

proptest! {
    #[test]
    fn the_next_voters_are_odd_living_where_they_can_be_and_final(
        members in any_members(),
        present in proptest::sample::select(vec![1_u64, 3, 5]),
        departed in proptest::sample::subsequence(vec!["n0", "n1", "n2", "n3", "n4"], 0..5),
    ) {
        let departures = stopping(&departed);
        let present: Voters = (0..present).map(|i| (StoreId(i * 3 + 1), name(&format!("n{i}")))).collect();
        let leader = StoreId(1);
        let Some(next) = next_voters(&members, &departures, &present, leader) else { return Ok(()) };
        prop_assert_eq!(next.len() % 2, 1);
        prop_assert!(next.len() <= voter_count(members.len()).max(present.len()));
        let departs = |node: &NodeName| {
            let status = members.iter().find(|member| member.name == *node).map(|member| member.status);
            status == Some(Status::Away) || (status != Some(Status::Up) && departures.stops_or_leaves(node))
        };
        let gone = present.values().filter(|node| departs(node)).count();
        prop_assert!(next.len() >= odd(present.len() - gone), "fewer only for those who go");
        for (store_id, node) in next.iter().filter(|(store_id, _)| !present.contains_key(store_id)) {
            let member = members.iter().find(|member| member.name == *node).unwrap();
            prop_assert!(member.status == Status::Up && member.reachable && member.store_id == Some(*store_id));
        }
        // No live node is left out while a voter that cannot continue keeps its vote.
        let living = |store_id: &StoreId| {
            members.iter().any(|m| m.store_id == Some(*store_id) && m.status == Status::Up && (m.reachable || present.contains_key(store_id)))
                || members.iter().any(|m| m.store_id.is_none() && m.status == Status::Up && present.get(store_id) == Some(&m.name))
        };
        if !next.keys().all(living) {
            for member in &members {
                let out = member.store_id.filter(|store_id| living(store_id) && !next.contains_key(store_id));
                prop_assert_eq!(out, None);
            }
        }
        if living(&leader) {
            prop_assert!(next.contains_key(&leader));
        }
        prop_assert_eq!(next_voters(&members, &departures, &next, leader), None, "what was planned is what should be");
    }
}
