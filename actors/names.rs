//! Cluster-wide names, supervised children and singletons. Name directories record who has each name, and are replicated like any
//! other partition.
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
//! | Folder | Job |
//! |---|---|
//! | [`registry`] | registers and looks up names |
//! | [`children`] | starts, restarts, moves and stops supervised children |
//! | [`delivery`] | delivers calls and casts to the actor under a name |
//!
//! This file creates and connects their parts. Each folder adds its methods to [`Names`] in its `api.rs`.

pub mod children;
pub mod delivery;
pub(crate) mod failure;
pub mod registry;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use dashmap::DashMap;
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{NodeBoot, NodeName, PartitionId};
use tumen_core::names::children::placement_registry::PlacementRegistry;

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
use self::delivery::messenger::Messenger;
pub use self::delivery::messenger::{ChildRetry, ChildRoute, LocalChild, Recipient, is_called_by_set};
pub use self::failure::{NameFailure, WAITING_ON_NODE_BYTES_MAX, WAITING_ON_NODE_MAX};
use self::registry::directory_client::DirectoryClient;
use self::registry::local_actors::LocalActors;
use self::registry::log_follower::LogFollower;
pub(crate) use self::registry::peer_requests::StopStage;
use self::registry::peer_requests::{PeerReply, PeerRequest, PeerRequests};
use self::registry::pending_reclaims::PendingReclaims;
use self::registry::reclaim::Reclaimer;
pub use self::registry::table::{NameEntry, NameHolder, NameTable};
use self::registry::{Registry, RegistryActor, RegistryMsg};
use crate::actor_port::ActorPort;
use crate::calls::invariant_monitor::InvariantMonitor;
use crate::clock::Clock;
use crate::cluster::LeaseGuard;
use crate::cluster::config_store::ConfigStore;
use crate::cluster::snapshots::Snapshots;
use crate::opaque::Opaque;
use crate::partitions::{Router, WorkerTable};
use crate::supervision::ActorTracker;
use crate::transport::{Service, Transport};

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
    actor_tracker: ActorTracker,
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

/// One node's metrics about names.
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
    /// Number of requests that directories rejected while this node was their primary.
    pub rejected: u64,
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
        let actor_tracker = lease_guard.actor_tracker().clone();
        let running_children = Arc::default();
        let reclaims = Arc::new(PendingReclaims::default());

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
            copy_waits: Arc::default(),
            reclaims: Arc::clone(&reclaims),
            me: me.clone(),
            table: table.clone(),
            actors: actors.clone(),
            snapshots: snapshots.clone(),
            transport: transport.clone(),
            each_side_serves,
        };

        let directories = DirectoryClient {
            me: me.clone(),
            table: table.clone(),
            router: router.clone(),
            reclaims: Arc::clone(&reclaims),
            peers: peers.clone(),
        };
        let handovers = Arc::new(Handovers::new(peers.clone(), directories.clone(), actor_tracker.clone()));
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
            actor_tracker: actor_tracker.clone(),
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
            actor_tracker,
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

    /// Returns this node's requests to other nodes, which include the waits for the arbiter's copy.
    pub(crate) fn peers(&self) -> &PeerRequests {
        &self.parts.peers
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

    /// Applies a committed snapshot. If this node is not a member in the snapshot, it no longer responds under any
    /// name.
    pub(crate) fn handle_snapshot(&self, snapshot: &Arc<Snapshot>) {
        // With an arbiter, a node that is no member can take over too.
        let me = &self.parts.peers.me.node;
        let is_alone = snapshot.servers().all(|it| it.name() == me && !it.info.shows(Mark::Arbiter));
        self.parts.actor_tracker.set_alone(is_alone);
        self.parts.table.handle_snapshot(snapshot);
        self.parts.reclaimer.handle_snapshot(snapshot);
        self.parts.messenger.handle_snapshot(snapshot);
        self.registry_port().cast(RegistryMsg::Snapshot(Arc::clone(snapshot)));
        self.supervisor_port().cast(DistributedSupervisorMsg::Snapshot(Arc::clone(snapshot)));
    }

    /// This node left its cluster, and nothing writes to the table any longer. Clears the table, and claims the names
    /// of this node's actors again.
    pub(crate) fn handle_cluster_left(&self, children: registry::reclaim::PreviousChildren) {
        self.parts.reclaimer.handle_cluster_left(children);
    }

    /// Called when a directory has lost too many replicas, and continues with what is left. Once the directory serves,
    /// this node claims again everything that it knows about it.
    pub(crate) fn handle_directory_lost(&self, directory: PartitionId) {
        self.parts.reclaimer.handle_directory_lost(directory);
    }

    /// When this node's actors lose names, claims the names again or informs the actors. Runs for the node's whole
    /// lifetime.
    pub(crate) async fn follow_losses(self) {
        self.parts.reclaimer.follow_losses().await;
    }

    /// Stops and restarts the children of a tree together. Runs for the node's whole lifetime.
    pub(crate) async fn reconcile_trees(self) {
        self.parts.trees.reconcile().await;
    }

    /// Waits until this node's casts have reached their mailboxes, because it stops.
    pub(crate) async fn flush_casts(&self) {
        self.parts.messenger.flush_casts().await;
    }

    /// Returns whether a cast from this node to another node is still unfinished, and so may be returned.
    pub(crate) fn has_open_casts(&self) -> bool {
        self.parts.messenger.has_open_casts()
    }

    /// Returns whether a child that has left this node may still fetch its handover.
    pub(crate) fn keeps_handovers(&self) -> bool {
        self.parts.handovers.are_pending()
    }

    /// Cancels all waits for names, because this node is stopping.
    pub(crate) fn handle_stopped(&self) {
        self.parts.messenger.handle_stopped();
        self.parts.handovers.handle_stopped();
    }

    /// Returns whether this node's shutdown has cancelled its waits for names. If so, a failure reveals nothing about
    /// the name.
    pub fn has_stopped(&self) -> bool {
        self.parts.messenger.has_stopped()
    }

    /// Called when this node begins to stop. From now on, the handlers and hooks of stopping children must finish
    /// before `until`.
    pub(crate) fn stop_children_by(&self, until: tokio::time::Instant) {
        self.parts.supervisor.set_node_deadline(until);
        self.parts.mover.stop_by(until);
        *self.parts.peers.stop_stage.lock() = StopStage::Stopping;
    }

    /// Called once this node's children, workers and entities have stopped.
    pub(crate) fn handle_hooks_ended(&self) {
        *self.parts.peers.stop_stage.lock() = StopStage::HooksEnded;
    }

    /// Requests the shutdown progress of a node with `Mark::KeepsCopy`. Returns `None` if it did not respond in time.
    pub(crate) async fn stop_stage_of(&self, node: &NodeName, within: Duration) -> Option<StopStage> {
        match tokio::time::timeout(within, self.parts.peers.send(node, &PeerRequest::StopStage)).await {
            Ok(Some(PeerReply::StopStage(stage))) => Some(stage),
            _ => None,
        }
    }

    /// Aborts the children that run here, so that none of their hooks runs.
    pub(crate) fn kill_children(&self) {
        self.parts.supervisor.kill_children();
    }

    /// Stops the children on this node for its shutdown, and waits for their hooks.
    pub(crate) async fn stop_children(&self) {
        let (done, ended) = tokio::sync::oneshot::channel();
        self.supervisor_port().cast(DistributedSupervisorMsg::NodeStopping(done));
        // The channel is dropped when all children have stopped, or immediately if no supervisor is running.
        let _ = ended.await;
    }

    /// Returns whether a child that another node could run is running here or starting.
    pub(crate) fn has_children_for_others(&self) -> bool {
        self.parts.children.has_children_for_others()
    }
}

impl fmt::Debug for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Names").field("me", &self.parts.directories.me).finish_non_exhaustive()
    }
}
