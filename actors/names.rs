//! Cluster-wide names, supervised children and singletons. Directories record who holds each name; a directory is replicated
//! like any other partition.
//!
//! ```text
//!  claim, start_child ─▶ DirectoryWorker (primary) ─ log ─▶ replicas ─▶ NameTable, on every node ◀─ lookup, meta
//!                              ▲ Commit                                     │ each step
//!                        DirectoryAgent ◀───────────────────────────────────┘
//!                              │ commands        ▲ reports
//!                              ▼                 │
//!                        DistributedSupervisor of a node ─▶ ChildActor × n ◀─ call by name
//! ```
//!
//! | Part | State and task |
//! |---|---|
//! | [`table`], `log_follower` | all names of the cluster, read without waiting |
//! | `directory_client` | requests to the directories |
//! | [`registry`], `local_actors` | actors of this node, and the names that they hold |
//! | `messenger`, `queue` | messages to actors, queued while a name has no holder |
//! | [`mailbox`] | the limit of the messages that wait for one actor |
//! | `children`, [`distributed_supervisor`] | children: requests from any node, and those that run on this one |
//! | [`mover`], `start_gate` | the pace at which children move and start |
//! | [`trees`], [`name_monitor`] | children that own children, and the ends of a name's holders |
//! | `reclaim` | claims names again after the node has joined another cluster, or a directory has lost them |
//! | `roll_call` | delays the starts after such a loss |
//! | [`aliases`] | the former names of singletons that wait for their rename |

pub mod children;
pub mod delivery;
mod failure;
pub mod registry;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dashmap::DashMap;
use futures_util::future::BoxFuture;
use ractor::ActorCell;
use tokio::sync::broadcast;
use tumen_core::call_chain::CallChain;
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{Kind, NodeBoot, NodeName, PartitionId};
use tumen_core::names::children::placement_registry::PlacementRegistry;
use tumen_core::names::registry::directory::DirectoryEvent;
use tumen_core::names::registry::request::Request;
use tumen_core::names::{ActorAddress, Claim, FencingToken, Meta, Name, Reason, Specification};
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::supervision::ActorName;

use self::children::aliases::Aliases;
use self::children::child::ChildKinds;
pub use self::children::departing_children::{DepartingChildren, has_children_for_others};
use self::children::directory_agent::SupervisionContext;
pub(crate) use self::children::distributed_supervisor::AppliedCallback;
use self::children::distributed_supervisor::DistributedSupervisor;
use self::children::handovers::Handovers;
use self::children::mover::Mover;
use self::children::requests::Children;
use self::children::roll_call::RollCall;
use self::children::start_gate::StartGate;
use self::children::supervision_link::{DistributedSupervisorMsg, SupervisionLink};
use self::children::trees::Trees;
use self::delivery::mailbox::hosted::{Converted, HostedMailbox};
use self::delivery::messenger::Messenger;
pub use self::delivery::messenger::{Recipient, is_called_by_set};
pub use self::failure::{NameFailure, WAITING_ON_NODE_BYTES_MAX, WAITING_ON_NODE_MAX};
use self::registry::conflicts::NameLost;
use self::registry::directory_client::DirectoryClient;
use self::registry::local_actors::LocalActors;
use self::registry::log_follower::LogFollower;
use self::registry::name_monitor::NameMonitor;
pub(crate) use self::registry::peer_requests::StopStage;
use self::registry::peer_requests::{PeerReply, PeerRequest, PeerRequests};
use self::registry::pending_reclaims::PendingReclaims;
use self::registry::reclaim::Reclaimer;
pub use self::registry::table::{NameEntry, NameHolder, NameTable};
use self::registry::{Registry, RegistryActor, RegistryMsg};
use crate::actor_port::ActorPort;
use crate::caller::changes;
use crate::calls::delivery::Delivery;
use crate::calls::invariant_monitor::InvariantMonitor;
use crate::clock::Clock;
use crate::cluster::LeaseGuard;
use crate::cluster::config_store::ConfigStore;
use crate::cluster::snapshots::Snapshots;
use crate::opaque::Opaque;
use crate::partitions::router::CallOptions;
use crate::partitions::{Router, WorkerTable};
use crate::supervision::Overseer;
use crate::task::boxed_in_place;
use crate::transport::{Deadline, Service, Transport};

/// The cluster's names, as one node serves them. Cheap to clone.
#[derive(Clone)]
pub struct Names {
    parts: Arc<Opaque<Parts>>,
}

/// The parts that serve names. [`Names`] passes each request to one of them.
struct Parts {
    table: NameTable,
    actors: LocalActors,
    directories: DirectoryClient,
    peers: PeerRequests,
    registry: Registry,
    messenger: Messenger,
    children: Children,
    trees: Trees,
    mover: Mover,
    handovers: Arc<Handovers>,
    supervisor: DistributedSupervisor,
    supervision_link: Arc<SupervisionLink>,
    reclaimer: Reclaimer,
    aliases: Aliases,
    overseer: Overseer,
}

/// The parts of the node that names depend on.
pub(crate) struct Dependencies {
    pub(crate) me: NodeBoot,
    pub(crate) table: NameTable,
    pub(crate) kinds: ChildKinds,
    pub(crate) configuration: ConfigStore,
    pub(crate) rebalance_after: Option<Duration>,
    pub(crate) placements: PlacementRegistry,
    pub(crate) snapshots: Snapshots,
    pub(crate) router: Router,
    pub(crate) worker_table: WorkerTable,
    pub(crate) lease_guard: LeaseGuard,
    pub(crate) transport: Transport,
    pub(crate) clock: Clock,
    pub(crate) on_applied: AppliedCallback,
    pub(crate) invariant_monitor: InvariantMonitor,
    pub(crate) each_side_serves: bool,
}

/// Figures of one node about names, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Figures {
    /// Number of names in the whole cluster that this node knows, those of children included.
    pub known: usize,
    /// Number of names that actors of this node hold or are claiming, without those of children.
    pub held: usize,
    /// Number of children that run here.
    pub children: usize,
    /// Number of these children that are singletons: they are always restarted.
    pub singletons: usize,
    /// Number of directories that this node leads.
    pub directories: usize,
    /// Number of requests that directories refused while this node led them.
    pub refused: u64,
    /// Number of restarts, after a failure of a child or of its node, in directories while this node led them.
    pub restarts: u64,
}

/// The node starts the parts and informs them.
impl Names {
    /// Creates the names of this node. From now on it accepts commands, reports and calls from other nodes.
    pub(crate) fn new(dependencies: Dependencies) -> Self {
        let Dependencies {
            me,
            table,
            kinds,
            configuration,
            rebalance_after,
            placements,
            snapshots,
            router,
            worker_table,
            lease_guard,
            transport,
            clock,
            on_applied,
            each_side_serves,
            invariant_monitor,
        } = dependencies;

        // Deadlines of calls and pauses before restarts follow the application's time.
        let clock = clock.running();
        let actors = LocalActors::default();
        let overseer = lease_guard.overseer().clone();
        let running_children = Arc::default();
        let reclaims = Arc::new(PendingReclaims::default());

        let directories = DirectoryClient {
            me: me.clone(),
            table: table.clone(),
            router: router.clone(),
            reclaims: Arc::clone(&reclaims),
        };
        let supervision_link = Arc::new(SupervisionLink {
            me: me.clone(),
            snapshots: snapshots.clone(),
            transport: transport.clone(),
            supervisor: ActorPort::default(),
            agents: DashMap::new(),
            start_gate: StartGate::default(),
        });
        let peers = PeerRequests {
            link: Arc::clone(&supervision_link),
            handovers: Arc::default(),
            lost_until: Arc::default(),
            running_children: Arc::clone(&running_children),
            stop_stage: Arc::default(),
            reclaims: Arc::clone(&reclaims),
            me: me.clone(),
            table: table.clone(),
            actors: actors.clone(),
            snapshots: snapshots.clone(),
            transport: transport.clone(),
            each_side_serves,
        };

        let handovers = Arc::new(Handovers::new(peers.clone(), directories.clone(), overseer.clone()));
        let registry =
            Registry::new(me.clone(), actors.clone(), directories.clone(), lease_guard.clone(), clock);
        let messenger = Messenger::new(
            Arc::clone(&supervision_link),
            table.clone(),
            actors.clone(),
            Arc::clone(&reclaims),
            router.clone(),
            lease_guard.clone(),
            clock,
        );

        let children = Children {
            me: me.clone(),
            kinds: kinds.clone(),
            table: table.clone(),
            directories: directories.clone(),
            snapshots,
            link: Arc::clone(&supervision_link),
        };
        let mover = Mover {
            configuration,
            table: table.clone(),
            link: Arc::clone(&supervision_link),
            children: children.clone(),
            peers: peers.clone(),
            clock,
            rebalance_after,
            restore_pause: lease_guard.restore_pause().clone(),
            stop_time: Arc::default(),
            memory: Arc::default(),
        };
        let trees = Trees {
            table: table.clone(),
            directories: directories.clone(),
            children: children.clone(),
            link: Arc::clone(&supervision_link),
            restore_pause: lease_guard.restore_pause().clone(),
        };

        let context = SupervisionContext {
            handovers: Arc::clone(&handovers),
            messenger: messenger.clone(),
            roll_call: RollCall { peers: peers.clone(), directories: directories.clone() },
            invariant_monitor,
            link: Arc::clone(&supervision_link),
            table: table.clone(),
            placements,
            router,
            worker_table,
            lease_guard,
            clock,
        };
        let supervisor = DistributedSupervisor::new(
            running_children,
            kinds,
            actors.clone(),
            Arc::clone(&reclaims),
            context,
            on_applied,
            each_side_serves,
        );

        let reclaimer = Reclaimer {
            me,
            table: table.clone(),
            actors: actors.clone(),
            reclaims,
            directories: directories.clone(),
            peers: peers.clone(),
            registry: registry.clone(),
            supervisor: supervisor.clone(),
            messenger: messenger.clone(),
            each_side_serves,
            last_snapshot: Arc::default(),
            runtime: tokio::runtime::Handle::current(),
        };

        transport.serve(Service::Supervision, supervision_link.clone());
        transport.serve(Service::Directory, Arc::new(peers.clone()));
        transport.serve(Service::Application, Arc::new(messenger.clone()));

        let parts = Parts {
            table,
            actors,
            directories,
            peers,
            registry,
            messenger,
            children,
            trees,
            mover,
            handovers,
            supervisor,
            supervision_link,
            reclaimer,
            aliases: Aliases::default(),
            overseer,
        };
        Self { parts: Arc::new(parts) }
    }

    /// Creates the registry's actor. Its port is [`Self::registry_port`].
    pub(crate) fn registry_actor(&self) -> RegistryActor {
        let Parts { registry, directories, peers, .. }: &Parts = &self.parts;
        let follower = LogFollower {
            me: directories.me.clone(),
            table: directories.table.clone(),
            router: directories.router.clone(),
            peers: peers.clone(),
        };
        RegistryActor::new(registry.clone(), follower)
    }

    pub(crate) fn registry_port(&self) -> &ActorPort<RegistryMsg> {
        self.parts.registry.port()
    }

    /// Returns the actor that supervises this node's children. Its port is [`Self::supervisor_port`].
    pub(crate) fn distributed_supervisor(&self) -> DistributedSupervisor {
        self.parts.supervisor.clone()
    }

    pub(crate) fn supervisor_port(&self) -> &ActorPort<DistributedSupervisorMsg> {
        self.parts.supervisor.port()
    }

    /// Applies a committed snapshot. A node that is not a member of it no longer answers under any name.
    pub(crate) fn handle_snapshot(&self, snapshot: &Arc<Snapshot>) {
        // With an arbiter, a node that is no member can take over too.
        let is_alone =
            snapshot.servers().all(|it| *it.id() == self.parts.peers.me && !it.info.shows(Mark::Arbiter));
        self.parts.overseer.set_alone(is_alone);
        self.parts.table.handle_snapshot(snapshot);
        self.parts.reclaimer.handle_snapshot(snapshot);
        self.parts.messenger.handle_snapshot(snapshot);
        self.registry_port().cast(RegistryMsg::Snapshot(Arc::clone(snapshot)));
        self.supervisor_port().cast(DistributedSupervisorMsg::Snapshot(Arc::clone(snapshot)));
    }

    /// This node left its cluster, and nothing writes to the table any longer. Clears the table, and claims the names
    /// of this node's actors and its children again.
    pub(crate) fn handle_cluster_left(&self) {
        self.parts.reclaimer.handle_cluster_left();
    }

    /// A directory lost too many of its replicas and continues with what is left. Once it serves, this node claims
    /// again everything that it knows of it.
    pub(crate) fn handle_directory_lost(&self, directory: PartitionId) {
        self.parts.reclaimer.handle_directory_lost(directory);
    }

    /// Claims the names again that this node's actors lose, or informs the actors. Runs for as long as the node.
    pub(crate) async fn follow_losses(self) {
        self.parts.reclaimer.follow_losses().await;
    }

    /// Ends and restarts the children of trees together. Runs for as long as the node.
    pub(crate) async fn reconcile_trees(self) {
        self.parts.trees.reconcile().await;
    }

    /// Waits until this node's casts have reached their mailboxes, because it stops.
    pub(crate) async fn flush_casts(&self) {
        self.parts.messenger.flush_casts().await;
    }

    /// Returns whether a cast of this node to another one has not ended, so that it may still return.
    pub(crate) fn has_open_casts(&self) -> bool {
        self.parts.messenger.has_open_casts()
    }

    /// Returns whether a child that has left this node may still fetch its handover.
    pub(crate) fn keeps_handovers(&self) -> bool {
        self.parts.handovers.are_pending()
    }

    /// Ends all waits for a name, because this node stops.
    pub(crate) fn handle_stopped(&self) {
        self.parts.messenger.handle_stopped();
        self.parts.handovers.handle_stopped();
    }

    /// Returns whether this node's stop has ended its waits for names. A failure then says nothing about the name.
    pub fn has_stopped(&self) -> bool {
        self.parts.messenger.has_stopped()
    }

    /// This node begins to stop. Handlers and hooks of children that stop from now on end before `until`.
    pub(crate) fn stop_children_by(&self, until: tokio::time::Instant) {
        self.parts.supervisor.set_node_deadline(until);
        self.parts.mover.stop_by(until);
        *self.parts.peers.stop_stage.lock() = StopStage::Stopping;
    }

    /// The children, workers and entities of this node have ended.
    pub(crate) fn handle_hooks_ended(&self) {
        *self.parts.peers.stop_stage.lock() = StopStage::HooksEnded;
    }

    /// Asks a node with `Mark::KeepsCopy` how far its stop has come. `None`: it did not answer in time.
    pub(crate) async fn stop_stage_of(&self, node: &NodeName, within: Duration) -> Option<StopStage> {
        match tokio::time::timeout(within, self.parts.peers.send(node, &PeerRequest::StopStage)).await {
            Ok(Some(PeerReply::StopStage(stage))) => Some(stage),
            _ => None,
        }
    }

    /// Ends the children that run here, because this node stops, and waits for their hooks.
    pub(crate) async fn stop_children(&self) {
        let (done, ended) = tokio::sync::oneshot::channel();
        self.supervisor_port().cast(DistributedSupervisorMsg::NodeStopping(done));
        // The channel is dropped when all have ended, or at once if no supervisor runs.
        let _ = ended.await;
    }

    /// Returns whether a child that another node could run is running here or starting.
    pub(crate) fn has_children_for_others(&self) -> bool {
        self.parts.children.has_children_for_others()
    }
}

/// Local reads of what the directories have recorded.
impl Names {
    /// Returns this node's replica of all names.
    pub fn table(&self) -> &NameTable {
        &self.parts.table
    }

    /// Subscribes to changes of names.
    pub fn events(&self) -> broadcast::Receiver<Arc<DirectoryEvent>> {
        self.parts.table.events()
    }

    /// Monitors a name from now on.
    pub fn monitor_name(&self, name: Name) -> NameMonitor {
        NameMonitor::new(name, self.parts.directories.clone())
    }

    /// Returns the actor that answers under a name.
    pub fn lookup(&self, name: &Name) -> Option<NameHolder> {
        self.parts.table.lookup(name)
    }

    /// Returns the names with this prefix and their claims, in order, at most `limit`.
    pub fn select(&self, prefix: &[u8], limit: usize) -> Vec<(Name, Claim)> {
        self.parts.table.select(prefix, limit, |_, _| true)
    }

    /// Returns the children whose names have this prefix, in order, at most `limit`.
    pub fn children(&self, prefix: &[u8], limit: usize) -> Vec<(Name, Claim)> {
        self.parts.table.select(prefix, limit, |_, entry| entry.child().is_some())
    }

    /// Returns the metadata of a key. Keys are separate from names.
    pub fn meta(&self, key: &Name) -> Option<Meta> {
        self.parts.table.meta(key)
    }

    /// The first `limit` keys with this prefix, in order, with their metadata.
    pub fn select_meta(&self, prefix: &[u8], limit: usize) -> Vec<(Name, Meta)> {
        self.parts.table.select_meta(prefix, limit)
    }

    /// Present figures of this node.
    pub fn figures(&self) -> Figures {
        let Parts { table, actors, supervisor, supervision_link, .. }: &Parts = &self.parts;
        let (children, singletons) = supervisor.running_counts();
        Figures {
            known: table.len(),
            held: actors.count(),
            children,
            singletons,
            directories: supervision_link.agents.len(),
            refused: table.counters().refused(),
            restarts: table.counters().restarts(),
        }
    }
}

/// Metadata of the cluster: small values under keys. The directory of a key changes them, and each node reads them from its
/// own table.
impl Names {
    /// Sets the metadata of a key. After it returns, this node reads the new value, and other nodes do a moment later.
    /// [`Self::await_visible`] waits for all of them. Repeating the call has no further effect.
    ///
    /// # Errors
    /// The value is too long, the directory is full, or it was unreachable.
    pub fn put_meta<'a>(
        &'a self,
        key: &'a Name,
        value: Bytes,
        within: Duration,
    ) -> BoxFuture<'a, Result<FencingToken, NameFailure>> {
        Box::pin(self.parts.directories.put_meta(key, value, within))
    }

    /// Stores the record of a child's schedules for its instance with this number.
    ///
    /// # Errors
    /// That instance has been replaced, or as [`Self::put_meta`].
    pub fn put_schedules(
        &self,
        child: &Name,
        number: FencingToken,
        value: Bytes,
        within: Duration,
    ) -> BoxFuture<'_, Result<(), NameFailure>> {
        self.send(Request::PutSchedules { name: child.clone(), number, value }, within)
    }

    /// Sends a request to its directory, and waits until this node has applied the result.
    ///
    /// # Errors
    /// The directory refused it, or was unreachable.
    pub fn send(&self, request: Request, within: Duration) -> BoxFuture<'_, Result<(), NameFailure>> {
        Box::pin(async move {
            self.parts.directories.send(&request, Deadline::after(within).instant()).await.map(drop)
        })
    }

    /// Waits until this node has applied all that a directory has logged until now.
    ///
    /// # Errors
    /// The directory was unreachable.
    pub fn catch_up(
        &self,
        directory: PartitionId,
        within: Duration,
    ) -> BoxFuture<'_, Result<(), NameFailure>> {
        Box::pin(self.parts.directories.catch_up(directory, Deadline::after(within).instant()))
    }

    /// Removes the metadata of a key. Returns whether there was any.
    ///
    /// # Errors
    /// The directory was unreachable.
    pub fn remove_meta<'a>(
        &'a self,
        key: &'a Name,
        within: Duration,
    ) -> BoxFuture<'a, Result<bool, NameFailure>> {
        Box::pin(self.parts.directories.remove_meta(key, within))
    }

    /// Waits until every member has applied all that this node knows about a name now.
    ///
    /// # Errors
    /// [`NameFailure::NotVisible`]: a member did not confirm it in time.
    pub fn await_visible<'a>(
        &'a self,
        name: &'a Name,
        within: Duration,
    ) -> BoxFuture<'a, Result<(), NameFailure>> {
        Box::pin(async move { self.parts.peers.await_visible(name, within).await })
    }
}

/// Actors of this node and their names.
impl Names {
    /// Gives an actor of this node a number by which other nodes reach it. `deliver` passes a message to the actor, and
    /// answers it if that fails. The actor's replies leave only while this node has a lease.
    pub fn host(&self, deliver: impl Fn(Delivery) + Send + Sync + 'static) -> ActorAddress {
        self.parts.registry.host(deliver)
    }

    /// Like [`Self::host`], for a ractor actor whose mailbox and handlers are watched under `kind`.
    pub fn host_watched(
        &self,
        cell: ActorCell,
        kind: String,
        convert: impl Fn(&Delivery) -> Result<Converted, CallError> + Send + Sync + 'static,
    ) -> (ActorAddress, Arc<HostedMailbox>) {
        self.parts.registry.host_watched(cell, kind, convert)
    }

    /// An actor of this node ended, so its names are released.
    pub fn unhost(&self, actor: u64, reason: Reason) {
        self.parts.registry.unhost(actor, reason);
    }

    /// Monitors a hosted actor until `until` completes. If the actor ends before that, its names are released.
    pub fn monitor_hosted(
        &self,
        cell: &ActorCell,
        actor: u64,
        until: impl Future<Output = ()> + Send + 'static,
    ) {
        self.parts.registry.monitor_hosted(cell, actor, until);
    }

    /// Waits until an actor has ended, on any node, and returns the reason. It is [`Reason::NodeDown`] if the actor's node,
    /// or that boot of it, is no longer a member.
    pub fn monitor<'a>(&'a self, holder: &'a ActorAddress) -> BoxFuture<'a, Reason> {
        Box::pin(self.parts.peers.monitor(holder))
    }

    /// Claims a name for an actor of this node.
    ///
    /// # Errors
    /// Another actor holds it, or the directory was unreachable; see [`NameFailure`].
    pub fn claim<'a>(
        &'a self,
        actor: u64,
        name: &'a Name,
        value: Bytes,
        within: Duration,
    ) -> BoxFuture<'a, Result<FencingToken, NameFailure>> {
        Box::pin(self.parts.registry.claim(actor, name, value, within))
    }

    /// Releases a name that an actor of this node holds. Does nothing if the actor doesn't hold it.
    ///
    /// # Errors
    /// The directory was unreachable. It releases the name later, when it checks the holder on this node.
    pub fn release<'a>(
        &'a self,
        actor: u64,
        name: &'a Name,
        within: Duration,
    ) -> BoxFuture<'a, Result<(), NameFailure>> {
        Box::pin(self.parts.registry.release(actor, name, within))
    }

    /// Changes the value of a name. An actor of this node must hold it, or run as the child of that name.
    ///
    /// # Errors
    /// The actor doesn't hold the name, or the directory was unreachable.
    pub fn update<'a>(
        &'a self,
        actor: u64,
        name: &'a Name,
        value: Bytes,
        within: Duration,
    ) -> BoxFuture<'a, Result<(), NameFailure>> {
        Box::pin(self.parts.registry.update(actor, name, value, within))
    }

    /// Names that an actor of this node holds or is claiming, sorted.
    pub fn names_of(&self, actor: u64) -> Vec<Name> {
        self.parts.actors.names_of(actor)
    }

    /// Subscribes to the names that an actor of this node loses to others. `None`: there is no such actor.
    pub fn subscribe_lost_names(&self, actor: u64) -> Option<broadcast::Receiver<NameLost>> {
        self.parts.actors.subscribe_lost_names(actor)
    }
}

/// Messages to actors.
impl Names {
    /// Calls the holder of a name on any node. While a child moves or is starting, the call waits. Messages from this
    /// node to one name keep their order.
    ///
    /// # Errors
    /// As [`Self::call_with`].
    pub fn call<'a>(
        &'a self,
        name: &'a Name,
        message: MessageId,
        body: Bytes,
        within: Duration,
    ) -> BoxFuture<'a, Result<Bytes, NameFailure>> {
        self.call_with(name, message, body, CallOptions { within, ..CallOptions::default() })
    }

    /// Like [`Self::call`], with options. If they declare the message idempotent, it is also sent again after a try
    /// that may have been handled. Such a message may be handled after later ones.
    ///
    /// # Errors
    /// [`CallError::NoPartition`]: the name is not registered. [`NameFailure::QueueFull`] and [`NameFailure::Overtaken`]:
    /// nothing changed. For the others see [`CallError`].
    pub fn call_with<'a>(
        &'a self,
        name: &'a Name,
        message: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> BoxFuture<'a, Result<Bytes, NameFailure>> {
        let call = self.call_to(name.into(), message, body, options);
        Box::pin(async move { Ok(call.await??) })
    }

    /// As [`Self::call_with`], also for a shard. The receiver's own error stays in the reply, with all its details.
    ///
    /// # Errors
    /// As [`Self::call_with`].
    pub fn call_to<'a>(
        &'a self,
        to: Recipient<'a>,
        message: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> BoxFuture<'a, Result<Reply, NameFailure>> {
        self.call_for(CallChain::EMPTY, to, message, body, options)
    }

    /// As [`Self::call_to`], for the handlers that wait for this call.
    ///
    /// # Errors
    /// As [`Self::call_with`].
    pub fn call_for<'a>(
        &'a self,
        callers: CallChain,
        to: Recipient<'a>,
        message: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> BoxFuture<'a, Result<Reply, NameFailure>> {
        let Some(former) = self.parts.aliases.get(to.name) else {
            return boxed_in_place(|| self.parts.messenger.call(to, message, body, callers, options));
        };
        Box::pin(async move {
            let deadline = Deadline::after(options.within).instant();
            let name = children::aliases::resolve(self.table(), to.name, &former, deadline).await;
            let within = deadline.saturating_duration_since(tokio::time::Instant::now());
            self.parts
                .messenger
                .call(Recipient { name, ..to }, message, body, callers, CallOptions { within, ..options })
                .await
        })
    }

    /// Sends a message to the holder of a name without waiting for an answer. `Ok`: the message is on its way to the
    /// holder's node, or waits for the next instance, without a deadline. Casts and calls of one sender
    /// keep their order. The sender doesn't learn whether the message was handled.
    ///
    /// # Errors
    /// As [`Self::call_with`], if the failure is known immediately. The message was not sent.
    pub fn cast(
        &self,
        name: &Name,
        message: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> Result<(), NameFailure> {
        let Err(body) = self.cast_directly(name.into(), message, body, &options) else { return Ok(()) };
        self.cast_to(name.into(), message, body, options)
    }

    /// The quick way of [`Self::cast_to`], for a running child with room, behind no waiting message.
    ///
    /// # Errors
    /// Returns the body in any other case.
    pub fn cast_directly(
        &self,
        to: Recipient<'_>,
        message: MessageId,
        body: Bytes,
        options: &CallOptions,
    ) -> Result<(), Bytes> {
        self.parts.messenger.cast_directly(to, message, body, options)
    }

    /// As [`Self::cast`], also for a shard.
    ///
    /// # Errors
    /// As [`Self::cast`].
    pub fn cast_to(
        &self,
        to: Recipient<'_>,
        message: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> Result<(), NameFailure> {
        if let Some(former) = self.parts.aliases.get(to.name)
            && self.table().claim(to.name).is_none()
        {
            return self.parts.messenger.cast(Recipient { name: &former, ..to }, message, body, options);
        }
        self.parts.messenger.cast(to, message, body, options)
    }

    /// Calls one actor on one boot of a node, and never one of a later boot.
    ///
    /// # Errors
    /// [`CallError::Fenced`]: the actor has ended, and nothing changed. For the others see [`CallError`].
    pub fn call_actor<'a>(
        &'a self,
        holder: &'a ActorAddress,
        message: MessageId,
        body: Bytes,
        deadline: Deadline,
    ) -> BoxFuture<'a, Reply> {
        Box::pin(self.parts.messenger.call_actor(holder, message, body, deadline))
    }

    /// Sends a message to one actor on one boot of a node without waiting for an answer.
    ///
    /// # Errors
    /// The message was not sent; see [`CallError`].
    pub fn cast_actor(
        &self,
        holder: &ActorAddress,
        message: MessageId,
        body: Bytes,
        within: Duration,
    ) -> Result<(), CallError> {
        self.parts.messenger.cast_actor(holder, message, body, within).inspect(|()| changes::add())
    }

    /// Lets messages wait for a set of shards that this node is going to declare.
    pub fn expect_set(&self, set: Name) {
        self.parts.messenger.expect_set(set);
    }

    /// Returns each receiver of this node's casts that have not ended, with their number, in any order.
    pub fn waiting_casts(&self) -> Vec<(ActorName, usize)> {
        self.parts.messenger.waiting_casts()
    }

    /// Number of this node's messages that wait for the next holders of their names.
    pub fn queued_messages(&self) -> usize {
        self.parts.messenger.queued_messages()
    }
}

/// Children on any node.
impl Names {
    /// Starts a child under a name on some node, and waits until it runs. Repeating the request has no further effect.
    ///
    /// # Errors
    /// As [`Self::start_with_timeouts`]. It also fails if the child has already ended, because there is no holder then.
    pub fn start<'a>(
        &'a self,
        name: &'a Name,
        spec: Specification,
        value: Bytes,
        within: Duration,
    ) -> BoxFuture<'a, Result<NameHolder, NameFailure>> {
        Box::pin(async move {
            let holder = self.start_with_timeouts(name, spec, value, within, within).await?;
            holder.ok_or(NameFailure::NoSuchActor)
        })
    }

    /// Like [`Self::start`], with a limit of its own for the directory's answer: `request_within`. The limit for the
    /// whole start is `within`. `None`: the child has started, and has already ended.
    ///
    /// # Errors
    /// See [`NameFailure`]: the name is taken, no node can start the child, its factory failed or decided that it
    /// should not run, or the deadline has passed.
    pub fn start_with_timeouts<'a>(
        &'a self,
        name: &'a Name,
        spec: Specification,
        value: Bytes,
        request_within: Duration,
        within: Duration,
    ) -> BoxFuture<'a, Result<Option<NameHolder>, NameFailure>> {
        Box::pin(self.parts.children.start(name, spec, value, None, request_within, within))
    }

    /// Requests a child that is kept even if its first start fails. Doesn't wait for the start.
    ///
    /// # Errors
    /// The name is taken, or the directory was unreachable.
    pub fn keep_running<'a>(
        &'a self,
        name: &'a Name,
        spec: Specification,
        within: Duration,
    ) -> BoxFuture<'a, Result<(), NameFailure>> {
        Box::pin(self.parts.children.keep_running(name, spec, within))
    }

    /// Ends a child for good, and waits until it no longer runs.
    ///
    /// # Errors
    /// There is no child of that name, or the directory was unreachable.
    pub fn terminate<'a>(
        &'a self,
        name: &'a Name,
        within: Duration,
    ) -> BoxFuture<'a, Result<(), NameFailure>> {
        Box::pin(self.parts.trees.terminate(name, within))
    }

    /// Moves a child to another node, if there is a suitable one. The child may hand over data. Doesn't wait for the
    /// move.
    ///
    /// # Errors
    /// The directory was unreachable.
    pub fn relocate<'a>(
        &'a self,
        name: &'a Name,
        within: Duration,
    ) -> BoxFuture<'a, Result<(), NameFailure>> {
        Box::pin(self.parts.children.relocate(name, within))
    }

    /// Restarts a child in good order with another specification. It keeps its records. Needs [`Self::is_upgraded`].
    ///
    /// # Errors
    /// The directory was unreachable, or the present instance did not end in time.
    pub fn respecify<'a>(
        &'a self,
        name: &'a Name,
        spec: &'a Specification,
        within: Duration,
    ) -> BoxFuture<'a, Result<(), NameFailure>> {
        Box::pin(self.parts.children.respecify(name, spec, Deadline::after(within).instant()))
    }

    /// Returns whether all members know saved state, named arguments and declarations.
    pub fn is_upgraded(&self) -> bool {
        self.parts.children.is_upgraded()
    }

    /// Returns the part that moves children.
    pub fn mover(&self) -> &Mover {
        &self.parts.mover
    }

    /// Returns the former names of the singletons that wait for their rename.
    pub fn aliases(&self) -> &Aliases {
        &self.parts.aliases
    }

    /// Returns the children that own children.
    pub fn trees(&self) -> &Trees {
        &self.parts.trees
    }

    /// The kinds of this node that keep the states of ended children only for a time, each with that time.
    pub fn state_retentions(&self) -> Vec<(Kind, Duration)> {
        let kinds = &self.parts.children.kinds;
        kinds.iter().filter_map(|kind| Some((kind.clone(), kinds.policy(kind).state_retention()?))).collect()
    }

    /// Kinds of children for which some member has a factory, sorted.
    pub fn child_kinds(&self) -> Vec<Kind> {
        self.parts.children.child_kinds()
    }

    /// Members with a factory for a kind of child.
    pub fn hosts_of(&self, kind: &Kind) -> Vec<NodeName> {
        self.parts.children.hosts_of(kind)
    }

    /// The members that accept a child, have its required labels, and meet most of its preferences.
    pub fn fitting_hosts(&self, spec: &Specification) -> Vec<NodeName> {
        self.parts.children.fitting_hosts(spec)
    }

    /// Says for people which node a child waits for, if it requires labels and no member accepts it.
    pub fn missing_labels(&self, spec: &Specification) -> Option<String> {
        self.parts.children.missing_labels(spec)
    }

    /// Checks that all members would respect a child's labels and zone.
    ///
    /// # Errors
    /// It has some, and a member's version knows none.
    pub fn check_needs(&self, spec: &Specification) -> Result<(), NameFailure> {
        self.parts.children.check_needs(spec)
    }
}

impl fmt::Debug for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Names").field("me", &self.parts.directories.me).finish_non_exhaustive()
    }
}
