//! Watches this node's disk, and acts on the stalled disks of all members.
//!
//! ```text
//!  stores ─ every 100 ms ─▶ DiskWatch ─▶ topic `disks` ─▶ every node ─┬─▶ health
//!                                                                     ├─▶ coordinator: other replicas become primary
//!                                                                     ├─▶ primaries: the replica no longer counts
//!                                                                     └─▶ a stalled leader transfers its leadership
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tumen_core::cluster::replication::disk_stalls::{CHECK_EVERY, DiskWatch, Stall, StalledDisks};
use tumen_core::ids::{NodeBoot, NodeName};
use tumen_core::sorting::CollectOrdered;

use crate::actor_port::ActorPort;
use crate::clock::Clock;
use crate::cluster::assignment_coordinator::AssignmentCoordinatorMsg;
use crate::cluster::health_monitor::{Health, Source};
use crate::cluster::pubsub::Hub;
use crate::cluster::snapshots::Snapshots;
use crate::maintenance_timer;
use crate::node::consensus::raft_node::CurrentRaftNode;
use crate::node::health::retained_report::RetainedReport;
use crate::node::lifecycle::Lifecycle;
use crate::node::membership::cluster_view::{KnownLeader, KnownVoters};
use crate::replication::Replication;
use crate::transport::Transport;

/// Deadline for a successor to lead.
const LEADERSHIP_WITHIN: Duration = Duration::from_secs(1);
/// Delay between two attempts to transfer the leadership. Nothing is committed during an attempt.
const TRANSFER_AGAIN_AFTER: Duration = Duration::from_secs(10);
/// Maximum size of a report in bytes.
const REPORT_LEN_MAX: usize = 64;

/// The handles that the watch of disks needs.
pub(crate) struct DiskStalls {
    pub(crate) id: NodeBoot,
    pub(crate) clock: Clock,
    pub(crate) hub: Hub,
    pub(crate) transport: Transport,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) snapshots: Snapshots,
    pub(crate) leader: KnownLeader,
    pub(crate) voters: KnownVoters,
    pub(crate) health: Health,
    pub(crate) raft: Arc<CurrentRaftNode>,
    pub(crate) replication: Replication,
    pub(crate) coordinator: ActorPort<AssignmentCoordinatorMsg>,
}

impl DiskStalls {
    /// Runs until the node stops. It belongs on the control threads, because a stalled disk can block the others.
    pub(crate) async fn follow(self: Arc<Self>) {
        let retained = RetainedReport::with_len_max(&self.hub, "disks", REPORT_LEN_MAX);
        let mut watch = DiskWatch::default();
        let mut disks = StalledDisks::default();
        let mut own = None;
        let mut avoided = BTreeSet::new();
        let mut next_transfer = self.clock.now();

        loop {
            maintenance_timer::pause(CHECK_EVERY).await;

            let votes = self.raft.store();
            let mut writers = self.replication.storage().disk_writes();
            writers.push(votes.writes());
            let stall = watch.handle_check(&writers);
            if std::mem::replace(&mut own, stall) != stall {
                self.log_change(stall);
            }
            retained.replace(own);

            let reported = self.collect_reports(&retained, own);
            let is_calm = reported.is_empty();
            let has_changed = disks.handle_check(reported);
            // Disks often stall together, so a report about another one is a reason to test this one.
            if watch.take_measurement(votes.write_time()) || has_changed || watch.needs_probe() {
                votes.probe().await;
            }
            if is_calm && !has_changed && avoided.is_empty() {
                continue;
            }

            let snapshot = self.snapshots.newest();
            let voters = self.voters.current(&self.raft.consensus());
            self.health.report(Source::new("disks"), disks.reasons(snapshot.as_deref(), &voters));

            let Some(nodes) = disks.nodes_to_avoid(&voters) else { continue };
            if own == Some(Stall::Hung) && self.clock.now() >= next_transfer {
                next_transfer = self.clock.now() + TRANSFER_AGAIN_AFTER;
                let successors = voters.difference(&nodes).cloned().collect();
                self.lifecycle.spawn_until_stopping(Arc::clone(&self).transfer_leadership(successors));
            }

            if watch.is_slow() {
                continue;
            }
            // Resend the list, because a restarted coordinator has none.
            self.coordinator.cast(AssignmentCoordinatorMsg::StalledDisks(nodes.clone()));
            if nodes != avoided {
                self.replication.stalled_disks().set_nodes(&nodes);
                avoided = nodes;
            }
        }
    }

    fn log_change(&self, stall: Option<Stall>) {
        let data_dir = self.raft.data_dir.as_deref().map(|dir| tracing::field::display(dir.display()));
        match stall {
            Some(Stall::Hung) => tracing::error!(
                data_dir,
                "disk is stalled, a write has not finished for 3 s: this node hands over what other nodes can take; check the disk"
            ),
            Some(Stall::Recovering) => tracing::info!(data_dir, "disk responds again"),
            None => tracing::info!(data_dir, "disk has recovered, this node takes its share again"),
        }
    }

    /// Returns the reports of this node and of the present members.
    fn collect_reports(
        &self,
        retained: &RetainedReport<Stall>,
        own: Option<Stall>,
    ) -> BTreeMap<NodeName, Stall> {
        let mut reports = own.map(|stall| (self.id.node.clone(), stall)).into_iter().collect_map();
        let Some(snapshot) = self.snapshots.newest() else { return reports };
        for (publisher, stall) in retained.collect(|it| *it != self.id && snapshot.names(it)) {
            reports.insert(publisher.node, stall);
        }
        reports
    }

    /// Transfers the leadership to one of these voters, if this node leads.
    async fn transfer_leadership(self: Arc<Self>, successors: Vec<NodeName>) {
        let consensus = self.raft.consensus();
        let is_leader = consensus.leadership().borrow().is_leader;
        if !is_leader || self.leader.current().is_some_and(|leader| leader != self.id.node) {
            return;
        }
        let sessions = self.transport.sessions();
        let is_connected = |node: &&NodeName| sessions.iter().any(|session| session.peer.node == **node);
        let Some(successor) = successors.iter().find(is_connected) else { return };
        // If openraft itself waits for the disk, it sends no heartbeats, and the other voters elect a leader anyway.
        if let Err(error) =
            consensus.transfer_leadership(successor, self.clock.now() + LEADERSHIP_WITHIN).await
        {
            tracing::debug!(%successor, %error, "Raft leadership not transferred from the stalled disk");
        }
    }
}
