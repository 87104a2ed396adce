//! Decides whether this node serves everything that it should.

use std::collections::BTreeSet;

use tumen_core::cluster::consensus::voters;
use tumen_core::cluster::membership::member::Status;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{NodeBoot, PartitionId};

use super::Runtime;
use crate::node::health::partition_reports;
use crate::node::placement::placement_reports;
use crate::node::recovery::recovering;

/// Why a node is not ready to serve. The node keeps trying automatically.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotReady {
    /// The node has not received a snapshot (the committed partition assignment) yet.
    #[error("this node has no snapshot yet: {0}")]
    NoPlan(String),
    /// The newest snapshot does not list this boot, that is, this run of the node's process.
    #[error("this boot is not a member yet: {0}")]
    NotMember(String),
    /// The node has no lease, so it is not allowed to serve.
    #[error("this node has no lease: {0}")]
    NoLease(String),
    /// The node has not received the cluster's configuration yet.
    #[error("this node has not received the cluster configuration yet")]
    NoConfiguration,
    /// The node should be a voter, but is not one yet. Until it becomes a voter, the cluster may not survive
    /// the loss of another node.
    #[error("this node does not vote yet")]
    NotVoting,
    /// Some of the node's partitions are not running yet.
    #[error(
        "{running} of {wanted} partitions are running{}",
        .failing.as_ref().map(|why| format!(": {why}")).unwrap_or_default()
    )]
    Starting {
        /// Number of partitions that are running.
        running: usize,
        /// Number of partitions that should be running.
        wanted: usize,
        /// The error of a worker that failed to start, if any.
        failing: Option<String>,
    },
    /// This program cannot read some replicas on this node, because another version of the application wrote
    /// them.
    #[error(
        "{count} replicas on this node cannot be read by this program, such as that of {partition}: {why}. Their \
         data is kept; start the version of the application that wrote them, or one that reads both \
         (docs/guide/new-versions.md)"
    )]
    Unreadable {
        /// Number of unreadable replicas.
        count: usize,
        /// The partition of one unreadable replica.
        partition: PartitionId,
        /// Why that replica cannot be read, including the worker's kind and the field.
        why: String,
    },
    /// The node is catching up after its start or an absence. Until it has caught up, some data may not
    /// survive the loss of another node.
    #[error("{whole} of {all} partitions with a replica here are complete, see `tumen partitions --moves`")]
    Copying {
        /// Number of partitions whose replica on this node is complete.
        whole: usize,
        /// Number of partitions that have a replica on this node.
        all: usize,
    },
    /// The node is stopping.
    #[error("this node is stopping")]
    Stopping,
    /// The node was started with a stronger guarantee than the cluster provides. [`Runtime::ready`] does not check this.
    #[error("{0}")]
    PromisesLess(String),
}

impl Runtime {
    /// Checks that this node serves everything that it should.
    ///
    /// # Errors
    /// The reason why it does not.
    pub fn ready(&self) -> Result<(), NotReady> {
        let parts = &self.parts;
        let arbiter_obstacle = || parts.arbitration.as_ref()?.obstacle();
        let rejection = || {
            if let Some(reason) = arbiter_obstacle() {
                return reason;
            }
            if let Some(rival) = parts.admission.rival() {
                return format!(
                    "{} belongs to another cluster of the same name: see `tumen doctor`",
                    rival.address
                );
            }
            let reason = parts
                .runtime
                .lease
                .rejection()
                .map_or_else(|| "no leader has answered yet".to_owned(), |reason| reason.to_string());
            recovering::recovery_hint(parts)
                .map_or_else(|| reason.clone(), |hint| format!("{reason}; {hint}"))
        };

        if parts.lifecycle.is_ending_tasks() {
            return Err(NotReady::Stopping);
        }

        let Some(snapshot) = parts.view.snapshots.newest() else {
            // A new node first sends its lease request to itself, and that denial explains nothing.
            let is_new = recovering::lineage(parts).is_none() && parts.transport.sessions().is_empty();
            let reason = || if is_new { "this node is not in a cluster yet".to_owned() } else { rejection() };
            // A node finds its cluster through the arbiter, so a failure there explains why it meets nobody.
            let obstacle = parts.arbitration.as_ref().and_then(|it| it.failure());
            let obstacle =
                obstacle.or_else(|| parts.admission.bootstrap_obstacle()).or_else(arbiter_obstacle);
            return Err(NotReady::NoPlan(obstacle.unwrap_or_else(reason)));
        };
        if snapshot.member(parts.id.node.as_str()).is_none_or(|member| *member.id() != parts.id) {
            let unknown = parts.runtime.replication.cluster_kinds().known().kind_ids_of(&snapshot).err();
            return Err(NotReady::NotMember(unknown.map_or_else(rejection, |reason| reason.to_string())));
        }

        if !parts.runtime.lease_guard.is_open() {
            return Err(NotReady::NoLease(rejection()));
        }
        if !parts.identity.info.is_caller() && parts.arbitration.as_ref().is_some_and(|it| !it.has_written())
        {
            let reason = arbiter_obstacle()
                .unwrap_or_else(|| "it has not written the arbiter's record yet".to_owned());
            return Err(NotReady::NoLease(reason));
        }
        if !parts.configuration.is_fresh(&snapshot) {
            return Err(NotReady::NoConfiguration);
        }
        let table = parts.runtime.names.table();
        if table.awaits_copy() {
            let running =
                tumen_core::names::directories().filter(|id| !table.directory_awaits_copy(*id)).count();
            let failing = Some("the others restore their children from the arbiter's copy".to_owned());
            return Err(NotReady::Starting {
                running,
                wanted: tumen_core::names::DIRECTORIES as usize,
                failing,
            });
        }
        if !self.votes_if_required(&snapshot) {
            return Err(NotReady::NotVoting);
        }

        let unreadable = parts.runtime.replication.replicas().unreadable();
        if let Some((partition, reason)) = unreadable.first_key_value() {
            let count = unreadable.len();
            let partition = *partition;
            let reason = reason.clone();
            return Err(NotReady::Unreadable { count, partition, why: reason });
        }

        let progress = parts.runtime.progress.borrow().clone();
        if progress.version < snapshot.version || !progress.is_complete() {
            let failing = progress.failing.values().next().cloned();
            return Err(NotReady::Starting { running: progress.running, wanted: progress.wanted, failing });
        }

        if let Some((whole, all)) = parts.runtime.replication.completeness().check_caught_up(&snapshot) {
            return Err(NotReady::Copying { whole, all });
        }

        // This comes last, because it applies only until it has passed once.
        let Some(peer) = parts.runtime.exchange.awaited_list() else { return Ok(()) };
        let failing =
            Some(format!("the entries of presence and the members of groups are still arriving from {peer}"));
        Err(NotReady::Starting { running: progress.running, wanted: progress.wanted, failing })
    }

    /// The nodes on which a replicated worker would reject every change.
    pub fn nodes_with_read_only_workers(&self) -> Vec<NodeBoot> {
        partition_reports::nodes_with_read_only_workers(&self.parts.hub)
    }

    /// The members' reports about workers that don't start.
    pub fn failed_starts(&self) -> tumen_core::cluster::placement::failed_starts::Reports {
        let snapshot = self.parts.view.snapshots.newest();
        snapshot.map(|it| placement_reports::failed_starts(&self.parts.hub, &it)).unwrap_or_default()
    }

    /// Returns whether a node that is [`NotReady::Starting`] waits only for kinds of workers that fail on other members too.
    pub fn waits_only_for_shared_failures(&self) -> bool {
        let Some(snapshot) = self.parts.view.snapshots.newest() else { return false };
        let mut others = self.failed_starts();
        others.remove(self.id());
        let progress = self.parts.runtime.progress.borrow().clone();

        let mut shared = BTreeSet::new();
        for (kind, partitions) in &progress.failed_starts {
            if others.values().flat_map(|report| report.workers.keys()).any(|worker| worker.kind == *kind) {
                shared.extend(partitions.keys().copied());
            }
        }

        !shared.is_empty()
            && progress.running + shared.len() >= progress.wanted
            && self.parts.runtime.replication.completeness().check_caught_up(&snapshot).is_none()
    }

    /// Checks that the node is ready, that all its replicas are complete, and that all replicas of the partitions that it
    /// leads count.
    ///
    /// # Errors
    /// The reason why that is not so.
    pub fn complete(&self) -> Result<(), NotReady> {
        self.ready()?;
        let snapshot = self.parts.view.snapshots.newest();
        let (whole, all) = snapshot.map_or((0, 0), |it| self.parts.runtime.replication.count_complete(&it));
        if whole < all { Err(NotReady::Copying { whole, all }) } else { Ok(()) }
    }

    /// Returns true if this node votes, in a cluster where every member should vote. In a larger cluster the leader selects
    /// the voters; there the result is true once there are as many voters as the members that are up require. A node that
    /// restarted without its disk is not ready before that, so a rolling restart never removes a second vote before the
    /// first one is replaced.
    fn votes_if_required(&self, snapshot: &Snapshot) -> bool {
        let members = snapshot.servers().count();
        if members == 1 || self.parts.identity.info.is_caller() {
            return true;
        }

        let consensus = self.parts.raft.consensus();
        let voting = self.parts.view.voters.current(&consensus);
        let up = || snapshot.servers().filter(|member| member.status == Status::Up);
        let needed = voters::voter_count(up().count());
        if voters::voter_count(members) < members {
            return voting.len() >= needed;
        }

        // This node replaces a lost member that had no vote, so it gets none either.
        let are_all_up = up().filter(|member| voting.contains(member.name())).count() == voting.len();
        if are_all_up && voting.len() == needed && !voting.contains(&self.parts.id.node) {
            return true;
        }

        let metrics = consensus.metrics();
        let metrics = metrics.borrow();
        !metrics.joint && metrics.voters.contains_key(&consensus.store_id())
    }
}
