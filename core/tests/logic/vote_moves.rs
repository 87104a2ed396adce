//! Which votes the leader moves to other zones, and who leads after a leader that loses its vote.

use tumen_core::cluster::consensus::voters::{self, MemberState, Spreading, Voters};
use tumen_core::cluster::membership::departures::Departures;
use tumen_core::cluster::membership::member::Status;
use tumen_core::ids::{Boot, NodeBoot, StoreId, Term};
use tumen_core::random::mix;
use tumen_core::time::MonotonicTime;

use crate::clusters::{name, snapshot};
use crate::storms;

const LEADER: StoreId = StoreId(0);

fn at(seconds: u64) -> MonotonicTime {
    MonotonicTime::from_millis(1000 * seconds)
}

fn members(zones: &str) -> Vec<MemberState> {
    let members = snapshot(zones, 1).members;
    (0..)
        .zip(&members)
        .map(|(number, member)| MemberState::new(member, Some(StoreId(number)), true))
        .collect()
}

fn votes(numbers: &[usize]) -> Voters {
    numbers.iter().map(|number| (StoreId(*number as u64), name(*number))).collect()
}

fn boots(count: usize) -> Vec<NodeBoot> {
    (0..count).map(|number| NodeBoot::new(name(number), Boot(1))).collect()
}

/// A leader that has seen this many nodes since second 0.
fn watching(count: usize) -> Spreading {
    let mut spreading = Spreading::default();
    spreading.handle_steady(at(0), Term(1), boots(count));
    spreading
}

/// Returns the voters after each move.
fn moves(zones: &str, first: &Voters) -> Vec<Voters> {
    let members = members(zones);
    let spreading = watching(zones.len());
    let next = |present: &Voters| spreading.next_voters(at(10), &members, present, LEADER);
    std::iter::successors(next(first), next).take(10).collect()
}

/// The size of the largest sets of zones that all leave a majority.
fn spare_zones(zones: &str, voters: &Voters) -> u32 {
    let stops = |set: &u32| {
        let lost = voters.keys().filter(|it| (set >> (zones.as_bytes()[it.0 as usize] - b'a')) & 1 == 1);
        2 * lost.count() > voters.len()
    };
    (0..1 << 5).filter(stops).map(u32::count_ones).min().unwrap() - 1
}

#[test]
fn votes_move_one_at_a_time_until_no_zone_has_a_majority() {
    assert_eq!(moves("aaabbbccc", &votes(&[0, 1, 2, 3, 4])), [votes(&[0, 1, 3, 4, 6])]);
    assert_eq!(
        moves("aaaabbc", &votes(&[0, 1, 2, 3, 4])),
        [votes(&[0, 1, 2, 4, 6]), votes(&[0, 1, 4, 5, 6])]
    );
}

#[test]
fn a_node_without_a_zone_gives_its_vote_to_one_that_has_one() {
    assert_eq!(moves("a-bc", &votes(&[0, 1, 2])), [votes(&[0, 2, 3])]);
}

#[test]
fn no_vote_moves_without_a_wider_margin() {
    for zones in ["-------", "aaaaaaa", "aaaaabb", "aaaaabc"] {
        assert_eq!(moves(zones, &votes(&[0, 1, 2, 3, 4])), [], "{zones}");
    }
}

#[test]
fn a_restart_of_a_voter_or_of_its_successor_delays_the_move() {
    let members = members("aabc");
    let present = votes(&[0, 1, 2]);

    for restarted in 1..4 {
        let mut spreading = watching(4);
        let mut steady = boots(4);
        steady[restarted].boot = Boot(2);
        spreading.handle_steady(at(5), Term(1), steady);

        assert_eq!(spreading.next_voters(at(14), &members, &present, LEADER), None);
        assert_eq!(spreading.next_voters(at(15), &members, &present, LEADER), Some(votes(&[0, 2, 3])));
    }
}

#[test]
fn a_new_term_and_a_failure_delay_the_move() {
    let members = members("aabc");
    let present = votes(&[0, 1, 2]);
    let mut spreading = watching(4);

    spreading.handle_steady(at(100), Term(3), boots(4));
    assert_eq!(spreading.next_voters(at(109), &members, &present, LEADER), None);

    spreading.handle_failure(at(110));
    assert_eq!(spreading.next_voters(at(169), &members, &present, LEADER), None);
    assert!(spreading.next_voters(at(170), &members, &present, LEADER).is_some());
}

#[test]
fn the_moves_end_with_the_best_of_all_placements() {
    for seed in storms::seeds(100) {
        let count = 3 + mix(seed, 0) as usize % 8;
        let kinds = 1 + mix(seed, 20) % 5;
        let zones: String =
            (0..count).map(|at| char::from(b'a' + (mix(seed, 1 + at as u64) % kinds) as u8)).collect();
        let first = votes(&Vec::from_iter(0..voters::voter_count(count)));

        let sets = (0_u32..1 << count).filter(|set| set.count_ones() as usize == first.len());
        let all = sets.map(|set| votes(&Vec::from_iter((0..count).filter(|at| (set >> at) & 1 == 1))));
        let best = all.map(|voters| spare_zones(&zones, &voters)).max().unwrap();

        let moves = moves(&zones, &first);
        let last = moves.last().unwrap_or(&first);
        assert_eq!(spare_zones(&zones, last), best, "{zones}");
        assert_eq!(moves.is_empty(), spare_zones(&zones, &first) == best, "{zones}");
        assert!(moves.len() <= 4, "{zones}");
        assert_eq!(voters::next_voters(&members(&zones), &Departures::default(), last, LEADER), None);
    }
}

#[test]
fn a_leader_that_loses_its_vote_is_followed_by_a_voter_that_stays() {
    let mut members = members("------");
    members[0].status = Status::Leaving;
    members[1].reachable = false;
    let present = votes(&[0, 1, 2, 3, 4]);
    let successors =
        |next| voters::successors_of_leader(&members, &Departures::default(), &present, &next, LEADER);

    assert_eq!(successors(votes(&[1, 2, 3, 4, 5])), votes(&[2, 3, 4]));
    assert_eq!(successors(votes(&[0, 2, 3, 4, 5])), Voters::new());
}
