use std::time::Duration;

use super::*;
use crate::cluster::deploys::release::Release;
use crate::cluster::deploys::version::ClusterVersion;
use crate::cluster::membership::member::{Announcement, Status};
use crate::cluster::membership::node_facts::NodeFacts;
use crate::cluster::membership::start_marks::Mark;
use crate::cluster::placement::coordinator::UpgradePolicy;
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::{Boot, GroupId, NodeBoot};
use crate::partitioner::Partitioner;
use crate::partitions::test_snapshots::{boot, test_snapshot};

fn greeting(node: &str, boot: u64) -> Greeting {
    let spec = GroupSpec {
        partitions: 16,
        replication: 3,
        strategy: "balanced".into(),
        mode: Mode::Async,
        partitioner: Partitioner::Hash,
        replicated: true,
    };
    let info = NodeInfo {
        id: NodeBoot::new(NodeName::new(node).unwrap(), Boot(boot)),
        address: "127.0.0.1:1".into(),
        http: None,
        zone: None,
        weight: 100,
        services: services(Some(Release::CURRENT)),
        protocol: 1,
    };
    Greeting {
        protocol: 1,
        cluster: ClusterName::new("prod").unwrap(),
        member_of: None,
        info,
        groups: vec![(GroupId::Users, spec)],
        modes: vec![(Kind::new("cart").unwrap(), Some(Mode::Sync)), (Kind::new("stock").unwrap(), None)],
        lease: lease::Config::default(),
        consistency: SplitPolicy::Majority,
        admission: None,
    }
}

/// Returns the services of a node of this release. A node of 0.1.14 names none.
fn services(release: Option<Release>) -> Vec<String> {
    let facts = release.map(|release| NodeFacts {
        release,
        upgrade: UpgradePolicy::Auto,
        chosen_mode: None,
        names: None,
    });
    Announcement { workers: vec![Kind::new("cart").unwrap()], facts, ..Announcement::default() }
        .into_services()
}

#[test]
fn nodes_with_equal_settings_accept_each_other() {
    let a = greeting("a", 1);
    let b = greeting("b", 1);
    assert_eq!((a.check_peer(&b), b.check_peer(&a)), (Ok(()), Ok(())));
}

#[test]
fn a_setting_that_only_one_node_has_is_no_difference() {
    let a = greeting("a", 1);
    let mut b = Greeting { groups: vec![], modes: vec![], ..greeting("b", 1) };
    assert_eq!((a.check_peer(&b), b.check_peer(&a)), (Ok(()), Ok(())));
    // A node's weight, services and election timeout are its own, and need not match.
    b.info.weight = 0;
    b.info.services = vec!["mail".into()];
    b.modes = vec![(Kind::new("mail").unwrap(), Some(Mode::Strong))];
    b.lease.election_timeout_max *= 2;
    assert_eq!((a.check_peer(&b), b.check_peer(&a)), (Ok(()), Ok(())));
}

#[test]
fn every_setting_in_which_two_nodes_differ_is_named_with_both_values() {
    let a = greeting("a", 1);
    let mut b = greeting("b", 1);
    let spec = &mut b.groups[0].1;
    spec.partitions = 32;
    spec.replication = 2;
    spec.strategy = "rendezvous".into();
    spec.mode = Mode::Strong;
    spec.partitioner = Partitioner::Range { low: 0, high: 9999 };
    b.modes = vec![(Kind::new("cart").unwrap(), None), (Kind::new("stock").unwrap(), Some(Mode::Strong))];
    b.consistency = SplitPolicy::Available;
    b.lease.length = Duration::from_secs(3);
    Mark::LeaseUnrecorded.add_to(&mut b.info);
    b.lease.drift_ppm = 50_000;
    let expected = [
        ("consistency", "majority", "available"),
        ("lease length", "1.5s", "3s"),
        ("lease drift", "100000", "50000"),
        ("partitions", "16", "32"),
        ("replication", "3", "2"),
        ("strategy", "balanced", "rendezvous"),
        ("mode", "async", "strong"),
        ("partitioner", "hash", "range:0..9999"),
        ("mode of cart", "sync", "the cluster's"),
        ("mode of stock", "the cluster's", "strong"),
    ];
    let named = |judged: Result<(), PeerRejection>| match judged {
        Err(PeerRejection::SettingsDiffer(all)) => {
            all.into_iter().map(|one| (one.setting, one.ours, one.theirs)).collect()
        }
        other => panic!("{other:?}"),
    };
    let found: Vec<(String, String, String)> = named(a.check_peer(&b));
    let found: Vec<_> =
        found.iter().map(|(setting, ours, theirs)| (&**setting, &**ours, &**theirs)).collect();
    assert_eq!(found, expected);
    // The other node reports the same differences, from its own point of view.
    let theirs: Vec<(String, String, String)> = named(b.check_peer(&a));
    let theirs: Vec<_> =
        theirs.iter().map(|(setting, ours, theirs)| (&**setting, &**theirs, &**ours)).collect();
    assert_eq!(theirs, expected);

    let mut one = greeting("b", 1);
    one.groups[0].1.partitions = 32;
    one.lease.drift_ppm = 0;
    let rejection = a.check_peer(&one).unwrap_err();
    let text =
        "configured differently: lease drift is 100000 here and 0 there; partitions is 16 here and 32 there";
    assert_eq!(rejection.to_string(), text);
}

#[test]
fn another_mode_is_named_once_though_names_have_it_too() {
    let with = |node, boot, mode| {
        let mut greeting = greeting(node, boot);
        greeting.groups[0].1.mode = mode;
        greeting.groups.push((GroupId::Names, crate::names::group_spec(mode)));
        greeting
    };
    for (ours, theirs, text) in [
        (Mode::Sync, Mode::Strong, "configured differently: mode is sync here and strong there"),
        (Mode::Async, Mode::Strong, "configured differently: mode is async here and strong there"),
    ] {
        let rejection = with("a", 1, ours).check_peer(&with("b", 1, theirs)).unwrap_err();
        assert_eq!(rejection.to_string(), text);
    }
}

#[test]
fn in_a_cluster_only_fixed_settings_must_be_equal() {
    let mut member = greeting("a", 1);
    let mut other = greeting("b", 1);
    member.member_of = summary(3, 3, true);
    let spec = &mut other.groups[0].1;
    (spec.mode, spec.replication, spec.strategy) = (Mode::Strong, 5, "rotation".into());
    assert_eq!((member.check_peer(&other), other.check_peer(&member)), (Ok(()), Ok(())));
    other.groups[0].1.partitions = 32;
    for rejection in [member.check_peer(&other).unwrap_err(), other.check_peer(&member).unwrap_err()] {
        assert!(matches!(&rejection, PeerRejection::SettingsDiffer(all) if all.len() == 1), "{rejection}");
    }
}

#[test]
fn a_stranger_and_a_namesake_are_rejected_each_for_its_reason() {
    let us = greeting("a", 1);
    let newer = Greeting { protocol: 2, ..greeting("b", 1) };
    assert_eq!(us.check_peer(&newer), Err(PeerRejection::Protocol { ours: 1, theirs: 2 }));
    assert_eq!(newer.check_peer(&us), Err(PeerRejection::Protocol { ours: 2, theirs: 1 }));

    let test = ClusterName::new("test").unwrap();
    let other = Greeting { cluster: test.clone(), ..greeting("b", 1) };
    let rejection = PeerRejection::Cluster { ours: us.cluster.clone(), theirs: test };
    assert_eq!(us.check_peer(&other), Err(rejection));

    assert_eq!(us.check_peer(&us), Err(PeerRejection::Itself));
    for boot in [0, 2] {
        let taken = PeerRejection::NameTaken(NodeName::new("a").unwrap());
        assert_eq!(us.check_peer(&greeting("a", boot)), Err(taken));
    }
}

#[test]
fn of_several_reasons_the_one_that_explains_the_others_is_reported() {
    let us = greeting("a", 1);
    let mut other = greeting("a", 2);
    other.groups[0].1.partitions = 32;
    assert!(matches!(us.check_peer(&other), Err(PeerRejection::NameTaken(_))));
    other.info.id = us.info.id.clone();
    assert_eq!(us.check_peer(&other), Err(PeerRejection::Itself));
    other.cluster = ClusterName::new("test").unwrap();
    assert!(matches!(us.check_peer(&other), Err(PeerRejection::Cluster { .. })));
    other.protocol = 2;
    assert!(matches!(us.check_peer(&other), Err(PeerRejection::Protocol { .. })));
}

fn summary(id: u64, members: u32, acknowledged: bool) -> Option<ClusterSummary> {
    let bootstrapped_at = UnixMillis(id);
    let generation = Generation::ZERO;
    let version = Version(1);
    Some(ClusterSummary {
        id: ClusterId(id),
        bootstrapped_at,
        generation,
        version,
        members,
        stranded: false,
        has_client_data: acknowledged,
    })
}

#[test]
fn two_clusters_that_neither_can_drop_reject_each_other() {
    let cases = [
        (summary(1, 1, false), summary(2, 1, false), MeetingOutcome::TheyYield),
        (summary(1, 1, false), summary(2, 1, true), MeetingOutcome::Yield),
        (summary(1, 1, false), summary(2, 3, false), MeetingOutcome::Yield),
        (summary(1, 1, true), summary(2, 1, true), MeetingOutcome::Conflict),
        (summary(1, 2, false), summary(2, 2, false), MeetingOutcome::Conflict),
        (summary(1, 2, true), summary(1, 2, false), MeetingOutcome::Compatible),
    ];
    for (ours, theirs, meeting) in cases {
        let opposite = match meeting {
            MeetingOutcome::Yield => MeetingOutcome::TheyYield,
            MeetingOutcome::TheyYield => MeetingOutcome::Yield,
            same => same,
        };
        let a = ours.as_ref().unwrap();
        let b = theirs.as_ref().unwrap();
        assert_eq!((a.meet(b), b.meet(a)), (meeting, opposite));
        let name = ClusterName::new("prod").unwrap();
        let rejected = |ours, theirs| match meeting {
            MeetingOutcome::Conflict => Err(PeerRejection::TwoClusters { name: name.clone(), ours, theirs }),
            _ => Ok(()),
        };
        let ids = (a.id, b.id);
        let one = Greeting { member_of: ours.clone(), ..greeting("a", 1) };
        let other = Greeting { member_of: theirs.clone(), ..greeting("b", 1) };
        assert_eq!(one.check_peer(&other), rejected(ids.0, ids.1));
        assert_eq!(other.check_peer(&one), rejected(ids.1, ids.0));
        // Either cluster accepts a node that belongs to none yet.
        assert_eq!(one.check_peer(&greeting("c", 1)), Ok(()));
    }
}

fn node_of(release: Option<Release>) -> Greeting {
    let mut peer = greeting("b", 1);
    peer.info.services = services(release);
    peer
}

fn snapshot_at(version: ClusterVersion) -> Snapshot {
    let members = [(boot("a", 1), Status::Up), (boot("b", 1), Status::Up)];
    let mut snapshot = test_snapshot(5, &members, &[(GroupId::Users, vec![(vec![0], 1)])]);
    version.record_in(&mut snapshot.members);
    snapshot
}

fn member_under(snapshot: &Snapshot) -> Greeting {
    let mut admission = Admission::default();
    admission.handle_snapshot(snapshot);
    Greeting { admission: Some(admission), ..greeting("a", 1) }
}

fn previous_release_in(snapshot: &Snapshot, version: Version) -> Greeting {
    let summary = ClusterSummary {
        id: snapshot.cluster,
        bootstrapped_at: UnixMillis(0),
        generation: Generation::ZERO,
        version,
        members: 2,
        stranded: false,
        has_client_data: true,
    };
    Greeting { member_of: Some(summary), ..node_of(Some(Release::V0_2_0)) }
}

#[test]
fn a_node_before_0_2_0_learns_how_to_upgrade() {
    let ours = Greeting { admission: Some(Admission::default()), ..greeting("a", 1) };
    let reason = ours.check_peer(&node_of(None)).unwrap_err().to_string();
    assert!(reason.contains("run tumen 0.2.0 on all nodes"), "{reason}");
}

#[test]
fn a_cluster_that_raises_its_version_tells_an_older_node_how_to_join() {
    let peer = node_of(Some(Release::V0_2_0));
    assert_eq!(member_under(&snapshot_at(ClusterVersion::PREVIOUS)).check_peer(&peer), Ok(()));

    let member = member_under(&snapshot_at(ClusterVersion::PREVIOUS.raising()));
    let reason = member.check_peer(&peer).unwrap_err().to_string();
    assert!(reason.contains("start b with tumen 0.3.0 or later"), "{reason}");
    assert_eq!(member.check_peer(&greeting("b", 1)), Ok(()));
}

#[test]
fn a_node_with_unraised_data_accepts_an_older_node_only_with_a_newer_snapshot() {
    let snapshot = snapshot_at(ClusterVersion::UNRAISED);
    let member = member_under(&snapshot);
    assert_eq!(member.check_peer(&greeting("b", 1)), Ok(()));
    assert_eq!(member.check_peer(&previous_release_in(&snapshot, snapshot.version.next())), Ok(()));

    let reason =
        member.check_peer(&previous_release_in(&snapshot, snapshot.version)).unwrap_err().to_string();
    assert!(reason.contains("`tumen cluster upgrade`"), "{reason}");
}

#[test]
fn only_a_recent_snapshot_shows_that_a_cluster_is_unraised() {
    let unraised = snapshot_at(ClusterVersion::UNRAISED);
    let peer = previous_release_in(&unraised, unraised.version);
    assert!(unraised.runs_unraised_on(&peer));
    assert!(!snapshot_at(ClusterVersion::PREVIOUS).runs_unraised_on(&peer));
    assert!(!unraised.runs_unraised_on(&previous_release_in(&unraised, unraised.version.next())));
}
