//! Reports of the nodes about their replicas, disks and workers.

use std::collections::BTreeSet;

use super::config::RebalancePolicy;
use super::primaries::lagging::LaggingReplicas;
use super::primaries::unreadable::UnreadableReplicas;
use super::{Action, Coordinator, Now};
use crate::cluster::placement::failed_starts::Reports;
use crate::ids::{NodeBoot, NodeName, Version};

impl Coordinator {
    /// Replaces the list of replicas that cannot be read.
    pub fn handle_unreadable(&mut self, now: Now, unreadable: UnreadableReplicas) -> Vec<Action> {
        if !self.primaries.handle_unreadable(unreadable) {
            return Vec::new();
        }
        self.decide(now)
    }

    /// Replaces the list of nodes whose disk is stalled. A node that is no longer listed receives its share again.
    pub fn handle_stalled_disks(&mut self, now: Now, nodes: BTreeSet<NodeName>) -> Vec<Action> {
        if !self.primaries.handle_stalled_disks(now.moment, nodes, &self.config, &mut self.follow_up) {
            return Vec::new();
        }
        self.decide(now)
    }

    /// Replaces the list of full nodes. A node that is no longer listed receives its share again.
    pub fn handle_full_nodes(&mut self, now: Now, nodes: BTreeSet<NodeName>) -> Vec<Action> {
        if !self.primaries.handle_full_nodes(now.moment, nodes, &self.config, &mut self.follow_up) {
            return Vec::new();
        }
        self.decide(now)
    }

    /// Replaces the reports about replicas that lag. Until the first call, none lags.
    pub fn handle_lagging(&mut self, now: Now, reports: LaggingReplicas) -> Vec<Action> {
        if !self.primaries.handle_lagging(reports) {
            return Vec::new();
        }
        self.follow_up.handle_replicas_in_sync(now.moment);
        self.decide(now)
    }

    /// Replaces the reports about workers that don't start.
    pub fn handle_failed_starts(&mut self, now: Now, reports: Reports) -> Vec<Action> {
        if !self.primaries.handle_failed_starts(reports) {
            return Vec::new();
        }
        self.follow_up.repeat(now.moment, self.config.rebalance == RebalancePolicy::Auto);
        self.decide(now)
    }

    /// A member runs all workers of a users' partition. They were started under the snapshot with this version.
    pub fn handle_started(&mut self, now: Now, version: Version) -> Vec<Action> {
        self.first_move.handle_started(now.moment, version, &mut self.follow_up);
        self.decide(now)
    }

    /// Replaces the list of leaving members whose children have moved. After the first call, a leaving member is
    /// removed only if it is on this list.
    pub fn handle_children_moved(&mut self, now: Now, members: BTreeSet<NodeBoot>) -> Vec<Action> {
        self.departures.handle_children_moved(members);
        self.decide(now)
    }
}
