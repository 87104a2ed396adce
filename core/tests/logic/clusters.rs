//! Builds the snapshots of clusters at rest.

use std::sync::Arc;

use tumen_core::assignment::{Balanced, Candidate, Problem, Strategy};
use tumen_core::cluster::membership::member::{Member, NodeInfo, Status, Zone};
use tumen_core::cluster::placement::snapshot::{Assignment, GroupPlan, GroupSpec, Mode, Snapshot};
use tumen_core::cluster::replication::replica_set::ReplicaId;
use tumen_core::ids::{
    Boot, ClusterId, ClusterName, Epoch, Generation, GroupId, NodeBoot, NodeName, StoreId, Term, Version,
};
use tumen_core::partitioner::Partitioner;
use tumen_core::time::UnixMillis;

/// The name of the node with this number. Names sort as their numbers do.
pub fn name(number: usize) -> NodeName {
    NodeName::new(&format!("n{number:04}")).unwrap()
}

/// Returns a snapshot with a member for each letter, which is its zone. `-` stands for none. The default strategy places
/// `replication` replicas of 12 partitions, and all are in sync.
pub fn snapshot(zones: &str, replication: u32) -> Snapshot {
    let members: Vec<Member> = zones.chars().enumerate().map(|(number, zone)| member(number, zone)).collect();
    let users = group(GroupId::Users, &members, replication);

    let snapshot = Snapshot {
        cluster: ClusterId(1),
        name: ClusterName::new("test").unwrap(),
        generation: Generation::ZERO,
        version: Version(1),
        steps: 0,
        term: Term(1),
        leader: name(0),
        members,
        groups: vec![users],
        computed_at: UnixMillis(0),
        hash: 0,
    };
    snapshot.sealed()
}

fn member(number: usize, zone: char) -> Member {
    let info = NodeInfo {
        id: NodeBoot::new(name(number), Boot(1)),
        address: "127.0.0.1:1".into(),
        http: None,
        zone: (zone != '-').then(|| Zone(Arc::from(zone.to_string()))),
        weight: 100,
        services: Vec::new(),
        protocol: 1,
    };
    Member { info, status: Status::Up }
}

/// Returns a group of 12 partitions on these members, which are the first ones of their snapshot.
pub fn group(id: GroupId, members: &[Member], replication: u32) -> GroupPlan {
    let candidates = members
        .iter()
        .map(|member| Candidate { zone: member.info.zone.clone(), ..Candidate::new(member.name().clone()) });
    let candidates: Vec<Candidate> = candidates.collect();
    let layout = Balanced.assign(&Problem::new(&candidates, 12, replication)).unwrap();

    let spec = GroupSpec {
        partitions: 12,
        replication,
        strategy: "balanced".into(),
        mode: Mode::Sync,
        partitioner: Partitioner::Hash,
        replicated: true,
    };
    GroupPlan { id, spec, assignments: layout.rows().map(assignment).collect() }
}

/// Returns a partition whose replicas are in sync on these nodes. The first is its primary.
pub fn assignment(nodes: &[u32]) -> Assignment {
    let replicas = nodes.iter().map(|number| ReplicaId { node: name(*number as usize), life: StoreId(1) });
    let mut members: Vec<ReplicaId> = replicas.collect();
    members.sort();
    Assignment {
        epoch: Epoch(1),
        copies: nodes.to_vec(),
        members,
        high: nodes.len() as u32,
        ..Assignment::default()
    }
}
