//! One running node: its parts, wired together, and the handle to it.
//!
//! ```text
//!  sessions ─▶ Membership ─▶ view                      requests ─▶ AssignmentCoordinator on the leader
//!     │                                                                  │ snapshot, committed by a majority
//!     ├─▶ LeaseKeeper ─▶ LeaseGuard                                      ▼
//!     └─▶ Consensus ─▶ leadership, state ─▶ Snapshots ─▶ PartitionManager ─▶ PartitionWorker × n
//!                                               └──────▶ Router ◀─ calls
//! ```
//!
//! The node consists of services, which `parts` lists. Each owns its state and knows nothing of the code that coordinates
//! several of them:
//!
//! ```text
//!  assembly, supervision, stopping
//!  sessions, snapshot_distribution             react to peers and to new snapshots
//!  lost_members                                ends the wait for replies of lost members
//!  arbitration                                 renews the arbiter's record, or takes over
//!  founding, recovering, side_changes          move the node from one cluster to another
//!  raft_events                                 does the leader's work
//!  parts ─▶ lifecycle, cluster_view, cluster_identity, admission, sides, raft_node, cluster_config, …
//! ```

mod actor_troubles;
mod admission;
mod announcement;
mod arbitration;
mod assembly;
mod callers;
mod capacity;
mod cluster_config;
mod cluster_identity;
mod cluster_view;
mod crashes;
mod disk_stalls;
mod entity_reports;
mod environment;
mod events;
mod founding;
mod knowledge;
mod leader_requests;
mod lease_setting;
mod legacy;
mod letter_reports;
mod lifecycle;
mod link_reports;
mod lost_members;
mod members_store;
mod outage;
mod partition_reports;
mod parts;
mod periodic_checks;
mod placement_reports;
mod power_cuts;
mod raft_events;
mod raft_node;
mod recovering;
mod restores;
mod sessions;
mod settings;
mod side_changes;
mod sides;
mod snapshot_distribution;
mod stopping;
mod store_rollback;
mod supervision;
mod survivors;
mod uncounted_replicas;
mod votes_scrub;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::broadcast;
use tumen_core::cluster::configuration::{ExpectedVersion, Json, Key, Written};
use tumen_core::cluster::drains::NodeOrder;
use tumen_core::cluster::local_view::Connectivity;
use tumen_core::cluster::member::{NodeInfo, Status};
use tumen_core::cluster::requests::{ClusterReply, ClusterRequest};
use tumen_core::cluster::reserved_keys;
use tumen_core::cluster::snapshot::Snapshot;
use tumen_core::cluster::voters;
use tumen_core::encoding::Encoding;
use tumen_core::ids::{Epoch, NodeBoot, NodeName, PartitionId, Term};
use tumen_core::partitions::invariants;
use tumen_core::partitions::replication::Report;
use tumen_core::partitions::request_stats::RequestStats;

pub use self::admission::RivalCluster;
pub use self::cluster_config::{ConfigFailure, ConfigWriteStep};
pub use self::events::Event;
pub use self::knowledge::Uninformed;
pub use self::leader_requests::LeaderRequestError;
pub use self::lifecycle::StartError;
use self::parts::NodeParts;
pub use self::recovering::{NotRecovered, Recovered, Survey};
pub use self::settings::{ArbiterSettings, SeedDiscovery, Settings, StrategyFactory, TransportFactory};
use crate::calls::Kinds;
use crate::calls::merging::MergeCounts;
use crate::cluster::LeaseGuard;
use crate::cluster::config_store::ConfigStore;
use crate::cluster::consensus::{Leadership, Metrics};
use crate::cluster::health_monitor::Health;
use crate::cluster::membership::{Members, Seeds};
use crate::cluster::pubsub::{Hub, Subscription};
use crate::cluster::snapshots::Snapshots;
use crate::exchange::Exchange;
use crate::histogram::HistogramCounts;
use crate::names::Names;
use crate::node_supervisor::SupervisorExit;
use crate::opaque::Opaque;
use crate::partitions::partition_manager::Progress;
use crate::partitions::{ReplicaReads, Router, WorkerTable};
use crate::replication::Replication;
use crate::transport::Transport;
use crate::watch;

/// Time for which [`Runtime::node_down`] keeps a node out of the view. It is longer than the suspicion period after a session's
/// end, so a node that is really gone does not return.
pub const NODE_DOWN_FOR: Duration = Duration::from_secs(2);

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

/// Why a node does not serve yet. The node keeps trying by itself.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReady {
    /// The node has no snapshot.
    #[error("this node has no snapshot yet: {0}")]
    NoPlan(String),
    /// The newest snapshot does not list this boot.
    #[error("this boot is not a member yet: {0}")]
    NotMember(String),
    /// The node has no lease.
    #[error("this node has no lease: {0}")]
    NoLease(String),
    /// The node has not received the cluster's configuration yet.
    #[error("this node has not received the cluster configuration yet")]
    NoConfiguration,
    /// The node should vote, and does not yet. Until it does, the cluster may not survive the loss of another node.
    #[error("this node does not vote yet")]
    NotVoting,
    /// Some of the node's partitions do not run yet.
    #[error(
        "{running} of {wanted} partitions are running{}",
        .failing.as_ref().map(|why| format!(": {why}")).unwrap_or_default()
    )]
    Starting {
        /// Number of partitions that run.
        running: usize,
        /// Number of partitions that should run.
        wanted: usize,
        /// Error of a worker that failed to start, if one did.
        failing: Option<String>,
    },
    /// Another version of the application wrote replicas on this node.
    #[error(
        "{count} replicas on this node cannot be read by this program, such as that of {partition}: {why}. Their \
         data is kept; start the version of the application that wrote them, or one that reads both \
         (docs/guide/new-versions.md)"
    )]
    Unreadable {
        /// Number of these replicas.
        count: usize,
        /// The partition of one of them.
        partition: PartitionId,
        /// The reason why that one cannot be read, with the worker's kind and the field.
        why: String,
    },
    /// The node catches up after its start or an absence. Until it has, some data may not survive the loss of another node.
    #[error("{whole} of {all} partitions with a replica here are complete, see `tumen partitions --moves`")]
    Copying {
        /// Number of partitions with a replica here that are complete.
        whole: usize,
        /// Number of partitions with a replica here.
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
    pub fn router(&self) -> &Router {
        &self.parts.runtime.router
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
        self.parts.view.leader()
    }

    /// Returns the newest leader's term that this node knows.
    pub fn term(&self) -> Term {
        self.parts.view.leader_term().max(self.leadership().borrow().term)
    }

    /// Returns the voters, as far as this node knows. During a membership change these are the future voters.
    pub fn voters(&self) -> BTreeSet<NodeName> {
        self.parts.view.voters(&self.parts.raft.consensus())
    }

    /// Returns the progress of the partitions that this node should serve.
    pub fn progress(&self) -> watch::Receiver<Progress> {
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

    /// Returns the encoding for users' values that every member can read.
    pub fn encoding(&self) -> Encoding {
        self.parts.runtime.replication.encoding()
    }

    /// Returns the lease guard, which decides whether this node may answer.
    pub fn lease_guard(&self) -> &LeaseGuard {
        &self.parts.runtime.lease_guard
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
    /// reached. If one of them still runs, both generations acknowledge writes until the two meet; then the writes of the
    /// former generation are set aside. With `gives_up` the recovery proceeds even if another reachable node has newer data.
    ///
    /// # Errors
    /// See [`NotRecovered`].
    pub fn recover<'a>(
        &'a self,
        stopped: &'a BTreeSet<NodeName>,
        gives_up: bool,
    ) -> BoxFuture<'a, Result<Recovered, NotRecovered>> {
        Box::pin(recovering::recover(&self.parts, stopped, gives_up))
    }

    /// Returns the lost partitions that this node knows, each with its epoch. A partition is lost if too few of its replicas
    /// are left.
    pub fn lost_partitions(&self) -> Arc<BTreeMap<PartitionId, Epoch>> {
        self.parts.view.lost_partitions.current()
    }

    /// Subscribes to this node's contact with the cluster: whether it is cut off from the majority of the voters, and which
    /// nodes it reaches.
    pub fn connectivity(&self) -> watch::Receiver<Arc<Connectivity>> {
        self.parts.view.connectivity.subscribe()
    }

    /// Returns true if any partition is lost. The check costs one atomic read.
    pub fn has_lost_partitions(&self) -> bool {
        self.parts.view.lost_partitions.any()
    }

    /// Returns a partition's state as its primary sees it. `None`: it has no primary, or the primary did not answer in time.
    pub fn partition_report(
        &self,
        partition: PartitionId,
        within: Duration,
    ) -> BoxFuture<'_, Option<Report>> {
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

    /// Returns the cluster's health as this node sees it.
    pub fn health(&self) -> &Health {
        &self.parts.view.health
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
            self.parts.configuration.write(key, expected, value, within).await
        })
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
        Box::pin(self.parts.configuration.write(key, ExpectedVersion::Anything, Some(value), within))
    }

    /// Carries out an operator's order about a node, unless the key has changed meanwhile.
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

    /// Subscribes to the reports about these writes on the topic `control`: see [`ConfigWriteStep`]. At most `queue_len_max`
    /// reports wait.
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

    /// Waits until the node's actors have ended. Returns the reason if an actor failed repeatedly or consensus failed, and
    /// `None` if the node was stopped.
    pub fn ended(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async move {
            let ended = self.parts.lifecycle.actors_ended().await?;
            if let Some(why) = self.parts.lifecycle.failure() {
                return Some(why.clone());
            }
            match ended {
                SupervisorExit::Stopped { .. } => None,
                SupervisorExit::TooManyRestarts(why) => Some(why.to_string()),
                SupervisorExit::Killed => Some("the node's supervisor was killed".to_owned()),
            }
        })
    }

    /// Returns true if the node ended in order to be started again. Its data directory was older than other nodes remember,
    /// so it continues as a node that lost its data.
    pub fn needs_restart(&self) -> bool {
        self.parts.lifecycle.needs_restart()
    }

    /// Reports a node at this address of a cluster port. The view no longer excludes it, if [`Self::node_down`] did so.
    pub fn node_up(&self, address: &str) {
        let view = self.parts.members.view();
        for seen in view.nodes.iter().filter(|seen| seen.info.address == address) {
            self.parts.members.node_up(seen.name(), None);
        }
        self.parts.transport.add_seed(address);
    }

    /// Stops waiting for unreachable members of this node's former cluster. The node then founds a new, empty cluster
    /// without them, unless it meets a living cluster. Returns false, and changes nothing, if the node was not waiting.
    pub fn found_without_missing(&self) -> bool {
        let waited_for_arbiter =
            self.parts.arbitration.as_ref().is_some_and(|it| it.order_founding(&self.parts));
        self.parts.admission.ignore_missing_members() || waited_for_arbiter
    }

    /// Returns the other cluster of the same name that this node has met, if neither cluster may be dropped automatically.
    pub fn rival(&self) -> Option<RivalCluster> {
        self.parts.admission.rival()
    }

    /// Leaves this node's cluster, sets its data on disk aside, and joins the other cluster of the same name that it met.
    /// Returns false, and changes nothing, if it met none.
    pub fn join_rival(&self) -> bool {
        recovering::join_rival(&self.parts)
    }

    /// Replaces the seeds, which are addresses of cluster ports. The discovery of seeds continues, and known nodes stay
    /// known.
    pub fn set_seeds(&self, seeds: Vec<String>) {
        let former = self.parts.members.seeds();
        let refusing = if former.discover.is_some() { Vec::new() } else { seeds.clone() };
        self.parts.admission.reset_refusals(refusing);
        self.parts.members.set_seeds(Seeds { fixed: seeds, ..former });
    }

    /// Treats a node as gone: ends its session and removes it from this node's view. After [`NODE_DOWN_FOR`], or after
    /// [`Self::node_up`], gossip about the node counts again, so a living node returns by itself.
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

    /// Ends the node because of a permanent failure. Other nodes take over after its lease has expired.
    pub fn fail(&self, why: String) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.parts.lifecycle.fail(why).await;
        })
    }

    /// Ends a simulated node as the end of its process would. It hands nothing over, and runs no hooks.
    pub fn kill(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let lifecycle = &self.parts.lifecycle;
            lifecycle.begin_stopping();
            lifecycle.close_workers();
            lifecycle.end_tasks();
            lifecycle.kill_actors();
            self.parts.runtime.replication.stop();
            self.parts.raft.stop().await;
        })
    }

    /// Checks that this node serves everything that it should.
    ///
    /// # Errors
    /// The reason why it does not.
    pub fn ready(&self) -> Result<(), NotReady> {
        let parts = &self.parts;
        let arbiter_obstacle = || parts.arbitration.as_ref()?.obstacle();
        let refusal = || {
            if let Some(why) = arbiter_obstacle() {
                return why;
            }
            if let Some(rival) = parts.admission.rival() {
                return format!(
                    "{} belongs to another cluster of the same name: see `tumen doctor`",
                    rival.address
                );
            }
            let why = parts
                .runtime
                .lease
                .refusal()
                .map_or_else(|| "no leader has answered yet".to_owned(), |why| why.to_string());
            recovering::recovery_hint(parts).map_or_else(|| why.clone(), |hint| format!("{why}; {hint}"))
        };

        if parts.lifecycle.is_ending_tasks() {
            return Err(NotReady::Stopping);
        }

        let Some(snapshot) = parts.view.snapshots.newest() else {
            // A new node first sends its lease request to itself, and that refusal explains nothing.
            let is_new = recovering::lineage(parts).is_none() && parts.transport.sessions().is_empty();
            let why = || if is_new { "this node is not in a cluster yet".to_owned() } else { refusal() };
            // A node finds its cluster through the arbiter, so a failure there explains why it meets nobody.
            let obstacle = parts.arbitration.as_ref().and_then(|it| it.failure());
            let obstacle = obstacle.or_else(|| parts.admission.founding_obstacle()).or_else(arbiter_obstacle);
            return Err(NotReady::NoPlan(obstacle.unwrap_or_else(why)));
        };
        if snapshot.member(parts.id.node.as_str()).is_none_or(|member| *member.id() != parts.id) {
            let unknown = parts.runtime.replication.cluster_kinds().known().numbering_of(&snapshot).err();
            return Err(NotReady::NotMember(unknown.map_or_else(refusal, |why| why.to_string())));
        }

        if !parts.runtime.lease_guard.is_open() {
            return Err(NotReady::NoLease(refusal()));
        }
        if !parts.identity.info.is_caller() && parts.arbitration.as_ref().is_some_and(|it| !it.has_written())
        {
            let why = arbiter_obstacle()
                .unwrap_or_else(|| "it has not written the arbiter's record yet".to_owned());
            return Err(NotReady::NoLease(why));
        }
        if !parts.configuration.is_up_to_date(snapshot.cluster) {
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
        if let Some((partition, why)) = unreadable.first_key_value() {
            let count = unreadable.len();
            let partition = *partition;
            let why = why.clone();
            return Err(NotReady::Unreadable { count, partition, why });
        }

        let progress = parts.runtime.progress.borrow().clone();
        if progress.version < snapshot.version || !progress.is_complete() {
            let failing = progress.failing.values().next().cloned();
            return Err(NotReady::Starting { running: progress.running, wanted: progress.wanted, failing });
        }

        match parts.runtime.replication.completeness().check_caught_up(&snapshot) {
            Some((whole, all)) => Err(NotReady::Copying { whole, all }),
            None => Ok(()),
        }
    }

    /// The members' reports about workers that don't start.
    pub fn failed_starts(&self) -> tumen_core::cluster::failed_starts::Reports {
        let snapshot = self.parts.view.snapshots.newest();
        snapshot.map(|it| placement_reports::failed_starts(&self.parts, &it)).unwrap_or_default()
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
        let voting = self.parts.view.voters(&consensus);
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

    /// Stops the node gracefully: it hands over its partitions and its leadership, returns its lease, and ends. The stop
    /// deadline limits all of this; other nodes take over the rest after the node has ended.
    pub fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            stopping::stop(&self.parts).await;
        })
    }
}
