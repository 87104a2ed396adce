use super::*;
use crate::cluster::deploys::release::Release;
use crate::cluster::placement::coordinator::UpgradePolicy;
use crate::partitions::test_snapshots::{boot, test_snapshot};

/// A snapshot whose members have these entries.
fn cluster(services: &[&[&str]]) -> Snapshot {
    let members: Vec<_> =
        ["a", "b"][..services.len()].iter().map(|name| (boot(name, 1), Status::Up)).collect();
    let mut snapshot = test_snapshot(1, &members, &[(GroupId::Users, vec![(vec![0], 1)])]);
    for (member, services) in snapshot.members.iter_mut().zip(services) {
        member.info.services = services.iter().map(ToString::to_string).collect();
    }
    snapshot
}

fn node(services: &[&str]) -> NodeInfo {
    cluster(&[services]).members.remove(0).info
}

fn announcing(announcement: Announcement) -> NodeInfo {
    NodeInfo { services: announcement.into_services(), ..node(&[]) }
}

fn kind(name: &str) -> Kind {
    Kind::new(name).unwrap()
}

#[test]
fn an_announcement_keeps_its_spelling() {
    let labels = Labels::new(vec!["ssd".into(), "gpu".into()]).unwrap();
    let mut info = announcing(Announcement {
        workers: vec![kind("kv"), kind("cache")],
        children: vec![kind("mail")],
        unbalanced: vec![kind("mail")],
        entities: vec!["user", "cart"],
        marks: vec![Mark::Bootstraps],
        labels: labels.clone(),
        own_lease: Some(Duration::from_secs(2)),
        loopback: Some(Loopback(0xab)),
        facts: Some(NodeFacts {
            release: Release::V0_2_0,
            upgrade: UpgradePolicy::Auto,
            chosen_mode: None,
            names: None,
        }),
    });
    Mark::LeaseRecorded.add_to(&mut info);
    let features = Announcement::default().into_services();
    info.services.retain(|entry| !features.contains(entry));
    assert_eq!(
        info.services.join(" "),
        "+entities=cart/user +founds +labels=gpu,ssd +lease-recorded +loopback=00000000000000ab \
         +node=0102d00700 +own-lease=2000000000 +unbalanced=mail cache child:mail kv"
    );

    assert!(info.hosted().eq(["cache", "child:mail", "kv"]));
    assert!(workers_of(&info).eq(["cache", "kv"]));
    assert!(child_kinds_of(&info).eq(["mail"]));
    assert!(info.listed_entities().unwrap().eq(["cart", "user"]));
    assert!(info.shows(Mark::Bootstraps) && !info.shows(Mark::Caller));
    assert_eq!(info.labels(), labels);
    assert_eq!(info.own_lease(), Some(Duration::from_secs(2)));
    assert_eq!(info.listens_on(), Some(Loopback(0xab)));
}

#[test]
fn features_and_marks_keep_their_spelling() {
    let features = "+named-fields +recovery +cluster-settings +node-orders +call-chains +control-bypass +state-frames \
        +catch-up +kind-names +key-notes +restore-pause +movable-ids +tables +relays +table-files +repairs \
        +supervision +trees +lease-setting +singletons +effect-control +batches +grace +index-samples \
        +cast-runs +shards +kept-state +copy-parts +mover +optional-moves +call-ids +detached-attempts +topic-traces \
        +shard-mappings +streams +tagged-fields +request-times +refused-ends +top +presence +pins +waits +projections \
        +cuts +safe-restores +jobs +letter-identities";
    let mut features: Vec<_> = features.split(' ').collect();
    features.sort_unstable();
    assert_eq!(Announcement::default().into_services(), features);
    assert!(features.iter().all(|feature| Kind::new(feature).is_err()), "no worker can be called so");

    let marks = [
        Mark::InMemory,
        Mark::Bootstraps,
        Mark::Replicates,
        Mark::StrongKind,
        Mark::Arbiter,
        Mark::KeepsCopy,
        Mark::LimitsStarts,
        Mark::Caller,
        Mark::LeaseRecorded,
        Mark::LeaseUnrecorded,
        Mark::StartsCanFail,
    ];
    let expected = "+in-memory +founds +replicates +strong-kind +arbiter +keeps-copy +limits-starts +caller \
        +lease-recorded +lease-unrecorded +starts-can-fail";
    assert_eq!(marks.map(Mark::service).join(" "), expected);
}

#[test]
fn entities_are_listed_only_if_they_fit() {
    let with_workers = |count| {
        let workers = vec![kind("k"); count];
        announcing(Announcement { workers, entities: vec!["abc"], ..Announcement::default() })
    };
    // Each worker takes three bytes.
    let most = (3072 - with_workers(0).services_len()) / 3;
    assert!(with_workers(most).listed_entities().is_some());
    assert!(with_workers(most + 1).listed_entities().is_none());
}

#[test]
fn records_keep_their_spelling_and_unknown_entries() {
    let mut snapshot = cluster(&[
        &["+future=1", "kv"],
        &["+format=3", "+kinds=", "+lease=?", "+losses=?", "+silently", "kv"],
    ]);
    let mut lease = Setting::new(Origin::Automatic, Duration::from_nanos(5))
        .begin(Origin::Automatic, Duration::from_nanos(7));
    let kind_ids = KindIdTable::new([kind("kv"), kind("bonus")]);
    let mut losses = AcceptedLosses::default();
    losses.add(PartitionId { group: GroupId::Users, index: 3 }, LogPosition::new(Epoch(4), 17), Epoch(6));
    losses.add(PartitionId { group: GroupId::Names, index: 2 }, LogPosition::new(Epoch(1), 9), Epoch(5));

    lease.record_in(&mut snapshot.members);
    record_newest_format(&mut snapshot.members);
    kind_ids.record_in(snapshot.members.iter_mut().map(|member| &mut member.info));
    losses.record_in(&mut snapshot.members);
    snapshot.members[1].set_presence(Presence::Silent);
    assert_eq!(
        snapshot.members[0].info.services.join(" "),
        "+format=3 +future=1 +kinds=5:bonus2:kv +lease=automatic:5:7:7: +losses=0:3:4:17:6,1:2:1:9:5 kv"
    );
    assert_eq!(snapshot.members[1].info.services.join(" "), "+lease=automatic:5:7:7: +silent +silently kv");

    assert_eq!(Setting::recorded_in(&snapshot), Some(lease));
    assert!(snapshot.records_newest_format());
    assert_eq!(KindIdTable::recorded_in(&snapshot), Some(kind_ids));
    assert_eq!(AcceptedLosses::recorded_in(&snapshot), losses);
    assert!(snapshot.members.iter().map(Member::presence).eq([Presence::Present, Presence::Silent]));

    lease.origin = Origin::Set;
    lease.started_with = Some(Duration::from_nanos(9));
    lease.record_in(&mut snapshot.members);
    AcceptedLosses::default().record_in(&mut snapshot.members);
    snapshot.members[1].set_presence(Presence::Present);
    assert_eq!(
        snapshot.members[0].info.services.join(" "),
        "+format=3 +future=1 +kinds=5:bonus2:kv +lease=set:5:7:7:9 kv"
    );
    assert_eq!(snapshot.members[1].info.services.join(" "), "+lease=set:5:7:7:9 +silently kv");
}

#[test]
fn malformed_entries_count_as_absent_and_further_fields_are_ignored() {
    let snapshot = cluster(&[
        &["+format=?", "+kinds=9:kv", "+lease=set:5", "+loopback=?", "+losses=?,0:3:4:17:6", "+own-lease=?"],
        &["+format=3"],
    ]);
    assert!(!snapshot.records_newest_format());
    assert_eq!(KindIdTable::recorded_in(&snapshot), None);
    assert_eq!(Setting::recorded_in(&snapshot), None);
    assert_eq!(AcceptedLosses::recorded_in(&snapshot).partitions().count(), 1);
    assert_eq!(snapshot.members[0].info.listens_on(), None);
    assert_eq!(snapshot.members[0].info.own_lease(), None);

    let later = cluster(&[&[], &["+lease=inherited:5:5:5::future"]]);
    assert_eq!(Setting::recorded_in(&later), Some(Setting::new(Origin::Inherited, Duration::from_nanos(5))));
}
