//! Balance of a snapshot, measured by the certificate of the assignment.

use serde::{Deserialize, Serialize};

use crate::assignment::{Candidate, Problem, certify};
use crate::cluster::deploys::programs::Programs;
use crate::cluster::membership::member::{Member, Status};
use crate::cluster::placement::coordinator::layout_of;
use crate::cluster::placement::directory_replicas;
use crate::cluster::placement::snapshot::{GroupPlan, Snapshot};
use crate::ids::{GroupId, NodeName};

/// The strategy that guarantees balance. Groups with other strategies are measured, but never cause a reason.
const BALANCED_STRATEGY: &str = "balanced";

/// Balance of one group of partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balance {
    /// Minimum number of primaries that must move for every node to be the primary of a fair share of the
    /// partitions that it hosts.
    pub primary_moves: u64,
    /// Minimum number of replicas that have to move before every node has its share.
    pub copy_moves: u64,
    /// The difference between the largest and the smallest number of primaries on a node. It is necessarily
    /// large if the nodes' weights differ.
    pub imbalance_primaries: u32,
    /// The difference between the largest and the smallest number of replicas on a node. It is necessarily
    /// large if weights and zones differ.
    pub imbalance_copies: u32,
    /// Number of partitions with more replicas in one zone than necessary.
    pub zone_violations: u32,
    /// True if the placement strategy guarantees balance. Only then does the health check report an
    /// imbalance.
    pub judged: bool,
}

impl Balance {
    /// Computes the balance of each group of a snapshot.
    pub(super) fn of(snapshot: &Snapshot) -> Vec<(GroupId, Self)> {
        snapshot.groups.iter().map(|group| (group.id, Self::of_group(snapshot, group))).collect()
    }

    fn of_group(snapshot: &Snapshot, group: &GroupPlan) -> Self {
        let is_on_voters = directory_replicas::follow_voters(group.id, &group.spec);
        let is_left_out =
            |member: &Member| is_on_voters && directory_replicas::held_by(snapshot, group, member) == 0;

        // A leaving node hands over what it has, and receives nothing.
        let nodes: Vec<Candidate> = (snapshot.members.iter())
            .map(|member| Candidate {
                name: member.name().clone(),
                zone: member.info.zone.clone(),
                weight: if member.status == Status::Leaving || is_left_out(member) {
                    0
                } else {
                    member.info.weight
                },
            })
            .collect();
        let copies_only: Vec<NodeName> = (snapshot.members.iter())
            .filter(|member| {
                !member.status.may_lead() || (group.spec.replicated && snapshot.is_silent(member))
            })
            .map(|member| member.name().clone())
            .collect();

        let layout = layout_of(snapshot, group);
        // The layout is compared with itself, which moves nothing. The least possible number of moves then measures the
        // imbalance.
        let mut problem = Problem::new(&nodes, group.spec.partitions, group.spec.replication).after(&layout);
        problem.copies_only = &copies_only;
        let certificate = certify(&problem, &layout);

        Self {
            primary_moves: certificate.primary_bound,
            copy_moves: certificate.lower_bound,
            imbalance_primaries: certificate.imbalance_primaries,
            imbalance_copies: certificate.imbalance_copies,
            zone_violations: certificate.zone_violations,
            // If members are missing kinds, partitions avoid those members on purpose, so an imbalance is expected.
            judged: group.spec.strategy == BALANCED_STRATEGY
                && !(group.id == GroupId::Users && Programs::differ(&snapshot.members)),
        }
    }
}
