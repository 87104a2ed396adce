//! What stops without a set of nodes, the margin that follows from that, and when it counts as too small.

use std::collections::BTreeSet;
use std::sync::Arc;

use tumen_core::cluster::configuration::Configuration;
use tumen_core::cluster::health::margin::ConsequenceKind::{self, *};
use tumen_core::cluster::health::margin::{Exit, Facts, Margin, Needs, Watch};
use tumen_core::cluster::membership::departures::Departures;
use tumen_core::cluster::membership::labels::Labels;
use tumen_core::cluster::membership::member::{Announcement, Status};
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::placement::coordinator::Departure;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::cluster::replication::quorum_floor::Floor;
use tumen_core::ids::{Boot, GroupId, Kind, NodeName, PartitionId, StoreId};
use tumen_core::random::mix;
use tumen_core::time::MonotonicTime;

use crate::clusters::{assignment, group, name, snapshot};
use crate::storms;

/// A cluster at rest with three replicas, a member for each letter of `zones`, and these voters.
fn cluster(zones: &str, voters: &[usize]) -> Facts {
    let snapshot = snapshot(zones, 3);
    Facts {
        voters: voters.iter().map(|number| (StoreId(*number as u64), name(*number))).collect(),
        active_voters: voters.iter().copied().map(name).collect(),
        reached: snapshot.members.iter().map(|member| member.id().clone()).collect(),
        broken_links: BTreeSet::new(),
        lagging: snapshot.members.iter().map(|member| (member.id().clone(), BTreeSet::new())).collect(),
        departures: Departures::default(),
        floor: Floor::of(&Configuration::default()),
        each_side_serves: false,
        snapshot: Arc::new(snapshot),
    }
}

fn edit(facts: &mut Facts) -> &mut Snapshot {
    Arc::make_mut(&mut facts.snapshot)
}

/// Five voters, and one partition with replicas on these nodes.
fn one_partition(nodes: &[u32]) -> Facts {
    let mut facts = cluster("-----", &[0, 1, 2, 3, 4]);
    edit(&mut facts).groups[0].assignments = vec![assignment(nodes)];
    facts
}

fn without(facts: &Facts, nodes: &[usize]) -> Vec<ConsequenceKind> {
    let nodes: Vec<NodeName> = nodes.iter().copied().map(name).collect();
    Needs::of(facts).without(&nodes).consequences.iter().map(|it| it.code).collect()
}

fn margin_at(watch: &mut Watch, seconds: u64, facts: &Facts) -> Margin {
    let now = MonotonicTime::from_millis(1000 * seconds);
    watch.handle_facts(now, facts.clone());
    watch.margin(now).unwrap()
}

fn margin(facts: &Facts) -> Margin {
    margin_at(&mut Watch::default(), 0, facts)
}

#[test]
fn three_zones_survive_one_of_them() {
    let margin = margin(&cluster("aabbcc", &[0, 1, 2, 3, 4]));
    assert_eq!(margin.message, "survives any 1 node, or any 1 zone");
    assert_eq!(margin.shortfall, None);
}

#[test]
fn three_voters_in_one_zone_are_a_shortfall() {
    let facts = cluster("aaabbbccc", &[0, 1, 2, 3, 6]);
    assert_eq!(without(&facts, &[0, 1, 2]), [NoMajority]);
    assert_eq!(without(&facts, &[3, 4, 5]), []);
    assert_eq!(
        margin(&facts).shortfall.unwrap().message,
        "the cluster survives any 1 node, but with these nodes it should survive any 1 node, or any 1 zone: the \
         majority of 5 voters needs 3 of these nodes: n0000 (a), n0001 (a), n0002 (a), n0003 (b), n0006 (c)"
    );
}

#[test]
fn nodes_that_allow_nothing_better_are_no_shortfall() {
    for (zones, voters) in [
        ("-", &[0][..]),
        ("ab", &[0]),
        ("------", &[0, 1, 2, 3, 4]),
        ("aaabbb", &[0, 1, 2, 3, 4]),
        ("aaaabc", &[0, 1, 2, 3, 4]),
    ] {
        assert_eq!(margin(&cluster(zones, voters)).shortfall, None, "{zones}");
    }
}

#[test]
fn a_partition_stalls_with_its_primary_and_is_lost_without_it() {
    let facts = one_partition(&[0, 1, 2]);
    assert_eq!(without(&facts, &[0, 3]), []);
    assert_eq!(without(&facts, &[1, 2]), [PartitionsStalled]);
    assert_eq!(without(&facts, &[0, 1]), [PartitionsLost]);
}

#[test]
fn the_floor_decides_whether_one_of_two_replicas_continues() {
    let mut facts = one_partition(&[0, 1]);
    assert_eq!(without(&facts, &[0]), []);

    // The partition has had three replicas.
    edit(&mut facts).groups[0].assignments[0].high = 3;
    assert_eq!(without(&facts, &[0]), [PartitionsStalled]);
}

#[test]
fn a_replica_counts_only_with_its_data_and_on_a_node_that_stays() {
    let id = one_partition(&[0]).snapshot.members[1].id().clone();
    let mut all = [(); 5].map(|()| one_partition(&[0, 1, 2]));

    edit(&mut all[0]).groups[0].assignments[0].members.remove(1);
    all[1].lagging.insert(id.clone(), [PartitionId::user(0)].into());
    all[2].reached.remove(&id);
    edit(&mut all[3]).members[1].status = Status::Away;
    let stop = Departure::Stop { grace: std::time::Duration::ZERO };
    all[4].departures = [(name(1), (id.boot, stop))].into_iter().collect();

    for (case, facts) in all.iter().enumerate() {
        assert_eq!(without(facts, &[2]), [PartitionsStalled], "case {case}");
        assert_eq!(margin(facts).survives.nodes, 0, "case {case}");
    }
}

/// Commits the departures of these nodes, which are expected back. The snapshot doesn't show them yet.
fn stop(facts: &mut Facts, nodes: &[usize]) {
    let stop = Departure::Stop { grace: std::time::Duration::from_secs(60) };
    facts.departures = nodes.iter().map(|number| (name(*number), (Boot(1), stop))).collect();
}

#[test]
fn a_stopping_node_waits_for_a_replica_that_is_not_assigned_yet() {
    let mut facts = one_partition(&[0, 1]);
    edit(&mut facts).groups[0].assignments[0].high = 3;
    stop(&mut facts, &[1, 4]);
    let exit = Exit::of(&facts, &name(1));
    assert!(exit.awaits_quorum);
    assert_eq!(exit.stalled, ["partition-0"]);
    assert_eq!(Exit::of(&facts, &name(4)), Exit::default());

    // No member could take one.
    stop(&mut facts, &[1, 2, 3, 4]);
    let exit = Exit::of(&facts, &name(1));
    assert!(!exit.is_early());
    assert_eq!(exit.stalled, ["partition-0"]);
}

#[test]
fn a_single_restart_waits_for_no_copy() {
    let mut facts = one_partition(&[0, 1, 2]);
    stop(&mut facts, &[0]);
    assert_eq!(Exit::of(&facts, &name(0)), Exit::default());

    edit(&mut facts).groups[0].assignments = vec![assignment(&[0])];
    let exit = Exit::of(&facts, &name(0));
    assert!(!exit.is_early());
    assert_eq!(exit.lost, ["partition-0"]);
}

#[test]
fn only_the_copies_that_complete_a_write_quorum_are_urgent() {
    let mut facts = one_partition(&[0, 1, 2]);
    edit(&mut facts).groups[0].assignments[0].copies = vec![0, 3, 4];
    stop(&mut facts, &[1]);
    assert_eq!(facts.departures.urgent_copies(&facts.snapshot), BTreeSet::new());
    assert!(Exit::of(&facts, &name(1)).awaits_replacement);

    stop(&mut facts, &[1, 2]);
    assert_eq!(facts.departures.urgent_copies(&facts.snapshot), [(PartitionId::user(0), name(3))].into());

    // The second copy follows from the next primary.
    stop(&mut facts, &[0, 1, 2]);
    assert_eq!(facts.departures.urgent_copies(&facts.snapshot), [(PartitionId::user(0), name(3))].into());
}

#[test]
fn a_voter_that_lost_its_store_has_no_vote() {
    let mut facts = cluster("---", &[0, 1, 2]);
    facts.active_voters.remove(&name(1));
    assert_eq!(without(&facts, &[2]), [NoMajority]);
}

#[test]
fn an_arbiter_takes_over_unless_there_is_replicated_data() {
    let mut facts = cluster("--", &[0]);
    let directories = group(GroupId::Names, &facts.snapshot.members, 3);
    edit(&mut facts).groups.push(directories);
    edit(&mut facts).members.iter_mut().for_each(|member| Mark::Arbiter.add_to(&mut member.info));
    assert_eq!(without(&facts, &[0]), [NoMajority]);

    edit(&mut facts).groups[0].spec.replicated = false;
    assert_eq!(without(&facts, &[0]), [Takeover]);
    assert_eq!(without(&facts, &[0, 1]), [NoNode, Takeover]);
    assert_eq!(margin(&facts).message, "survives any 1 node");
}

#[test]
fn a_kind_or_a_label_on_one_node_limits_the_margin_and_is_no_shortfall() {
    let mut facts = cluster("---", &[0, 1, 2]);
    let children = vec![Kind::new("render").unwrap()];
    let labels = Labels::new(vec!["gpu".to_owned()]).unwrap();
    edit(&mut facts).members[1].info.services =
        Announcement { children, ..Default::default() }.into_services();
    edit(&mut facts).members[2].info.services = Announcement { labels, ..Default::default() }.into_services();

    assert_eq!(without(&facts, &[0]), []);
    assert_eq!(without(&facts, &[1]), [KindsWithoutNode]);
    assert_eq!(without(&facts, &[2]), [LabelsWithoutNode]);
    assert_eq!(
        margin(&facts).message,
        "survives no failure for certain: the kind render needs 1 of these nodes: n0001"
    );
    assert_eq!(margin(&facts).shortfall, None);
}

#[test]
fn missing_and_nearly_equal_zones_are_named() {
    let margin = margin(&cluster("aAbbc-", &[0, 1, 2, 3, 4]));
    assert_eq!(margin.survives.zones, 0);
    assert_eq!(
        margin.zone_mistakes,
        [
            "no zone is set on n0005, although other nodes have one",
            "the zones A and a differ only in case or punctuation"
        ]
    );
}

#[test]
fn a_lost_zone_is_a_shortfall_until_it_returns_or_for_a_day() {
    let whole = cluster("aaabbbccc", &[0, 1, 3, 4, 6]);
    let rest = cluster("aaabbb", &[0, 1, 2, 3, 4]);

    for (seconds, facts) in [(100, &whole), (24 * 3600 + 10, &rest)] {
        let mut watch = Watch::default();
        margin_at(&mut watch, 0, &whole);
        margin_at(&mut watch, 10, &rest);

        let shortfall = margin_at(&mut watch, 44, &rest).shortfall.unwrap();
        assert_eq!((shortfall.after_loss, shortfall.expected.zones, shortfall.age_ms), (true, 1, 34_000));
        assert_eq!(margin_at(&mut watch, seconds, facts).shortfall, None);
    }
}

#[test]
fn a_zone_that_left_on_purpose_is_no_shortfall() {
    let mut rest = cluster("aaabbb", &[0, 1, 2, 3, 4]);
    rest.departures =
        (6..9).map(|number| (name(number), (Boot(1), Departure::Drain { leave: true }))).collect();

    let mut watch = Watch::default();
    margin_at(&mut watch, 0, &cluster("aaabbbccc", &[0, 1, 3, 4, 6]));
    assert_eq!(margin_at(&mut watch, 10, &rest).shortfall, None);
}

/// The figures come from a shortcut for each need. This tries all sets of nodes and of zones instead.
#[test]
fn the_margin_is_the_size_of_the_largest_sets_that_may_all_stop() {
    for seed in storms::seeds(60) {
        let count = 3 + mix(seed, 0) as usize % 6;
        let zones: String =
            (0..count).map(|at| ['a', 'b', 'c', 'd', 'e'][mix(seed, 1 + at as u64) as usize % 5]).collect();
        let mut facts = cluster(&zones, if count < 5 { &[0, 1, 2] } else { &[0, 1, 2, 3, 4] });
        facts.snapshot = Arc::new(snapshot(&zones, 1 + mix(seed, 20) as u32 % 5));
        let needs = Needs::of(&facts);

        let mut smallest_nodes = 3;
        for set in 0_u32..1 << count {
            let nodes: Vec<NodeName> = (0..count).filter(|at| (set >> at) & 1 == 1).map(name).collect();
            if !needs.without(&nodes).ok {
                smallest_nodes = smallest_nodes.min(nodes.len());
            }
        }

        let mut smallest_zones = 3;
        for set in 0_u32..1 << 5 {
            let members = zones.bytes().enumerate().filter(|(_, zone)| (set >> (zone - b'a')) & 1 == 1);
            let nodes: Vec<NodeName> = members.map(|(at, _)| name(at)).collect();
            if !needs.without(&nodes).ok {
                smallest_zones = smallest_zones.min(set.count_ones() as usize);
            }
        }

        let survives = needs.tolerance();
        assert_eq!((survives.nodes, survives.zones), (smallest_nodes - 1, smallest_zones - 1), "seed {seed}");
    }
}

#[test]
fn a_cut_link_needs_a_node_that_reaches_both_ends() {
    let mut facts = one_partition(&[0, 1, 2, 3, 4]);
    facts.broken_links = [[name(0), name(1)], [name(1), name(2)]].into();
    assert_eq!(without(&facts, &[3]), []);
    assert_eq!(without(&facts, &[3, 4]), [LinksWithoutRelay]);
    assert_eq!(without(&facts, &[1, 3]), []);
    assert_eq!(margin(&facts).survives.nodes, 1);
}
