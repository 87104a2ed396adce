//! Creates the parts of a node, in the order of their dependencies. Nothing here waits or fails.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tumen_core::cluster::membership::bootstrap::members_file::KnownMember;
use tumen_core::cluster::membership::bootstrap::{self, BootstrapDecision};
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::ids::NodeBoot;
use tumen_core::partitions::replication;
use tumen_core::storage::MemoryBudget;
use tumen_core::topics;

use crate::calls::{ClusterKinds, InvariantMonitor, Kinds, KindsByGroup};
use crate::clock::Clock;
use crate::cluster::health_monitor::Health;
use crate::cluster::lease_keeper::Lease;
use crate::cluster::membership::Members;
use crate::cluster::pubsub::Hub;
use crate::cluster::snapshots::Snapshots;
use crate::cluster::{LeaseGuard, ServingLog};
use crate::names::registry::directory_worker;
use crate::names::{AppliedCallback, Dependencies, NameTable, Names};
use crate::node::arbiter::arbitration::preserve_before_rejoining;
use crate::node::arbiter::consent::ConsentGate;
use crate::node::arbiter::record::Arbitration;
use crate::node::configuration::cluster_config::ClusterConfig;
use crate::node::configuration::settings::Settings;
use crate::node::consensus::leader_requests::{LeaderRequests, LocalResponder};
use crate::node::consensus::raft_node::CurrentRaftNode;
use crate::node::deploys::known_kinds::KindGuard;
use crate::node::lifecycle::Lifecycle;
use crate::node::membership::cluster_identity::ClusterIdentity;
use crate::node::membership::cluster_view::{AppliedSnapshot, ClusterView, SnapshotConsumer};
use crate::node::membership::join_blockers::{Bootstrapper, ClusterAdmission};
use crate::node::membership::members_store::MembersStore;
use crate::node::membership::sides::Sides;
use crate::node::overload::capacity_waits::CapacityWaits;
use crate::node::parts::{LocalRuntime, NodeParts, Ports};
use crate::node::recovery::store_rollback::{RollbackDetector, StoreMemory};
use crate::opaque::Opaque;
use crate::partitions::{ReplicaReads, Router, WorkerTable};
use crate::replication::{LoadedReplicas, Replication};
use crate::topics::Exchange;
use crate::transport::Transport;
use crate::watch;

/// Number of entries after which a replica's log is truncated. It is low, because truncation costs nothing while the state
/// is in memory.
const TRUNCATE_AFTER_ENTRIES: u64 = 1024;

/// The parts that exist before the node reads its replicas or connects. Most others depend on them.
pub(super) struct CommonParts {
    pub(super) id: NodeBoot,
    pub(super) clock: Clock,
    pub(super) lease_guard: LeaseGuard,
    pub(super) snapshots: Snapshots,
    pub(super) kinds: KindsByGroup,
    pub(super) cluster_kinds: ClusterKinds,
    pub(super) budget: MemoryBudget,
    pub(super) replication_config: replication::Config,
    serving_log: ServingLog,
    name_table: NameTable,
}

/// The parts through which the node talks to others.
pub(super) struct Network {
    pub(super) identity: Arc<ClusterIdentity>,
    pub(super) store_memory: Arc<StoreMemory>,
    pub(super) transport: Transport,
    pub(super) raft: Arc<CurrentRaftNode>,
    pub(super) members: Members,
    pub(super) hub: Hub,
}

impl CommonParts {
    /// `users` are the application's kinds of workers. The node adds the kind of its name directories.
    pub(super) fn new(id: NodeBoot, settings: &Settings, users: Kinds) -> Self {
        let clock = settings.clock;
        let budget = settings.capacity.budget();
        let replication_config = replication_config(settings, budget);

        let serving_log = ServingLog::new(id.clone(), clock);
        let lease_guard = LeaseGuard::closed(clock, serving_log.clone());
        if settings.awaits_restore {
            lease_guard.restore_pause().await_restore();
        }
        let memory = settings.capacity.memory_limits();
        lease_guard.actor_tracker().queue_budget().follow(memory.own, memory.machine);
        let snapshots = Snapshots::default();
        let name_table = NameTable::default();

        let each_side_serves = settings.consistency.is_available();
        let side_options = each_side_serves
            .then(|| directory_worker::ConflictHandling { clock, resolver: settings.resolver.clone() });
        let directory = directory_worker::worker_kind(&name_table, &snapshots, &lease_guard, side_options);
        let names = Kinds::new(vec![directory]).expect("one kind, with names of its own");
        let kinds = KindsByGroup { users, names };
        let cluster_kinds = ClusterKinds::new(id.clone(), &kinds.users);
        if let Some(extension) = &settings.extension {
            extension.handle_start(lease_guard.actor_tracker(), budget);
        }

        Self {
            id,
            clock,
            lease_guard,
            snapshots,
            kinds,
            cluster_kinds,
            budget,
            replication_config,
            serving_log,
            name_table,
        }
    }
}

fn replication_config(settings: &Settings, budget: MemoryBudget) -> replication::Config {
    let default = replication::Config::default();
    replication::Config {
        // With files, a replica that is further behind receives the rows that changed.
        catch_up_bytes: match settings.storage() {
            Some(_) => default.catch_up_bytes.min(budget.kept_logs() as usize / 2),
            None => default.catch_up_bytes,
        },
        snapshot_every_entries: TRUNCATE_AFTER_ENTRIES,
        key_retention: settings.key_retention,
        ..default
    }
}

/// Creates the part that bootstraps a cluster, if this node may do so. `previous` lists the members that the node last
/// knew.
pub(super) fn bootstrapper(
    settings: &Settings,
    was_interrupted: bool,
    previous: &[KnownMember],
) -> Option<Bootstrapper> {
    if !settings.may_bootstrap {
        return None;
    }
    let config = bootstrap::Config {
        expected_nodes: settings.bootstrap_expect,
        is_findable: settings.is_findable,
        waits_for_members: !settings.consistency.is_available(),
    };
    let logic = BootstrapDecision::new(settings.name.clone(), config, previous.to_vec());
    Some(Bootstrapper::new(
        settings.cluster.clone(),
        settings.groups.clone(),
        settings.awaits_restore,
        was_interrupted,
        logic,
    ))
}

pub(super) fn admission(
    settings: &Settings,
    network: &Network,
    bootstrapper: Option<Bootstrapper>,
    members_store: Option<MembersStore>,
) -> ClusterAdmission {
    // Discovery may find another seed at any time, so rejections by the known seeds are not final.
    let refusing = if settings.discover.is_some() { Vec::new() } else { settings.seeds.clone() };
    ClusterAdmission::new(
        settings.clock,
        Arc::clone(&network.identity),
        bootstrapper,
        members_store,
        settings.coordinator.crash_proof,
        settings.coordinator.loopback,
        refusing,
    )
}

/// Creates the remaining parts, and returns the whole.
pub(super) fn node_parts(
    settings: &Settings,
    common: &CommonParts,
    network: Network,
    replicas: LoadedReplicas,
    admission: ClusterAdmission,
    arbitration: Option<Arc<Arbitration>>,
) -> Arc<Opaque<NodeParts>> {
    let applied_snapshot = AppliedSnapshot::default();
    let runtime = local_runtime(settings, common, &network, replicas, applied_snapshot.clone());
    let lifecycle = Arc::new(lifecycle(settings, common, &runtime));
    let view = Arc::new(cluster_view(settings, common, applied_snapshot));

    let Network { identity, store_memory, transport, raft, members, hub } = network;
    let sides = Sides::new(
        transport.clone(),
        Arc::clone(&identity),
        common.snapshots.clone(),
        runtime.ports.coordinator.clone(),
    );
    let configuration = Arc::new(ClusterConfig::new(
        common.clock,
        transport.clone(),
        hub.clone(),
        Arc::clone(&raft),
        Arc::clone(&identity),
        &view,
    ));
    let rollback_detector = Arc::new(RollbackDetector::new(
        common.id.clone(),
        hub.clone(),
        common.snapshots.clone(),
        Arc::clone(&raft),
        runtime.replication.clone(),
        Arc::clone(&lifecycle),
        store_memory,
    ));
    let consent = arbitration.clone().map(|arbitration| ConsentGate {
        me: common.id.clone(),
        clock: common.clock,
        arbitration,
        raft: Arc::clone(&raft),
        peers: view.peers.clone(),
        lease: runtime.lease.clone(),
    });
    let leader_requests = leader_requests(&transport, &runtime, &view, consent);
    let kind_guard = KindGuard::new(settings, &common.kinds.users, &hub);

    Arc::new(NodeParts {
        id: common.id.clone(),
        clock: common.clock,
        transport,
        members,
        hub,
        lifecycle,
        view,
        identity,
        admission,
        kind_guard,
        arbitration,
        before_rejoining: |parts, lineage| Box::pin(preserve_before_rejoining(parts, lineage)),
        sides,
        raft,
        configuration,
        rollback_detector,
        leader_requests,
        runtime,
    })
}

/// Creates the parts that serve partitions, names and topics on this node.
fn local_runtime(
    settings: &Settings,
    common: &CommonParts,
    network: &Network,
    replicas: LoadedReplicas,
    applied_snapshot: AppliedSnapshot,
) -> LocalRuntime {
    let CommonParts { id, clock, lease_guard, snapshots, .. } = common;
    let Network { identity, transport, .. } = network;

    let exchange = Exchange::new(topics::Config::default(), id.clone(), transport.clone(), clock.running());
    let ports = Ports::default();
    let invariant_monitor = InvariantMonitor::start(id.clone());
    let worker_table = WorkerTable::new(common.serving_log.clone(), invariant_monitor.clone());

    let replication = replication(settings, common, network, replicas, &invariant_monitor);
    let router = router(common, transport, &worker_table);
    let replica_reads =
        ReplicaReads::new(replication.clone(), router.clone(), snapshots.clone(), transport.clone());

    let keeper = ports.lease_keeper.clone();
    let on_applied: AppliedCallback =
        Arc::new(move |snapshot| applied_snapshot.record_applied(SnapshotConsumer::Names, snapshot, &keeper));
    let names = Names::new(Dependencies {
        me: id.clone(),
        table: common.name_table.clone(),
        kinds: settings.child_kinds.clone(),
        configuration: identity.client_writes.store.clone(),
        rebalance_after: settings.rebalance_children_after,
        placements: settings.placements.clone(),
        snapshots: snapshots.clone(),
        router: router.clone(),
        worker_table: worker_table.clone(),
        lease_guard: lease_guard.clone(),
        transport: transport.clone(),
        clock: *clock,
        on_applied,
        invariant_monitor: invariant_monitor.clone(),
        each_side_serves: identity.each_side_serves(),
    });

    LocalRuntime {
        lease: Lease::new(id.clone(), settings.coordinator.lease, identity.info.shows(Mark::Arbiter)),
        lease_guard: lease_guard.clone(),
        worker_table,
        invariant_monitor,
        replication,
        replica_reads,
        router,
        names,
        exchange,
        capacity_waits: CapacityWaits::new(id.clone(), &network.hub),
        extension: settings.extension.clone(),
        in_place: settings.extension.as_ref().map(|it| it.in_place()).unwrap_or_default(),
        progress: watch::Sender::default(),
        ports,
        delivery_lock: Mutex::default(),
    }
}

/// Creates the replication service. If a snapshot was stored with the replicas, the node takes its data format and
/// lease duration from that snapshot until a newer one arrives.
fn replication(
    settings: &Settings,
    common: &CommonParts,
    network: &Network,
    replicas: LoadedReplicas,
    invariant_monitor: &InvariantMonitor,
) -> Replication {
    let replication = Replication::new(
        common.replication_config.clone(),
        settings.pace,
        common.clock,
        common.lease_guard.clone(),
        invariant_monitor.clone(),
        network.transport.clone(),
        replicas,
    );

    if let Some(stored) = replication.storage().stored_snapshot() {
        network.identity.admission.lock().handle_snapshot(&stored);
        network.identity.lease.handle_snapshot(&stored);
    }
    replication
}

fn router(common: &CommonParts, transport: &Transport, worker_table: &WorkerTable) -> Router {
    Router::new(
        common.id.clone(),
        worker_table.clone(),
        common.kinds.clone(),
        common.lease_guard.clone(),
        transport.clone(),
    )
}

fn lifecycle(settings: &Settings, common: &CommonParts, runtime: &LocalRuntime) -> Lifecycle {
    // A node without a disk has no data to return with.
    let rejoin_grace = if settings.storage().is_some() { settings.rejoin_grace } else { Duration::ZERO };
    Lifecycle::new(common.id.clone(), runtime.worker_table.clone(), settings.stop_within, rejoin_grace)
}

fn cluster_view(settings: &Settings, common: &CommonParts, applied_snapshot: AppliedSnapshot) -> ClusterView {
    let health = Health::new(
        common.id.clone(),
        settings.health,
        common.clock,
        settings.is_for_development,
        settings.small_size,
    );
    ClusterView::new(common.snapshots.clone(), applied_snapshot, health)
}

fn leader_requests(
    transport: &Transport,
    runtime: &LocalRuntime,
    view: &ClusterView,
    consent: Option<ConsentGate>,
) -> LeaderRequests {
    let local = LocalResponder {
        consent: consent.map(Arc::new),
        transport: transport.clone(),
        coordinator: runtime.ports.coordinator.clone(),
        replication: runtime.replication.clone(),
        snapshots: view.snapshots.clone(),
        lease: runtime.lease.clone(),
        lease_guard: runtime.lease_guard.clone(),
    };
    LeaderRequests {
        local,
        transport: transport.clone(),
        snapshots: view.snapshots.clone(),
        leader: view.leader.clone(),
    }
}
