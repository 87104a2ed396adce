//! Shared helpers of the lease tests, and tests of settings and encodings.

mod grantor;
mod holder;
mod setting;

use std::time::Duration;

use super::*;
use crate::cluster::membership::member::{Member, NodeInfo, Status};
use crate::cluster::placement::snapshot::{Assignment, GroupPlan, GroupSpec, Mode};
use crate::ids::{Boot, ClusterId, ClusterName, GroupId};
use crate::partitioner::Partitioner;
use crate::time::{MonotonicTime, UnixMillis};

const PARTITION: PartitionId = PartitionId::user(0);

fn at(millis: u64) -> MonotonicTime {
    MonotonicTime::from_millis(10_000 + millis)
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn name(name: &str) -> NodeName {
    NodeName::new(name).unwrap()
}

fn boot(node: &str, boot: u64) -> NodeBoot {
    NodeBoot::new(name(node), Boot(boot))
}

fn snapshot_id(version: u64) -> SnapshotId {
    SnapshotId { generation: Generation::ZERO, version: Version(version) }
}

fn release(epoch: u64) -> Release {
    Release { partition: PARTITION, epoch: Epoch(epoch) }
}

/// A snapshot of one partition with the named primary. Its members are `a` and `b` with these boots.
fn snapshot(version: u64, members: [u64; 2], primary: &str, epoch: u64) -> Snapshot {
    let member = |node: &str, of: u64| Member {
        info: NodeInfo {
            id: boot(node, of),
            address: String::new(),
            http: None,
            zone: None,
            weight: 1,
            services: vec![],
            protocol: 1,
        },
        status: Status::Up,
    };
    let members = vec![member("a", members[0]), member("b", members[1])];
    let copies = members.iter().position(|m| m.name().as_str() == primary).map(|at| at as u32).into_iter();
    Snapshot {
        cluster: ClusterId(1),
        name: ClusterName::new("c").unwrap(),
        generation: Generation::ZERO,
        version: Version(version),
        term: Term(1),
        leader: name("a"),
        groups: vec![GroupPlan {
            id: GroupId::Users,
            spec: GroupSpec {
                partitions: 1,
                replication: 1,
                strategy: String::new(),
                mode: Mode::Async,
                partitioner: Partitioner::Hash,
                replicated: false,
            },
            assignments: vec![Assignment {
                epoch: Epoch(epoch),
                copies: copies.collect(),
                ..Assignment::default()
            }],
        }],
        members,
        steps: 0,
        computed_at: UnixMillis(0),
        hash: 0,
    }
}

/// The request among the effects.
fn sent_request(actions: &[Action]) -> Request {
    let request = actions.iter().find_map(|action| match action {
        Action::SendRequest { request, .. } => Some(request.clone()),
        Action::PublishLeaseEnd { .. } | Action::Pause | Action::Resume => None,
    });
    request.expect("it asks")
}

fn grant_reply(request: &Request, term: u64, length: Duration, newest: u64) -> Reply {
    let decision = Decision::Granted { term: Term(term), length, newest: snapshot_id(newest) };
    Reply { to: request.from.clone(), number: request.number, decision }
}

fn rejection_reply(request: &Request, reason: LeaseDenial) -> Reply {
    Reply { to: request.from.clone(), number: request.number, decision: Decision::Rejected(reason) }
}

/// `b` has applied snapshot 1, in which it is primary under epoch 1.
fn holder_with_snapshot() -> Holder {
    let mut holder = Holder::new(boot("b", 1), Config::default());
    assert_eq!(holder.handle_snapshot_applied(at(0), &snapshot(1, [1, 1], "b", 1)), []);
    holder
}

/// Like [`acted`], with a lease from 0 to 1.5 s.
fn leased_holder() -> Holder {
    let mut holder = holder_with_snapshot();
    let request = sent_request(&holder.handle_wake(at(0)));
    holder.handle_reply(at(1), grant_reply(&request, 1, ms(1500), 1));
    assert!(holder.holds(at(1)));
    holder
}

/// `a` has led term 1 for long, snapshot 1 is current, and a majority has just confirmed the leader.
fn leading_grantor() -> Grantor {
    let mut grantor = Grantor::new(Config::default());
    grantor.handle_elected(MonotonicTime::from_millis(1), Term(1));
    grantor.handle_first_entry_applied(Term(1), snapshot_id(1));
    grantor.handle_quorum_ack(Term(1), at(0));
    grantor
}

fn request(from: NodeBoot, applied_snapshot: u64) -> Request {
    Request {
        from,
        number: 1,
        applied_snapshot: snapshot_id(applied_snapshot),
        releases: vec![],
        returned: false,
    }
}

fn decide(grantor: &mut Grantor, now: MonotonicTime, request: &Request, newest: &Snapshot) -> Decision {
    grantor.handle_request(now, request, Some(newest)).reply.decision
}

#[test]
fn settings_that_do_not_fit_are_rejected_with_both_names() {
    assert_eq!(Config::default().validate(), Ok(()));
    let short = Config { length: ms(599), ..Config::default() };
    let error = short.validate().unwrap_err().to_string();
    for part in ["599ms", "600ms", "election_timeout_max", "300ms"] {
        assert!(error.contains(part), "{error}");
    }
    assert!(Config { length: ms(600), ..Config::default() }.validate().is_ok());
    assert!(Config { length: Duration::MAX, ..Config::default() }.validate().is_err());
    assert!(Config { drift_ppm: DRIFT_PPM_MAX + 1, ..Config::default() }.validate().is_err());
    assert!(Config { election_timeout_max: Duration::MAX, ..Config::default() }.validate().is_err());
}

#[test]
fn drift_is_rounded_against_the_holder() {
    let config = Config { drift_ppm: 1, ..Config::default() };
    assert_eq!(config.with_drift(Duration::from_nanos(1)), Duration::from_nanos(2));
    assert_eq!(config.with_drift(ms(1000)), ms(1000) + Duration::from_micros(1));
    assert_eq!(config.with_drift(Duration::ZERO), Duration::ZERO);
}

#[test]
fn requests_and_replies_survive_their_bytes() {
    let original = Request { releases: vec![release(3)], ..request(boot("b", 1), 7) };
    let bytes = bincode::serialize(&original).unwrap();
    assert_eq!(bincode::deserialize::<Request>(&bytes).unwrap(), original);
    for reply in [
        grant_reply(&original, 2, ms(1499), 7),
        rejection_reply(&original, LeaseDenial::NotLeader { leader: Some(name("a")) }),
        rejection_reply(&original, LeaseDenial::Expired { after: Some(snapshot_id(8)) }),
    ] {
        let bytes = bincode::serialize(&reply).unwrap();
        assert_eq!(bincode::deserialize::<Reply>(&bytes).unwrap(), reply);
    }
}
