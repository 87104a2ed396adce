//! The handle to a running node.

mod arbiter;
mod knowledge;
mod limits_used;
mod margin;
mod readiness;
mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::broadcast;
use tumen_core::call_chain::ActorLabel;
use tumen_core::cluster::configuration::reserved_keys;
use tumen_core::cluster::configuration::{ExpectedVersion, Json, Key, Written};
use tumen_core::cluster::consensus::lease::Setting;
use tumen_core::cluster::consensus::requests::{ClusterReply, ClusterRequest};
use tumen_core::cluster::deploys::stored_kinds::DataKinds;
use tumen_core::cluster::membership::local_view::Connectivity;
use tumen_core::cluster::membership::member::NodeInfo;
use tumen_core::cluster::placement::drains::NodeOrder;
use tumen_core::ids::{Epoch, NodeBoot, NodeName, PartitionId, Term};
use tumen_core::names::arbiter::cluster_copy::CopyPoint;
use tumen_core::partitions::invariants;
use tumen_core::partitions::replication::{LossNotAccepted, PrimaryReport, SealProgress};
use tumen_core::partitions::request::PublicCallError;
use tumen_core::partitions::request_stats::RequestStats;
use tumen_core::reserved::ConfigKey;

pub use self::knowledge::Uninformed;
pub use self::readiness::NotReady;
use super::arbiter::arbitration;
use super::configuration::cluster_config::ConfigFailure;
use super::configuration::settings::Settings;
use super::consensus::leader_requests::LeaderRequestError;
use super::health::crashes;
use super::health::events::Event;
use super::lifecycle::StartError;
use super::membership::join_blockers::RivalCluster;
use super::overload::capacity_waits::CapacityWait;
use super::parts::NodeParts;
use super::recovery::operator_recovery;
use super::recovery::recovering::{self, NotRecovered, Recovered, Survey};
use super::{assembly, stopping};
use crate::calls::Kinds;
use crate::calls::merging::MergeCounts;
use crate::cluster::LeaseGuard;
use crate::cluster::config_store::ConfigStore;
use crate::cluster::consensus::{Leadership, Metrics};
use crate::cluster::health_monitor::Health;
use crate::cluster::membership::{Members, Seeds};
use crate::cluster::pubsub::{Hub, Subscription};
use crate::cluster::snapshots::Snapshots;
use crate::histogram::HistogramCounts;
use crate::names::Names;
use crate::names::registry::copy_waits::NotAdmitted;
use crate::node_supervisor::SupervisorExit;
use crate::opaque::Opaque;
use crate::partitions::partition_manager::SnapshotProgress;
use crate::partitions::{ReplicaReads, Router, WorkerTable};
use crate::replication::Replication;
use crate::topics::Exchange;
use crate::transport::Deadline;
use crate::transport::Transport;
use crate::watch;

/// How long [`Runtime::node_down`] keeps a node out of the view. This is longer than the suspicion period after a
/// session closes, so a node that is really gone does not return.
pub const NODE_DOWN_FOR: Duration = Duration::from_secs(2);

/// Maximum wait for the primary's preview.
const PREVIEW_WITHIN: Duration = Duration::from_secs(5);

/// One running node. Cheap to clone; the node runs until [`Runtime::stop`], not until the last clone is dropped.
#[derive(Clone)]
pub struct Runtime {
    parts: Arc<Opaque<NodeParts>>,
}

impl fmt::Debug for Runtime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Runtime({})", self.parts.id)
    }
}

impl Runtime {
    /// Starts a node that hosts these kinds of worker.
    ///
    /// # Errors
    /// See [`StartError`]; after an error nothing runs.
    pub fn start(settings: Settings, kinds: Kinds) -> BoxFuture<'static, Result<Self, StartError>> {
        crate::self_checks::listen();
        Box::pin(async move { Ok(Self { parts: assembly::start(settings, kinds).await? }) })
    }

    /// Returns the name and boot id of this node.
    pub fn id(&self) -> &NodeBoot {
        &self.parts.id
    }

    /// Returns what this node announces about itself.
    pub fn info(&self) -> &NodeInfo {
        &self.parts.identity.info
    }

    /// Returns the router, which reaches every worker.
    #[inline]
    pub fn router(&self) -> &Router {
        &self.parts.runtime.router
    }

    /// Registers that the running handler waits for capacity in the queue of `receiver`. Returns `None` outside of a
    /// handler.
    pub fn wait_for_capacity(&self, receiver: &ActorLabel) -> Option<Arc<CapacityWait>> {
        self.parts.runtime.capacity_waits.begin(receiver)
    }

    /// Returns the interface for reads from any replica.
    pub fn replica_reads(&self) -> &ReplicaReads {
        &self.parts.runtime.replica_reads
    }

    /// Returns the replicas on this node.
    pub fn replication(&self) -> &Replication {
        &self.parts.runtime.replication
    }

    /// The names of the cluster.
    pub fn names(&self) -> &Names {
        &self.parts.runtime.names
    }

    /// Returns the committed snapshots, as this node receives them.
    pub fn snapshots(&self) -> &Snapshots {
        &self.parts.view.snapshots
    }

    /// Returns the transport, which reaches the other nodes.
    pub fn transport(&self) -> &Transport {
        &self.parts.transport
    }

    /// Returns the leadership as this node's own Raft node sees it. Only a voter's Raft node knows the leader.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.parts.raft.consensus().leadership()
    }

    /// Returns the metrics of this node's Raft node, including the voters.
    pub fn raft_metrics(&self) -> watch::Receiver<Metrics> {
        self.parts.raft.consensus().metrics()
    }

    /// Returns the leader, as far as this node knows.
    pub fn leader(&self) -> Option<NodeName> {
        self.parts.view.leader.current()
    }

    /// Returns the newest leader's term that this node knows.
    pub fn term(&self) -> Term {
        self.parts.view.leader.term().max(self.leadership().borrow().term)
    }

    /// Returns the voters, as far as this node knows. During a membership change these are the future voters.
    pub fn voters(&self) -> BTreeSet<NodeName> {
        self.parts.view.voters.current(&self.parts.raft.consensus())
    }

    /// Returns the progress of the partitions that this node should serve.
    pub fn progress(&self) -> watch::Receiver<SnapshotProgress> {
        self.parts.runtime.progress.subscribe()
    }

    /// The dispatch table of this node: `<partition, epoch, id>` → running worker.
    pub fn worker_table(&self) -> &WorkerTable {
        &self.parts.runtime.worker_table
    }

    /// Returns the counts of requests to this node's partitions since it started, by outcome.
    pub fn request_stats(&self) -> RequestStats {
        self.parts.runtime.worker_table.request_counters().stats()
    }

    /// Returns how long promotions on this node took since it started.
    pub fn promotions(&self) -> HistogramCounts {
        self.parts.runtime.worker_table.promotions().read()
    }

    /// Returns the counts of states that were merged from another cluster since this node started, sent by it or received.
    pub fn merge_counts(&self) -> MergeCounts {
        self.parts.runtime.worker_table.merge_counters().read()
    }

    /// Returns the report of the invariant monitor since this node started.
    pub fn invariants(&self) -> invariants::Report {
        self.parts.runtime.invariant_monitor.report()
    }

    /// Returns the lease guard, which decides whether this node may reply.
    #[inline]
    pub fn lease_guard(&self) -> &LeaseGuard {
        &self.parts.runtime.lease_guard
    }

    /// Returns the cluster's lease. Before the first snapshot, it is the one that this node was configured with.
    pub fn lease_setting(&self) -> Setting {
        self.parts.identity.lease.setting()
    }

    /// Changes the cluster's lease, and waits until every serving member has it. `None` lets the cluster choose.
    ///
    /// # Errors
    /// The length is out of range,   another change is running, or no leader
    /// responded.
    pub async fn set_lease(
        &self,
        length: Option<Duration>,
        within: Duration,
    ) -> Result<ClusterReply, LeaderRequestError> {
        self.parts.leader_requests.send_to_leader(ClusterRequest::SetLease(length), within).await
    }

    /// Subscribes to the node's events.
    pub fn events(&self) -> broadcast::Receiver<Event> {
        self.parts.view.events.subscribe()
    }

    /// Sends a request to the leader, on any node.
    ///
    /// # Errors
    /// See [`LeaderRequestError`].
    pub fn request_leader(
        &self,
        request: ClusterRequest,
        within: Duration,
    ) -> BoxFuture<'_, Result<ClusterReply, LeaderRequestError>> {
        Box::pin(self.parts.leader_requests.send_to_leader(request, within))
    }

    /// Returns what a recovery from this node alone would keep and lose. Such a recovery is for a cluster that has
    /// permanently lost a majority of its voters. Changes nothing.
    ///
    /// # Errors
    /// See [`NotRecovered`].
    pub fn survey(&self) -> BoxFuture<'_, Result<Survey, NotRecovered>> {
        Box::pin(recovering::survey(&self.parts))
    }

    /// Continues the cluster from this node alone, as its next generation. `stopped` lists all members that cannot be
    /// reached. If one of them is still running, both generations acknowledge writes until the two meet, and the
    /// previous generation's writes are then quarantined. With `accepts_loss`, the recovery proceeds even if another
    /// reachable node has newer data.
    ///
    /// # Errors
    /// See [`NotRecovered`].
    pub fn recover<'a>(
        &'a self,
        stopped: &'a BTreeSet<NodeName>,
        accepts_loss: bool,
    ) -> BoxFuture<'a, Result<Recovered, NotRecovered>> {
        Box::pin(operator_recovery::recover(&self.parts, stopped, accepts_loss))
    }

    /// Returns the lost partitions that this node knows, each with its epoch. A partition is lost if too few of its replicas
    /// are left.
    pub fn lost_partitions(&self) -> Arc<BTreeMap<PartitionId, Epoch>> {
        self.parts.view.lost_partitions.current()
    }

    /// Subscribes to this node's connectivity: whether it is partitioned from the majority of the voters, and which
    /// nodes it reaches.
    pub fn connectivity(&self) -> watch::Receiver<Arc<Connectivity>> {
        self.parts.view.connectivity.subscribe()
    }

    /// Returns true if any partition is lost. The check costs one atomic read.
    #[inline]
    pub fn has_lost_partitions(&self) -> bool {
        self.parts.view.lost_partitions.any()
    }

    /// Returns a partition's state as its primary sees it. Returns `None` if there is no primary, or it did not respond
    /// in time.
    pub fn partition_report(
        &self,
        partition: PartitionId,
        within: Duration,
    ) -> BoxFuture<'_, Option<PrimaryReport>> {
        Box::pin(async move {
            let snapshot = self.parts.view.snapshots.newest()?;
            let (primary, _) = snapshot.primary_of(partition)?;
            let request = ClusterRequest::Report { partition };
            match self.parts.leader_requests.send_to_node(&primary.node, request, within).await? {
                Ok(ClusterReply::Report(report)) => report,
                _ => None,
            }
        })
    }

    /// Returns what would remain of a partition if its loss were accepted, according to its primary. Returns `None` if
    /// the primary did not respond in time.
    pub fn preview_loss<'a>(
        &'a self,
        primary: &'a NodeName,
        partition: PartitionId,
    ) -> BoxFuture<'a, Option<Result<SealProgress, LossNotAccepted>>> {
        Box::pin(async move {
            let request = ClusterRequest::PreviewLoss { partition };
            match self.parts.leader_requests.send_to_node(primary, request, PREVIEW_WITHIN).await? {
                Ok(ClusterReply::LostReleased(remains)) => Some(remains),
                _ => None,
            }
        })
    }

    /// Returns the cluster's health as this node sees it.
    pub fn health(&self) -> &Health {
        &self.parts.view.health
    }

    /// Returns the kinds that have stored data, and that no member declares.
    pub fn undeclared_kinds(&self) -> DataKinds {
        self.snapshots().newest().map(|it| self.parts.kind_guard.undeclared(&it)).unwrap_or_default()
    }

    /// Returns the members that gossip considers alive. This node is always among them.
    pub fn members(&self) -> &Members {
        &self.parts.members
    }

    /// Returns this node's replica of the cluster configuration.
    pub fn configuration(&self) -> &ConfigStore {
        &self.parts.configuration.store
    }

    /// Writes or removes the value of a key in the cluster configuration, if the current value is as `expected`. Returns the
    /// change's version after a majority of the voters and this node have applied it.
    ///
    /// # Errors
    /// See [`ConfigFailure`]. After `NoQuorum` nothing changed, and this write will not take effect later. Reserved keys are
    /// rejected.
    pub fn configure(
        &self,
        key: Key,
        expected: ExpectedVersion,
        value: Option<Json>,
        within: Duration,
    ) -> BoxFuture<'_, Result<Written, ConfigFailure>> {
        Box::pin(async move {
            reserved_keys::check_writable(&key)?;
            let added_len = || {
                let view = self.configuration().view();
                let present = view.configuration().get(key.as_str()).map_or(0, |it| it.value.as_str().len());
                value.as_ref().map_or(0, |it| it.as_str().len()).saturating_sub(present)
            };
            let admitting = self.names().peers().admit_to_copy(added_len, Deadline::after(within).instant());
            let _admission = admitting.await.map_err(|err| match err {
                NotAdmitted::Full => ConfigFailure::CopyFull,
                NotAdmitted::Busy => PublicCallError::Overloaded.into(),
            })?;
            self.write_durably(key, expected, value, within).await
        })
    }

    /// Writes a value, and waits for the arbiter's copy if the cluster relies on it for this key.
    async fn write_durably(
        &self,
        key: Key,
        expected: ExpectedVersion,
        value: Option<Json>,
        within: Duration,
    ) -> Result<Written, ConfigFailure> {
        let deadline = Deadline::after(within).instant();
        let is_in_copy = ConfigKey::carriers_of(key.as_str().as_bytes()).copy;
        let is_deletion = value.is_none();
        let written = self.parts.configuration.write(key, expected, value, within).await?;
        if is_in_copy {
            let copying = self.names().peers().await_copy(
                CopyPoint::Configuration(written.version),
                is_deletion,
                deadline,
            );
            copying.await.map_err(ConfigFailure::NotDurable)?;
        }
        Ok(written)
    }

    /// Writes the value of a reserved key, without a condition.
    ///
    /// # Errors
    /// As [`Runtime::configure`].
    pub fn configure_reserved(
        &self,
        key: Key,
        value: Json,
        within: Duration,
    ) -> BoxFuture<'_, Result<Written, ConfigFailure>> {
        Box::pin(self.write_durably(key, ExpectedVersion::Anything, Some(value), within))
    }

    /// Carries out an operator's command for a node, unless the key has changed in the meantime.
    ///
    /// # Errors
    /// As [`Runtime::configure`].
    pub fn carry_out(
        &self,
        order: NodeOrder,
        within: Duration,
    ) -> BoxFuture<'_, Result<Written, ConfigFailure>> {
        Box::pin(self.parts.configuration.write(order.key, order.expected, order.value, within))
    }

    /// Subscribes to the reports about these writes on the topic `control`: see [`ConfigWriteStep`](super::ConfigWriteStep).
    /// At most `queue_len_max` reports wait.
    pub fn config_write_steps(&self, queue_len_max: usize) -> Subscription {
        self.parts.configuration.subscribe_write_steps(queue_len_max)
    }

    /// Returns the users' own topics and groups.
    pub fn exchange(&self) -> &Exchange {
        &self.parts.runtime.exchange
    }

    /// Returns the runtime's own topics: publish, retain, subscribe.
    pub fn hub(&self) -> &Hub {
        &self.parts.hub
    }

    /// Waits until the node's actors have exited. Returns the reason if an actor crashed repeatedly or consensus
    /// failed, and `None` if the node was stopped.
    pub fn ended(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async move {
            let result = self.parts.lifecycle.actors_ended().await?;
            if let Some(reason) = self.parts.lifecycle.failure() {
                return Some(reason.clone());
            }
            match result {
                SupervisorExit::Stopped { .. } => None,
                SupervisorExit::TooManyRestarts(reason) => Some(reason.to_string()),
                SupervisorExit::Killed => Some("the node's supervisor was killed".to_owned()),
            }
        })
    }

    /// Returns true if the node has shut down in order to be restarted. Its data directory was older than other nodes
    /// remember, so it continues as a node that has lost its data.
    pub fn needs_restart(&self) -> bool {
        self.parts.lifecycle.needs_restart()
    }

    /// Returns whether the node has a file in which its next run finds the code that has crashed it.
    pub fn records_crashes(&self) -> bool {
        self.lease_guard().actor_tracker().crashes().process().is_some()
    }

    /// Logs the application code in which this node's previous process crashed. Call this once the watchdog knows the
    /// names of messages.
    pub fn log_last_crash(&self) {
        crashes::log_last_crash(self.lease_guard().actor_tracker());
    }

    /// Reports a node at this address of a cluster port. The view no longer excludes it, if [`Self::node_down`] did so.
    pub fn node_up(&self, address: &str) {
        let view = self.parts.members.view();
        for seen in view.nodes.iter().filter(|seen| seen.info.address == address) {
            self.parts.members.node_up(seen.name(), None);
        }
        self.parts.transport.add_seed(address);
    }

    /// Stops waiting for unreachable members of this node's previous cluster. The node then bootstraps a new, empty
    /// cluster without them, unless it meets a living cluster. Returns false, and changes nothing, if the node was not
    /// waiting.
    pub fn found_without_missing(&self) -> bool {
        let waited_for_arbiter =
            self.parts.arbitration.as_ref().is_some_and(|it| arbitration::order_bootstrap(&self.parts, it));
        self.parts.admission.ignore_missing_members() || waited_for_arbiter
    }

    /// Returns the other cluster of the same name that this node has met, if neither cluster may be dropped automatically.
    pub fn rival(&self) -> Option<RivalCluster> {
        self.parts.admission.rival()
    }

    /// Leaves this node's cluster, quarantines its data on disk, and joins the other cluster with the same name that it
    /// has met. Returns false, and changes nothing, if it has met none.
    pub fn join_rival(&self) -> bool {
        recovering::join_rival(&self.parts)
    }

    /// Replaces the seeds, which are addresses of cluster ports. The discovery of seeds continues, and known nodes stay
    /// known.
    pub fn set_seeds(&self, seeds: Vec<String>) {
        let previous = self.parts.members.seeds();
        let refusing = if previous.discover.is_some() { Vec::new() } else { seeds.clone() };
        self.parts.admission.reset_rejections(refusing);
        self.parts.members.set_seeds(Seeds { fixed: seeds, ..previous });
    }

    /// Treats a node as gone: closes its session and removes it from this node's view. After [`NODE_DOWN_FOR`], or
    /// after [`Self::node_up`], gossip about the node counts again, so a living node returns automatically.
    pub fn node_down(&self, node: &NodeName) {
        if *node == self.parts.id.node {
            return;
        }
        self.parts.members.node_down(node);
        let sessions = self.parts.transport.sessions();
        for session in sessions.iter().filter(|session| session.peer.node == *node) {
            self.parts.transport.disconnect(&session.peer);
        }
        let members = self.parts.members.clone();
        let node = node.clone();
        self.parts.lifecycle.spawn_until_stopping(async move {
            tokio::time::sleep(NODE_DOWN_FOR).await;
            members.node_up(&node, None);
        });
    }

    /// Shuts the node down because of a permanent failure. Other nodes take over once its lease has expired.
    pub fn fail(&self, reason: String) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.parts.lifecycle.fail(reason).await;
        })
    }

    /// Kills a simulated node as if its process had exited. The node hands nothing over, and runs no hooks.
    pub fn kill(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let lifecycle = &self.parts.lifecycle;
            lifecycle.begin_stopping();
            lifecycle.close_workers();
            lifecycle.end_tasks();
            lifecycle.kill_actors();
            self.names().kill_children();
            self.parts.runtime.replication.stop();
            self.parts.raft.stop().await;
            self.parts.members.sessions().close();
        })
    }

    /// Stops the node gracefully: it hands over its partitions and its leadership, returns its lease, and exits. The
    /// stop timeout limits all of this. Other nodes take over whatever is left after the node has exited.
    pub fn stop(&self) -> BoxFuture<'_, ()> {
        self.stop_after(Box::pin(async {}))
    }

    /// As [`Self::stop`]. `last_calls` runs after the handover, while the node can still call the others.
    pub fn stop_after<'a>(&'a self, last_calls: BoxFuture<'a, ()>) -> BoxFuture<'a, ()> {
        Box::pin(stopping::stop(&self.parts, last_calls))
    }
}
