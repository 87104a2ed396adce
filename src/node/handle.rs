//! The handle of a running node: its parts, its identity and its end. The folder `api` adds the rest of its public methods.

use std::any::{Any, type_name};
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

#[cfg(feature = "http")]
use axum::Router;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tumen_actors::names::Names;
use tumen_actors::node::{NotReady, Runtime};
use tumen_actors::opaque::Opaque;
use tumen_actors::partitions::router::CallOptions;
use tumen_actors::streams::Streams;
use tumen_core::cluster::deploys::programs::PartitionKind;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::{NodeBoot, NodeName};

#[cfg(feature = "http")]
use super::backup::consistent_snapshots::ConsistentSnapshots;
#[cfg(feature = "http")]
use super::backup::restored_messages::RestoredMessages;
use super::backup::restores::Restores;
#[cfg(feature = "http")]
use super::backup::worker_state::Backups;
use super::children::declarations::Declarations;
use super::children::name_client::NameClient;
use super::children::shards::ShardClient;
use super::children::supervision::restart::Restarts;
use super::children::supervision::tree::Trees;
use super::configuration::cluster_settings::ClusterSettings;
use super::configuration::cluster_wide::ConfigClient;
use super::deploys::readiness::Readiness;
use super::deploys::removed_workers::RemovedWorkers;
use super::deploys::stop_report::{self, Dropped};
#[cfg(feature = "entities")]
use super::entities::entity_events::EventRequests;
#[cfg(feature = "entities")]
use super::entities::entity_records::EntityClient;
#[cfg(feature = "entities")]
use super::entities::index_client::IndexClient;
use super::entities::purge::Purges;
#[cfg(feature = "entities")]
use super::entities::waiting_queries::WaitingQueries;
use super::health::events::EventLog;
use super::health::load::Loads;
use super::health::margin::Margins;
use super::health::node_views::Views;
use super::health::round_trips::RoundTrips;
use super::health::top::Tops;
use super::membership::cluster_client::ClusterClient;
#[cfg(feature = "entities")]
use super::messages::client::MessageClient;
use super::optional::{BackupParts, EntityParts};
use super::placement::draining::NodeOrders;
use super::placement::load_survey::LoadSurveys;
use super::recovery::set_aside::SetAsideData;
use super::resources::Resources;
use super::security::secrets::Secrets;
use super::server::Server;
use super::sockets::Sockets;
use super::topics::topic::ExchangeGate;
use super::workers::calls::WorkerClient;
use super::workers::message_names::MessageSender;
use super::workers::partition_client::PartitionClient;
use crate::config::Config;
use crate::entity_kinds::OwnKinds;
use crate::error::{Error, Result};
use crate::json::JsonInterface;
use crate::timers::log::ScheduleLog;

/// Minimum time that in-flight HTTP requests have to finish, regardless of how long the node took to hand over.
const HTTP_STOP_MIN: Duration = Duration::from_millis(500);

/// A running node. Clones are cheap and refer to the same node. The node runs until [`Node::stop`], even if all handles are
/// dropped.
///
/// A process has at most one node on the real network.
///
/// | To | Write |
/// |---|---|
/// | [start a node](#building-a-node) | `Node::builder("shop", "node-1").register::<Cart>().start().await?` |
/// | [call an entity](#entities) | `node.entity::<Cart>(key).add(item).await?` |
/// | [call a worker](#workers) | `node.worker::<Limiter>(key).take().await?` |
/// | [start a child](#children-and-singletons) | `node.spawn_child::<Importer>(name, args).await?` |
/// | [call a child or a singleton](Self::child) | `node.child::<Importer>(name).report().await?` |
/// | [send to a worker or child without a reply](crate::ChildClient::cast) | `node.child::<Importer>(name).cast().line(text)?` |
/// | [publish to all nodes](#groups-presence-and-topics) | `node.topic::<u64>("prices")?.publish(&250).await?` |
/// | [find who holds a name](#names) | `node.lookup(name)?` |
/// | [share a value with all nodes](#shared-configuration) | `node.cluster_config().set("feature", true).await?` |
/// | [watch and operate the cluster](#the-cluster) | `node.health()`, `node.admin()` |
/// | [serve until Ctrl-C or SIGTERM](#this-node) | `node.run_until_signal().await` |
///
/// The [last section](#hand-written-messages) is for messages that you define without the macros.
#[derive(Clone)]
pub struct Node {
    pub(super) inner: Arc<Opaque<Inner>>,
}

pub(super) struct Inner {
    /// True in a test cluster.
    pub(super) is_simulated: bool,
    pub(super) config: Arc<Config>,
    pub(super) runtime: Runtime,
    pub(super) cluster: ClusterClient,
    pub(super) cluster_settings: ClusterSettings,
    pub(super) config_client: ConfigClient,
    pub(super) orders: NodeOrders,
    pub(super) readiness: Arc<Readiness>,
    pub(super) loads: Loads,
    pub(super) views: Views,
    pub(super) margins: Margins,
    pub(super) tops: Tops,
    pub(super) declarations: Declarations,
    pub(super) trees: Trees,
    pub(super) restarts: Restarts,
    pub(super) load_surveys: LoadSurveys,
    pub(super) set_aside: SetAsideData,
    pub(super) purges: Purges,
    pub(super) removed_workers: RemovedWorkers,
    pub(super) round_trips: Arc<RoundTrips>,
    pub(super) worker_client: WorkerClient,
    pub(super) name_client: Arc<NameClient>,
    pub(super) shard_client: Arc<ShardClient>,
    pub(super) exchange: ExchangeGate,
    pub(super) partition_client: PartitionClient,
    pub(super) entity_kinds: OwnKinds,
    pub(super) entity_parts: EntityParts,
    pub(super) reply_streams: Arc<Streams>,
    #[cfg_attr(not(feature = "http"), expect(dead_code, reason = "only the HTTP interface reads it"))]
    pub(super) backup_parts: BackupParts,
    pub(super) restores: Restores,
    pub(super) message_sender: Arc<MessageSender>,
    #[cfg_attr(not(feature = "http"), expect(dead_code, reason = "only the HTTP interface reads it"))]
    pub(super) json: JsonInterface,
    #[cfg_attr(not(feature = "http"), expect(dead_code, reason = "only the HTTP interface reads it"))]
    pub(super) http_routers: Arc<dyn HttpRouters>,
    pub(super) resources: Resources,
    pub(super) secrets: Secrets,
    /// Stops the node's tasks outside the runtime.
    pub(super) stopping: CancellationToken,
    /// Cancelled when a stop is requested, before its delay.
    pub(super) stop_requested: CancellationToken,
    /// Cancels the watches of entities, which work until the runtime has stopped.
    pub(super) stopped: CancellationToken,
    /// Cancelled when a stopping node has nothing left to hand over, and at the latest with `stopped`.
    pub(super) handed_over: CancellationToken,
    /// The cluster port. It is opened first and closed last, so that a rejected connection proves that the process has
    /// exited.
    pub(super) listener: Mutex<Option<std::net::TcpListener>>,
    pub(super) http: OnceLock<Server>,
    pub(super) sockets: Sockets,
    /// The node's numbered events.
    pub(super) event_log: EventLog,
    pub(super) schedule_log: ScheduleLog,
}

/// Creates routers for a running node, under the application's rules for clients. The module `http` implements it.
pub(crate) trait HttpRouters: Any + Send + Sync {
    /// Returns tumen's routes, for a server of the application.
    #[cfg(feature = "http")]
    fn for_own_server(self: Arc<Self>, node: &Node) -> Router;

    /// Returns the routes that the node's port would have.
    #[cfg(all(feature = "http", feature = "testing"))]
    fn without_port(self: Arc<Self>, node: &Node) -> Router;
}

/// The parts of a node. None of them knows the node.
impl Node {
    #[inline]
    pub(crate) fn cluster(&self) -> &ClusterClient {
        &self.inner.cluster
    }

    #[inline]
    pub(crate) fn cluster_settings(&self) -> &ClusterSettings {
        &self.inner.cluster_settings
    }

    #[inline]
    pub(crate) fn config_client(&self) -> &ConfigClient {
        &self.inner.config_client
    }

    #[inline]
    pub(crate) fn orders(&self) -> &NodeOrders {
        &self.inner.orders
    }

    #[inline]
    pub(crate) fn readiness(&self) -> &Readiness {
        &self.inner.readiness
    }

    #[inline]
    pub(crate) fn shard_client(&self) -> &Arc<ShardClient> {
        &self.inner.shard_client
    }

    pub(crate) fn loads(&self) -> &Loads {
        &self.inner.loads
    }

    pub(crate) fn views(&self) -> &Views {
        &self.inner.views
    }

    pub(crate) fn margins(&self) -> &Margins {
        &self.inner.margins
    }

    pub(crate) fn tops(&self) -> &Tops {
        &self.inner.tops
    }

    pub(crate) fn declarations(&self) -> &Declarations {
        &self.inner.declarations
    }

    pub(crate) fn trees(&self) -> &Trees {
        &self.inner.trees
    }

    pub(crate) fn restarts(&self) -> &Restarts {
        &self.inner.restarts
    }

    pub(crate) fn load_surveys(&self) -> &LoadSurveys {
        &self.inner.load_surveys
    }

    pub(crate) fn set_aside(&self) -> &SetAsideData {
        &self.inner.set_aside
    }

    pub(crate) fn purges(&self) -> &Purges {
        &self.inner.purges
    }

    pub(crate) fn removed_workers(&self) -> &RemovedWorkers {
        &self.inner.removed_workers
    }

    #[inline]
    pub(crate) fn worker_client(&self) -> &WorkerClient {
        &self.inner.worker_client
    }

    #[inline]
    pub(crate) fn name_client(&self) -> &NameClient {
        &self.inner.name_client
    }

    #[inline]
    pub(crate) fn exchange(&self) -> &ExchangeGate {
        &self.inner.exchange
    }

    #[inline]
    pub(crate) fn partition_client(&self) -> &PartitionClient {
        &self.inner.partition_client
    }

    pub(crate) fn entity_kinds(&self) -> &OwnKinds {
        &self.inner.entity_kinds
    }

    pub(crate) fn entity_parts(&self) -> &EntityParts {
        &self.inner.entity_parts
    }

    #[inline]
    pub(crate) fn restores(&self) -> &Restores {
        &self.inner.restores
    }

    #[inline]
    pub(crate) fn message_sender(&self) -> &MessageSender {
        &self.inner.message_sender
    }

    pub(crate) fn reply_streams(&self) -> &Arc<Streams> {
        &self.inner.reply_streams
    }

    pub(crate) fn sockets(&self) -> &Sockets {
        &self.inner.sockets
    }

    /// Returns the token that is cancelled when the node begins to hand over its work.
    pub(crate) fn handing_over(&self) -> &CancellationToken {
        &self.inner.stopping
    }

    /// Completes once a stopping node has nothing left to hand over.
    #[cfg(all(feature = "entities", feature = "http"))]
    pub(crate) async fn handed_over(&self) {
        self.inner.handed_over.cancelled().await;
    }

    /// Returns the node's events, which are numbered and kept for a while.
    pub(crate) fn event_log(&self) -> &EventLog {
        &self.inner.event_log
    }

    pub(crate) fn schedule_log(&self) -> &ScheduleLog {
        &self.inner.schedule_log
    }

    pub(crate) fn secrets(&self) -> &Secrets {
        &self.inner.secrets
    }

    pub(crate) fn names(&self) -> &Names {
        self.runtime().names()
    }
}

#[cfg(feature = "entities")]
impl Node {
    #[inline]
    pub(crate) fn entity_client(&self) -> &EntityClient {
        &self.inner.entity_parts.client
    }

    #[inline]
    pub(crate) fn event_requests(&self) -> &EventRequests {
        &self.inner.entity_parts.events
    }

    pub(crate) fn waiting_queries(&self) -> &WaitingQueries {
        &self.inner.entity_parts.waiting_queries
    }

    #[inline]
    pub(crate) fn message_client(&self) -> &MessageClient {
        &self.inner.entity_parts.messages
    }

    pub(crate) fn index_client(&self) -> &IndexClient {
        &self.inner.entity_parts.indexes
    }
}

#[cfg(feature = "http")]
impl Node {
    #[inline]
    pub(crate) fn backups(&self) -> &Backups {
        &self.inner.backup_parts.backups
    }

    #[inline]
    pub(crate) fn round_trips(&self) -> &RoundTrips {
        &self.inner.round_trips
    }

    pub(crate) fn json(&self) -> &JsonInterface {
        &self.inner.json
    }

    #[inline]
    pub(crate) fn consistent_snapshots(&self) -> &ConsistentSnapshots {
        &self.inner.backup_parts.consistent_snapshots
    }

    pub(crate) fn restored_messages(&self) -> &RestoredMessages {
        &self.inner.backup_parts.restored_messages
    }

    pub(crate) fn http_routers(&self) -> Arc<dyn HttpRouters> {
        Arc::clone(&self.inner.http_routers)
    }

    /// Keeps the HTTP server, so that it stops with the node. A node has at most one.
    pub(crate) fn keep_server(&self, server: Server) {
        drop(self.inner.http.set(server));
    }
}

impl Node {
    /// Returns the node's name together with its boot id, which identifies this run of the node's process.
    pub fn id(&self) -> &NodeBoot {
        self.inner.runtime.id()
    }

    /// Returns the node's name.
    pub fn name(&self) -> &NodeName {
        &self.id().node
    }

    /// Returns the node's configuration.
    pub fn config(&self) -> &Config {
        &self.inner.config
    }

    /// Returns the address at which other nodes reach this node's cluster port, as `host:port`.
    pub fn address(&self) -> &str {
        &self.inner.runtime.info().address
    }

    /// Returns the address of this node's HTTP interface, if it has one.
    pub fn http_address(&self) -> Option<SocketAddr> {
        let mut address = self.inner.http.get().map(Server::address)?;
        // Programs connect to this address, and a container may have no IPv6 on its loopback interface.
        if address.ip().is_unspecified() && self.config().is_dual_stack("http") {
            address.set_ip(std::net::Ipv4Addr::UNSPECIFIED.into());
        }
        Some(address)
    }

    /// Returns whether the node hosts workers of this kind.
    pub fn hosts(&self, kind: &str) -> bool {
        self.runtime().info().runs(PartitionKind::Worker(kind))
    }

    /// Returns the newest snapshot (committed partition assignment) that this node knows, or `None` if it knows none
    /// yet.
    #[doc(alias("GetCluster", "partition map"))]
    #[doc(alias("AssignmentCoordinator", "PartitionCoordinator", "update_state"))]
    pub fn snapshot(&self) -> Option<Arc<Snapshot>> {
        self.runtime().snapshots().newest()
    }

    /// Returns the wall-clock time, in whole milliseconds. In a test cluster it follows the virtual time, which
    /// [`SystemTime::now`] does not.
    ///
    /// ```no_run
    /// # use {std::time::Duration, tumen::prelude::*};
    /// # async fn f(node: Node) -> Result<()> {
    /// let expires_at = node.now() + Duration::from_secs(900);
    /// # Ok(()) }
    /// ```
    pub fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_millis(self.runtime().lease_guard().clock().unix().0)
    }

    /// Returns the resource of this type that [`Builder::provide`](crate::Builder::provide) gave the node. Handlers use
    /// `cx.get::<T>()`.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # struct Database;
    /// # async fn f(node: Node) -> Result<()> {
    /// let database = node.resource::<Database>()?; // the value of `.provide(Database)`
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The node has no such resource. This counts as a failure rather than a rejection, because another deploy can fix
    /// it.
    pub fn resource<T: Send + Sync + 'static>(&self) -> Result<Arc<T>> {
        self.inner.resources.get().ok_or_else(|| {
            Error::unable(format_args!(
                "{} has no resource of the type {}; pass one to Builder::provide on all nodes",
                self.name(),
                type_name::<T>()
            ))
        })
    }

    /// Only for the package `tumen-cli`; it may change in every version.
    #[doc(hidden)]
    pub fn runtime(&self) -> &Runtime {
        &self.inner.runtime
    }

    /// Waits until the node is ready: it is a member, knows the partition assignment, has a lease, and serves all its
    /// partitions. There is no deadline, so a node with seeds waits until one of them responds. [`Node::not_ready`]
    /// tells you what the node is waiting for.
    ///
    /// This method then waits up to 5 s for the builder's singletons to claim their names, so that messages to them are
    /// queued until they start.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(builder: tumen::Builder) -> Result<()> {
    /// let node = builder.start().await?;
    /// node.ready().await?; // before the first call
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The node is stopped or terminates while you wait. For example, a node terminates if every seed has rejected it
    /// for ten seconds for a permanent reason, such as a different cookie.
    pub async fn ready(&self) -> Result<()> {
        self.serving().await?;
        if !self.declarations().wait_for_names().await {
            return self.ended().await.and(Err(Error::Stopped));
        }
        Ok(())
    }

    /// As [`Self::ready`], for the tasks that request the builder's singletons and sets.
    pub(super) async fn serving(&self) -> Result<()> {
        tokio::select! {
            biased;
            ready = self.readiness().wait() => ready,
            result = self.ended() => result.and(Err(Error::Stopped)),
        }
    }

    /// Returns why the node does not serve all its partitions, or `None` if it does. The node keeps retrying
    /// automatically. If the node hasn't joined a cluster yet, the reason lists the addresses at which it found no
    /// other node, each with the cause and the time of the next attempt.
    pub fn not_ready(&self) -> Option<NotReady> {
        self.readiness().not_ready()
    }

    /// Returns the options that [`Node::call`] uses: the configured deadline.
    #[inline]
    pub fn call_options(&self) -> CallOptions {
        self.partition_client().call_options()
    }

    /// Stops the node gracefully. The node hands over its partitions and its leadership, releases its lease and shuts
    /// down. Other nodes take over immediately. If the node cannot hand over everything within
    /// [`Config::stop_deadline`](crate::config::Config), other nodes take over the rest after that deadline.
    ///
    /// Before the handover, the node keeps serving for [`Config::stop_delay`](crate::config::Config) while it reports
    /// that it is not ready. After the stop, [`Self::ended`] returns an error if the node could not store its final
    /// copy in the arbiter.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(node: Node, server: impl Future) -> Result<()> {
    /// server.await; // its open requests still need the node
    /// node.stop().await;
    /// # Ok(()) }
    /// ```
    pub async fn stop(&self) {
        let delay = self.config().stop_delay;
        let is_first_request = self.readiness().begin_shutdown();
        self.sockets().handle_stop(delay);
        self.inner.stop_requested.cancel();
        if is_first_request && !delay.is_zero() {
            tracing::info!(node = %self.id(), ?delay, "node stops after the delay, /ready returns 503 until then");
            // A node that has already terminated serves nothing, so there is no reason to wait.
            drop(tokio::time::timeout(delay, self.ended()).await);
        }
        if is_first_request {
            self.sockets().wait_after(delay).await;
        }

        let is_first_stop = !self.inner.stopping.is_cancelled();
        let dropped_before = Dropped::read(self.runtime());
        let begun = Instant::now();
        self.inner.stopping.cancel();
        // The HTTP interface keeps running during the stop. `GET /ready` reports that the node is not ready; workers on
        // other nodes serve all other requests.
        let finish_requests = async {
            self.inner.handed_over.cancel();
            if let Some(http) = self.inner.http.get() {
                http.drain(self.config().call_deadline).await;
            }
        };
        self.runtime().stop_after(Box::pin(finish_requests)).await;
        self.inner.stopped.cancel();

        let mut aborted_connections = 0;
        if let Some(http) = self.inner.http.get() {
            let left = self.config().stop_deadline.saturating_sub(begun.elapsed());
            aborted_connections = http.stop(left.max(HTTP_STOP_MIN)).await;
        }
        drop(self.inner.listener.lock().take());
        #[cfg(feature = "otlp")]
        crate::telemetry::otlp::flush().await;

        if is_first_stop {
            stop_report::log(self.runtime(), &dropped_before, aborted_connections);
        }
    }

    /// Waits until [`Self::stop`] is called, or the node terminates on its own. Calls, watches and presence keep
    /// working while the node stops.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(node: Node, work: impl Future) {
    /// tokio::select! {
    ///     biased;
    ///     () = node.stopping() => println!("continue on another node"),
    ///     _ = work => {}
    /// }
    /// # }
    /// ```
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        let node = self.clone();
        async move { drop(node.inner.stop_requested.run_until_cancelled(node.ended()).await) }
    }

    /// Waits until the node has terminated, either because it was stopped or because one of its actors crashed
    /// repeatedly.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(node: Node) -> Result<()> {
    /// if let Err(why) = node.ended().await {
    ///     eprintln!("the node has failed: {why}");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::Ended`] describes the actor's failure. Other nodes take over the node's partitions after its lease has
    /// expired.
    /// [`Error::System`]: the node was stopped, and could not store the last copy of the children in its arbiter.
    pub async fn ended(&self) -> Result<()> {
        match self.runtime().ended().await {
            Some(reason) => Err(Error::Ended(self.config().with_fresh_start_advice(reason))),
            None => self.stop_outcome(),
        }
    }

    /// Returns an error if the stop may have lost what the arbiter was to keep.
    pub(super) fn stop_outcome(&self) -> Result<()> {
        let Some(reason) = self.runtime().last_copy_failure() else { return Ok(()) };
        let what = "the node has stopped without storing the last copy of the children, so their latest changes may be lost";
        Err(Error::System { what, why: std::io::Error::other(reason) })
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Node({})", self.id())
    }
}

impl Node {
    /// Kills a simulated node, as if its process had died.
    pub(crate) fn kill(&self) -> impl Future<Output = ()> + Send + use<> {
        self.inner.stopping.cancel();
        self.inner.stopped.cancel();
        let node = self.clone();
        async move { node.runtime().kill().await }
    }
}
