//! The node's nine actors, in start order: each depends only on earlier ones. If an actor fails, the supervisor restarts it
//! and those after it.

use std::fmt;
use std::sync::Arc;

use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef, SpawnErr};
use tokio::runtime::Handle;
use tumen_core::cluster::consensus::frames::LeaseFrame;
use tumen_core::cluster::membership::gossip;
use tumen_core::cluster::placement::coordinator::{self, Coordinator};

use super::configuration::settings::StrategyFactory;
use super::health::events::Event;
use super::health::partition_reports::PartitionReports;
use super::parts::NodeParts;
use super::placement::environment::NodeEnvironment;
use super::placement::snapshot_distribution;
use crate::calls::KindsByGroup;
use crate::cluster::assignment_coordinator::{AssignmentCoordinator, AssignmentCoordinatorMsg};
use crate::cluster::health_monitor::{ChangeListener, HealthMonitor, ReadInputs};
use crate::cluster::lease_keeper::{Asking, GrantorFilter, LeaseKeeper, LeaseKeeperMsg};
use crate::cluster::membership::Membership;
use crate::cluster::pubsub::PubSub;
use crate::extension::WorkerParts;
use crate::node_supervisor::{ChildSpec, NodeSupervisor, StartError, SupervisorSpec};
use crate::opaque::Opaque;
use crate::partitions::manager_messages::PartitionManagerMsg;
use crate::partitions::partition_manager::PartitionManager;
use crate::partitions::router::{RouterActor, RouterMsg};
use crate::supervision::RuntimeActor;
use crate::task;

/// Settings of the actors.
pub(super) struct ActorSettings {
    pub(super) coordinator: coordinator::Config,
    pub(super) membership: gossip::Config,
    pub(super) strategies: StrategyFactory,
    pub(super) kinds: KindsByGroup,
    /// Inputs of the health monitor.
    pub(super) reports: Arc<PartitionReports>,
    /// Parent of the node's supervisor, if it has one.
    pub(super) supervisor: Option<ActorCell>,
}

type StartResult = Result<ActorCell, ActorProcessingErr>;

/// The place of an actor in the node's tree.
struct TreePosition {
    supervisor: ActorCell,
    record: RuntimeActor,
}

impl TreePosition {
    async fn spawn<A: Actor<Arguments = (), Msg: fmt::Debug>>(
        self,
        actor: A,
    ) -> Result<ActorRef<A::Msg>, SpawnErr> {
        let (actor, _) = Actor::spawn_linked(None, self.record.observe(actor), (), self.supervisor).await?;
        Ok(actor)
    }
}

/// Starts the actors. At every start and restart, an actor registers with its port and receives the current state.
pub(super) async fn start(
    parts: &Arc<Opaque<NodeParts>>,
    actors: ActorSettings,
) -> Result<NodeSupervisor, StartError> {
    let actors = Arc::new(actors);
    let control = parts.transport.control_runtime();
    let application = Handle::current();

    macro_rules! child {
        ($name:literal, $start:ident, $runtime:ident) => {{
            let parts = Arc::clone(parts);
            let actors = Arc::clone(&actors);
            let runtime = $runtime.clone();
            let record = RuntimeActor::new($name, parts.runtime.lease_guard.actor_tracker());
            ChildSpec::new($name, move |supervisor| {
                let place = TreePosition { supervisor, record: record.clone() };
                task::in_runtime(runtime.clone(), $start(Arc::clone(&parts), Arc::clone(&actors), place))
            })
        }};
    }

    let children = vec![
        child!("LeaseKeeper", start_lease_keeper, control),
        child!("Membership", start_membership, control),
        child!("PubSub", start_pubsub, control),
        child!("AssignmentCoordinator", start_coordinator, control),
        child!("PartitionManager", start_manager, application),
        child!("Router", start_router, application),
        child!("Registry", start_registry, application),
        child!("DistributedSupervisor", start_distributed_supervisor, application),
        child!("HealthMonitor", start_health_monitor, application),
    ];

    let stop_within = parts.lifecycle.stop_within;
    let parent = actors.supervisor.clone();
    NodeSupervisor::start_under(
        parent,
        SupervisorSpec { stop_within, ..SupervisorSpec::new(parts.clock, children) },
    )
    .await
}

async fn start_lease_keeper(
    parts: Arc<Opaque<NodeParts>>,
    _: Arc<ActorSettings>,
    place: TreePosition,
) -> StartResult {
    let coordinator = parts.runtime.ports.coordinator.clone();
    let me = parts.id.clone();
    let to_self = Arc::new(move |frame| {
        coordinator.cast(match frame {
            LeaseFrame::Request(request) => AssignmentCoordinatorMsg::LeaseRequest(request),
            LeaseFrame::Need(need) => AssignmentCoordinatorMsg::LeaseNeed { from: me.clone(), need },
            LeaseFrame::Reply(_) => return,
        });
    });

    let weak_parts = Arc::downgrade(&parts);
    let on_newer_snapshot = Arc::new(move |version| {
        if let Some(parts) = weak_parts.upgrade() {
            snapshot_distribution::catch_up(&parts, version);
        }
    });

    let lease = parts.runtime.lease.clone();
    let lease_guard = parts.runtime.lease_guard.clone();
    let transport = parts.transport.clone();
    let weak_parts = Arc::downgrade(&parts);
    let stopping: Arc<dyn Fn() -> bool + Send + Sync> =
        Arc::new(move || weak_parts.upgrade().is_none_or(|parts| parts.lifecycle.is_stopping()));
    let weak_parts = Arc::downgrade(&parts);
    let asking: GrantorFilter = Arc::new(move |node| match weak_parts.upgrade() {
        Some(parts) if !super::arbiter::arbitration::may_ask_for_lease(&parts, node) => Asking::Never,
        Some(parts) if !super::deploys::kind_guard::may_request_lease(&parts, node) => Asking::Never,
        Some(parts) if !parts.identity.is_of_other_side(node) => Asking::Freely,
        _ => Asking::IfLeader,
    });

    let keeper =
        LeaseKeeper::new(lease, lease_guard, transport, to_self, on_newer_snapshot, stopping, asking);
    let keeper = place.spawn(keeper).await?;
    parts.runtime.ports.lease_keeper.attach(keeper.clone());

    let leader = parts.view.leader.current();
    if let Some(leader) = leader {
        parts.runtime.ports.lease_keeper.cast(LeaseKeeperMsg::Leader(leader));
    }
    Ok(keeper.get_cell())
}

async fn start_membership(
    parts: Arc<Opaque<NodeParts>>,
    actors: Arc<ActorSettings>,
    place: TreePosition,
) -> StartResult {
    let config = actors.membership.clone();
    let transport = parts.transport.clone();
    let membership = Membership::new(config, parts.members.clone(), transport, parts.clock)?;
    let membership = place.spawn(membership).await?;
    Ok(membership.get_cell())
}

async fn start_pubsub(
    parts: Arc<Opaque<NodeParts>>,
    _: Arc<ActorSettings>,
    place: TreePosition,
) -> StartResult {
    let pubsub = PubSub::new(parts.hub.clone(), parts.members.clone());
    let pubsub = place.spawn(pubsub).await?;
    Ok(pubsub.get_cell())
}

async fn start_coordinator(
    parts: Arc<Opaque<NodeParts>>,
    actors: Arc<ActorSettings>,
    place: TreePosition,
) -> StartResult {
    let info = parts.identity.info.clone();
    let config = actors.coordinator.clone();
    let strategies = Arc::clone(&actors.strategies);
    let coordinator_factory = Arc::new(move || Coordinator::new(info.clone(), config.clone(), strategies()));
    let environment = Arc::new(NodeEnvironment::new(&parts));

    let coordinator =
        AssignmentCoordinator::new(parts.clock, parts.transport.clone(), environment, coordinator_factory);
    let coordinator = place.spawn(coordinator).await?;
    parts.runtime.ports.coordinator.attach(coordinator.clone());

    let up = parts.members.sessions().up().into_iter();
    for peer in up.filter(|peer| !parts.identity.is_of_other_side(&peer.info.id)) {
        parts.runtime.ports.coordinator.cast(AssignmentCoordinatorMsg::PeerUp(peer.info));
    }

    let consensus = parts.raft.consensus();
    let leadership = consensus.leadership().borrow().clone();
    let control = Arc::clone(&consensus.state().borrow().state);
    parts.runtime.ports.coordinator.cast(AssignmentCoordinatorMsg::ControlStateChanged(control));
    parts.runtime.ports.coordinator.cast(AssignmentCoordinatorMsg::Leadership {
        leader: leadership.leader,
        term: leadership.term,
        first_entry_applied: leadership.first_entry_applied,
    });

    Ok(coordinator.get_cell())
}

async fn start_manager(
    parts: Arc<Opaque<NodeParts>>,
    actors: Arc<ActorSettings>,
    place: TreePosition,
) -> StartResult {
    let runtime = &parts.runtime;
    let lease_guard = runtime.lease_guard.clone();
    let replication = runtime.replication.clone();
    let router = runtime.router.clone();
    let extension = runtime.extension.clone();
    let manager = PartitionManager {
        me: parts.id.clone(),
        kinds: actors.kinds.clone(),
        worker_table: runtime.worker_table.clone(),
        lease_guard: lease_guard.clone(),
        listener: Arc::new(NodeEnvironment::new(&parts)),
        progress: runtime.progress.clone(),
        replication: replication.clone(),
        spawn_extension_worker: Box::new(move |info, kind_index, receiver, waiting, manager| {
            let Some(extension) = &extension else {
                return Err(SpawnErr::StartupFailed("this kind of worker needs an extension".into()));
            };
            let parts = WorkerParts {
                receiver,
                waiting,
                lease_guard: lease_guard.clone(),
                replication: replication.clone(),
                router: router.clone(),
                kind_index,
            };
            extension.spawn_worker(parts, info, manager)
        }),
    };

    let manager = place.spawn(manager).await?;
    parts.runtime.ports.manager.attach(manager.clone());

    if let Some(snapshot) = parts.view.snapshots.newest() {
        parts.runtime.ports.manager.cast(PartitionManagerMsg::Snapshot(snapshot));
    }
    Ok(manager.get_cell())
}

async fn start_router(
    parts: Arc<Opaque<NodeParts>>,
    _: Arc<ActorSettings>,
    place: TreePosition,
) -> StartResult {
    let router = RouterActor::new(parts.runtime.router.clone());
    let router = place.spawn(router).await?;
    parts.runtime.ports.router.attach(router.clone());
    if let Some(snapshot) = parts.view.snapshots.newest() {
        parts.runtime.ports.router.cast(RouterMsg::Snapshot(snapshot));
    }
    Ok(router.get_cell())
}

async fn start_registry(
    parts: Arc<Opaque<NodeParts>>,
    _: Arc<ActorSettings>,
    place: TreePosition,
) -> StartResult {
    let registry = parts.runtime.names.registry_actor();
    let registry = place.spawn(registry).await?;
    parts.runtime.names.registry_port().attach(registry.clone());
    if let Some(snapshot) = parts.view.snapshots.newest() {
        parts.runtime.names.handle_snapshot(&snapshot);
    }
    Ok(registry.get_cell())
}

async fn start_distributed_supervisor(
    parts: Arc<Opaque<NodeParts>>,
    _: Arc<ActorSettings>,
    place: TreePosition,
) -> StartResult {
    let distributed_supervisor = parts.runtime.names.distributed_supervisor();
    let distributed_supervisor = place.spawn(distributed_supervisor).await?;
    parts.runtime.names.supervisor_port().attach(distributed_supervisor.clone());
    if let Some(snapshot) = parts.view.snapshots.newest() {
        parts.runtime.names.handle_snapshot(&snapshot);
    }
    Ok(distributed_supervisor.get_cell())
}

async fn start_health_monitor(
    parts: Arc<Opaque<NodeParts>>,
    actors: Arc<ActorSettings>,
    place: TreePosition,
) -> StartResult {
    let here = Arc::downgrade(&parts);
    let there = Arc::downgrade(&parts);
    let read_inputs: ReadInputs = Arc::new(move || {
        let parts = here.upgrade()?;
        let view = parts.configuration.store.view();
        (!parts.lifecycle.is_stopping()).then(|| actors.reports.collect_health(view.configuration()))
    });
    let listener: ChangeListener = Arc::new(move |change| {
        if let Some(parts) = there.upgrade() {
            parts.view.events.publish(Event::HealthChanged { change });
        }
    });

    let monitor = HealthMonitor::new(parts.view.health.clone(), read_inputs, listener);
    let monitor = place.spawn(monitor).await?;
    Ok(monitor.get_cell())
}
