//! Snapshots that are small enough to be explored, and their conversion for the state machines.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};

use tumen_core::cluster::membership::member::{Member, NodeInfo, Status};
use tumen_core::cluster::placement::snapshot::{Assignment, GroupPlan, GroupSpec, Mode, Snapshot};
use tumen_core::partitioner::Partitioner;
use tumen_core::{
    ClusterId, ClusterName, Epoch, Generation, GroupId, NodeBoot, NodeName, PartitionId, Term, UnixMillis,
    Version,
};

use super::mutant::Mutant;
use super::world::World;

/// A committed or proposed snapshot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SmallSnapshot {
    pub version: u64,
    /// Process run of each node that is a member.
    pub members: Vec<u8>,
    /// The primary of each partition and its epoch.
    pub primaries: Vec<(u8, u64)>,
}

pub fn partition(at: usize) -> PartitionId {
    PartitionId::user(u32::try_from(at).unwrap())
}

pub fn name(node: u8) -> NodeName {
    static NAMES: OnceLock<Vec<NodeName>> = OnceLock::new();
    NAMES.get_or_init(|| (0..8).map(|n| NodeName::new(&format!("n{n}")).unwrap()).collect())[node as usize]
        .clone()
}

impl World {
    /// Converts the snapshot for the state machines.
    pub fn snapshot(&self, small: &SmallSnapshot) -> Arc<Snapshot> {
        static CACHE: Mutex<BTreeMap<(bool, SmallSnapshot), Arc<Snapshot>>> = Mutex::new(BTreeMap::new());
        let key = (self.mutant == Mutant::RestartsUnderTheSameBoot, small.clone());
        let mut cache = CACHE.lock().unwrap();
        Arc::clone(cache.entry(key).or_insert_with(|| Arc::new(small.build(|at, run| self.boot(at, run)))))
    }
}

impl SmallSnapshot {
    /// Builds the real snapshot. `boot` returns the id of a node's process run.
    pub fn build(&self, boot: impl Fn(u8, u8) -> NodeBoot) -> Snapshot {
        let member = |(at, run): (u8, &u8)| Member {
            info: NodeInfo {
                id: boot(at, *run),
                address: String::new(),
                http: None,
                zone: None,
                weight: 1,
                services: vec![],
                protocol: 1,
            },
            status: Status::Up,
        };
        let assignment = |(primary, epoch): &(u8, u64)| Assignment {
            epoch: Epoch(*epoch),
            copies: vec![u32::from(*primary)],
            ..Assignment::default()
        };
        Snapshot {
            cluster: ClusterId(1),
            name: ClusterName::new("c").unwrap(),
            generation: Generation::ZERO,
            version: Version(self.version),
            term: Term::ZERO,
            leader: name(0),
            members: (0..).zip(&self.members).map(member).collect(),
            groups: vec![GroupPlan {
                id: GroupId::Users,
                spec: GroupSpec {
                    partitions: u32::try_from(self.primaries.len()).unwrap(),
                    replication: 1,
                    strategy: String::new(),
                    mode: Mode::Async,
                    partitioner: Partitioner::Hash,
                    replicated: false,
                },
                assignments: self.primaries.iter().map(assignment).collect(),
            }],
            steps: 0,
            computed_at: UnixMillis(0),
            hash: 0,
        }
    }
}
