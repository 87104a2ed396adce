use super::*;
use crate::cluster::consensus::lease;
use crate::cluster::membership::member::Status;
use crate::cluster::membership::sides::SplitPolicy;
use crate::ids::{NAME_LEN_MAX, StoreId};
use crate::partitions::replica_set::ReplicaId;
use crate::partitions::test_snapshots::{boot, test_snapshot};

const NEW: &str = "+kind-names";

fn kind(name: &str) -> Kind {
    Kind::new(name).unwrap()
}

fn kind_ids(names: &[&str]) -> KindIdTable {
    KindIdTable::new(names.iter().copied().map(kind))
}

/// A cluster with data, whose members `a`, `b` and so on announce these services.
fn cluster(services: &[&[&str]]) -> Snapshot {
    let members: Vec<_> =
        ["a", "b", "c"][..services.len()].iter().map(|name| (boot(name, 1), Status::Up)).collect();
    let mut snapshot = test_snapshot(1, &members, &[(GroupId::Users, vec![(vec![0], 1)])]);
    for (member, services) in snapshot.members.iter_mut().zip(services) {
        member.info.services = services.iter().map(ToString::to_string).collect();
    }
    snapshot.groups[0].spec.replicated = true;
    snapshot.groups[0].assignments[0].members =
        vec![ReplicaId { node: members[0].0.node.clone(), life: StoreId(1) }];
    snapshot
}

fn greeting(snapshot: &Snapshot, member: usize, replicated: &[&str]) -> Greeting {
    Greeting {
        protocol: 1,
        cluster: snapshot.name.clone(),
        member_of: None,
        info: snapshot.members[member].info.clone(),
        groups: Vec::new(),
        modes: replicated.iter().map(|name| (kind(name), None)).collect(),
        lease: lease::Config::default(),
        consistency: SplitPolicy::Majority,
        admission: None,
    }
}

fn program(replicated: &[&str], others: &[&str]) -> KnownKinds {
    let replicated = replicated.iter().map(|name| (kind(name), true));
    KnownKinds::new(replicated.chain(others.iter().map(|name| (kind(name), false))))
}

#[test]
fn workers_are_numbered_by_name_then_the_entities_and_later_kinds_have_no_number() {
    let kind_ids = kind_ids(&["visits", WORKER_KIND, "credits"]);
    let ids = ["credits", "visits", WORKER_KIND, "bonus"].map(|name| kind_ids.id_of(&kind(name)));
    let index = |index| KindId::Index(KindIndex(index));
    assert_eq!(ids, [index(0), index(1), index(2), KindId::Name(kind("bonus"))]);
    assert_eq!((kind_ids.kind_of(&ids[1]), kind_ids.kind_of(&index(3))), (Some(&kind("visits")), None));
}

#[test]
fn snapshots_and_greetings_carry_any_kind_ids() {
    let long = "x".repeat(NAME_LEN_MAX);
    for names in [&[][..], &["1:a", "2", "kv", &long]] {
        let mut snapshot = cluster(&[&[NEW], &[NEW]]);
        let expected = kind_ids(names);
        kind_ids(&["former"]).record_in([&mut snapshot.members[1].info]);
        expected.record_in(snapshot.members.iter_mut().map(|member| &mut member.info));
        assert_eq!(KindIdTable::recorded_in(&snapshot).as_ref(), Some(&expected));
        assert_eq!(snapshot.members[1].info.services, [NEW]);
        assert_eq!(snapshot.members[0].info.hosted().count(), 0);
        let greeting =
            greeting(&snapshot, 0, &["own", "tumen:store:1:2:3"]).with_kind_ids(ClusterId(7), &expected);
        assert_eq!(greeting.kind_ids(), Some(Adopted { cluster: ClusterId(7), kind_ids: expected }));
        assert_eq!(greeting.replicated_kinds(), kind_ids(&["own"]));
    }
}

#[test]
fn without_a_running_older_node_the_kind_ids_follows_from_its_services() {
    let snapshot = cluster(&[&["+recovery", "child:mail", "cache", "credits", WORKER_KIND]]);
    let grown = program(&["bonus", "credits"], &["cache"]);
    assert_eq!(grown.kind_ids_of(&snapshot), Ok(kind_ids(&["credits"])));
    let reason = program(&["credits"], &[]).kind_ids_of(&snapshot).unwrap_err().to_string();
    assert!(reason.contains("deploy a program that still has `cache`"), "{reason}");
    let mut without_data = snapshot;
    without_data.groups[0].assignments[0].members.clear();
    assert_eq!(program(&[], &[]).kind_ids_of(&without_data), Ok(kind_ids(&[])));
}

#[test]
fn a_witness_infers_the_kind_ids_by_the_program_of_a_peer() {
    let previous = cluster(&[&["cache", "credits"]]);
    let mut witness = program(&["kv"], &[]);
    assert!(matches!(witness.kind_ids_of(&previous), Err(UnknownKindIds::Removed { .. })));
    let upgraded = cluster(&[&[], &["bonus", "cache", "credits", NEW]]);
    witness.handle_peer_up(&greeting(&upgraded, 1, &["bonus", "credits"]));
    assert_eq!(witness.kind_ids_of(&previous), Ok(kind_ids(&["credits"])));
}

#[test]
fn a_running_older_node_tells_which_of_its_workers_are_replicated() {
    let snapshot = cluster(&[&["bonus", "credits", "gone"], &["bonus", "credits", NEW]]);
    let mut known = program(&["bonus", "credits"], &[]);
    known.handle_peer_up(&greeting(&snapshot, 0, &["credits", "gone"]));
    assert_eq!(known.handle_snapshot(&snapshot, &boot("b", 2)), Ok(()));
    assert_eq!(known.adopted(), None, "a snapshot without this boot may be outdated");
    assert_eq!(known.handle_snapshot(&snapshot, &boot("b", 1)), Ok(()));
    known.handle_peer_down(&boot("a", 1));
    assert_eq!(known.kind_ids_of(&snapshot), Ok(kind_ids(&["credits", "gone"])));
}

#[test]
fn older_nodes_that_differ_are_an_error_unless_one_is_gone_or_a_witness() {
    let mut snapshot = cluster(&[&["credits"], &["bonus", "credits"]]);
    let known = program(&["bonus", "credits"], &[]);
    let reason = known.kind_ids_of(&snapshot).unwrap_err().to_string();
    assert!(reason.contains("[credits] on a and [bonus, credits] on b"), "{reason}");
    snapshot.members[1].status = Status::Away;
    assert_eq!(known.kind_ids_of(&snapshot), Ok(kind_ids(&["credits"])));
    (snapshot.members[1].status, snapshot.members[1].info.weight) = (Status::Up, 0);
    assert_eq!(known.kind_ids_of(&snapshot), Ok(kind_ids(&["credits"])));
}

#[test]
fn under_an_older_witness_as_leader_peers_or_the_disk_tell_the_kind_ids() {
    let mut snapshot = cluster(&[&["kv"], &["bonus", "credits", NEW], &["bonus", "credits", NEW]]);
    snapshot.members[0].info.weight = 0;
    let mut known = program(&["bonus", "credits"], &[]);
    let credits = kind_ids(&["credits"]);
    let mut with_disk = known.clone();
    with_disk.handle_stored(Arc::new(cluster(&[&["credits"]])));
    assert_eq!(with_disk.kind_ids_of(&snapshot).as_ref(), Ok(&credits));
    let peer = greeting(&snapshot, 1, &["bonus", "credits"]);
    known.handle_peer_up(&peer.clone().with_kind_ids(ClusterId(99), &credits));
    assert_eq!(known.kind_ids_of(&snapshot), Err(UnknownKindIds::NoWriter));
    known.handle_peer_up(&peer.with_kind_ids(snapshot.cluster, &credits));
    assert_eq!(known.kind_ids_of(&snapshot), Ok(credits));
}

#[test]
fn a_node_never_changes_its_kind_ids_within_a_cluster() {
    let recorded = |names: &[&str]| {
        let mut snapshot = cluster(&[&[NEW]]);
        kind_ids(names).record_in([&mut snapshot.members[0].info]);
        snapshot
    };
    let mut known = program(&[], &[]);
    let me = boot("a", 1);
    known.handle_stored(Arc::new(recorded(&["credits"])));
    let mut other = recorded(&["bonus"]);
    assert!(matches!(known.handle_snapshot(&other, &me), Err(UnknownKindIds::Contradicted { .. })));
    other.cluster = ClusterId(2);
    assert_eq!(known.handle_snapshot(&other, &me), Ok(()));
    assert_eq!(known.adopted(), Some(&Adopted { cluster: ClusterId(2), kind_ids: kind_ids(&["bonus"]) }));
}
