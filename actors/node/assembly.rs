//! Creates the parts of a node, in the order of their dependencies.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;
use tumen_core::cluster::feature::Feature;
use tumen_core::cluster::format::Format;
use tumen_core::cluster::founding::FoundingDecision;
use tumen_core::cluster::labels::labels_service;
use tumen_core::cluster::lease::own_lease_service;
use tumen_core::cluster::loopback::Loopback;
use tumen_core::cluster::mark::Mark;
use tumen_core::cluster::member::NodeInfo;
use tumen_core::cluster::programs::announce_entities;
use tumen_core::cluster::snapshot::Mode;
use tumen_core::exchange;
use tumen_core::ids::NodeBoot;
use tumen_core::partitions::replication;
use tumen_core::wire::PROTOCOL;

use super::admission::{Admission, Founder};
use super::arbitration::{self, Arbitration};
use super::cluster_config::{self, ClusterConfig};
use super::cluster_identity::{ClusterIdentity, Greeter};
use super::cluster_view::{AppliedSnapshot, ClusterView, SnapshotConsumer};
use super::leader_requests::{LeaderRequests, LocalAnswers};
use super::lifecycle::{Lifecycle, StartError};
use super::members_store::{self, MembersStore};
use super::partition_reports::PartitionReports;
use super::parts::{LocalRuntime, NodeParts, Ports};
use super::raft_node::{self, CurrentRaftNode, DamagedStorePolicy};
use super::settings::Settings;
use super::sides::Sides;
use super::store_rollback::{RollbackDetector, StoreMemory};
use super::{
    actor_troubles, callers, capacity, crashes, disk_stalls, environment, founding, legacy, periodic_checks,
    placement_reports, raft_events, restores, sessions, side_changes, snapshot_distribution, supervision,
    uncounted_replicas,
};
use crate::calls::{ClusterKinds, InvariantMonitor, Kinds, KindsByGroup, WorkerKind};
use crate::capacity::Meter;
use crate::cluster::consensus;
use crate::cluster::health_monitor::Health;
use crate::cluster::lease_keeper::Lease;
use crate::cluster::membership::{Members, SeedDiscovery, Seeds};
use crate::cluster::pubsub::Hub;
use crate::cluster::snapshots::Snapshots;
use crate::cluster::{LeaseGuard, ServingLog};
use crate::exchange::Exchange;
use crate::names::child::ChildKinds;
use crate::names::{AppliedCallback, Dependencies, NameTable, Names, child_service, directory_worker};
use crate::opaque::Opaque;
use crate::partitions::{ReplicaReads, Router, WorkerTable};
use crate::replication::LoadedReplicas;
use crate::replication::Replication;
use crate::store::Store;
use crate::task;
use crate::transport::GreetingFactory;
use crate::watch;

/// Number of entries after which a replica's log is truncated. It is low, because truncation costs nothing while the state
/// is in memory.
const TRUNCATE_AFTER_ENTRIES: u64 = 1024;

/// Starts a node's parts. After an error, the parts that were started are stopped again.
pub(super) async fn start(settings: Settings, kinds: Kinds) -> Result<Arc<Opaque<NodeParts>>, StartError> {
    let settings = callers::restrict(settings)?;
    let clock = settings.clock;
    let arbitration = Arbitration::new(&settings).map(Arc::new);

    // A node that starts with others can recover damaged votes from them. A node that founds a cluster alone cannot.
    let expects_other_nodes = !settings.may_found || settings.bootstrap_expect > 1 || arbitration.is_some();
    let if_damaged =
        if expects_other_nodes { DamagedStorePolicy::StartEmpty } else { DamagedStorePolicy::Refuse };
    if let Some(data_dir) = &settings.data_dir {
        crate::capacity::ballast::release_for_start(data_dir);
    }
    let store = match &settings.simulated_disk {
        Some(disk) => Store::open_simulated(disk, &settings.name, &clock)
            .map_err(|error| StartError::Store(error.to_string()))?,
        None => raft_node::open_store(settings.data_dir.as_deref(), &settings.name, &clock, if_damaged)?,
    };

    let budget = settings.capacity.budget();
    let default = replication::Config::default();
    let config = replication::Config {
        // With files, a replica that is further behind receives the rows that changed.
        catch_up_bytes: match settings.storage() {
            Some(_) => default.catch_up_bytes.min(budget.kept_logs() as usize / 2),
            None => default.catch_up_bytes,
        },
        snapshot_every_entries: TRUNCATE_AFTER_ENTRIES,
        key_retention: settings.key_retention,
        ..default
    };

    let id = NodeBoot::new(settings.name.clone(), store.boot());
    let serving_log = ServingLog::new(id.clone(), clock);
    let lease_guard = LeaseGuard::closed(clock, serving_log.clone());

    let snapshots = Snapshots::default();
    let name_table = NameTable::default();
    let each_side_serves = settings.consistency.is_available();
    let side_options = each_side_serves
        .then(|| directory_worker::ConflictHandling { clock, resolver: settings.resolver.clone() });
    let directories =
        Kinds::new(vec![directory_worker::worker_kind(&name_table, &snapshots, &lease_guard, side_options)])
            .expect("one kind, with names of its own");
    let kinds = KindsByGroup { users: kinds, names: directories };
    let cluster_kinds = ClusterKinds::new(id.clone(), &kinds.users);

    let data_dir = settings.storage();
    let has_disk = data_dir.is_some();

    let attempts_file = crashes::file_of(&settings);
    crate::entities::kinds_in(&kinds.users).hosting.overseer.get_or_init(|| lease_guard.overseer().clone());
    let meter = Meter::new(settings.capacity, settings.data_dir.clone(), has_disk);

    let replicas =
        LoadedReplicas::load(data_dir, &settings.name, &kinds, cluster_kinds.clone(), &config, budget, clock);
    let replicas = replicas.await.map_err(|error| StartError::Store(error.to_string()))?;

    let stored_cluster = founding::stored_cluster(&store, &replicas);
    let was_interrupted = stored_cluster.is_none() && consensus::has_raft_state(&store);

    let mut node_flags = node_flags(&settings, &kinds.users);
    if arbitration.as_ref().is_some_and(|it| it.keeps_copy()) {
        node_flags.push(Mark::KeepsCopy.service());
    }
    let info = NodeInfo {
        id: id.clone(),
        address: settings.address.clone(),
        http: settings.http.clone(),
        zone: settings.zone.clone(),
        weight: settings.weight,
        services: services(&kinds.users, &settings.child_kinds, node_flags),
        protocol: PROTOCOL,
    };

    let identity = Arc::new(ClusterIdentity::new(
        info.clone(),
        settings.cluster.clone(),
        settings.consistency,
        snapshots.clone(),
        lease_guard.clone(),
        stored_cluster,
        settings.coordinator.lease.length,
    ));

    let greeter = Greeter {
        groups: settings.groups.clone(),
        modes: kinds.users.modes(),
        cluster_kinds,
        lease: settings.coordinator.lease,
        identity: Arc::clone(&identity),
    };
    let store_memory = Arc::new(StoreMemory::load(&store));
    let store_marks = Arc::clone(&store_memory);
    let greet: GreetingFactory = Arc::new(move || store_marks.add_store_marks(greeter.greeting()));
    let connecting = (settings.connect)(Arc::clone(&greet));
    let transport = connecting.await.map_err(|why| StartError::Transport(why.to_string()))?.with_relay(greet);

    let raft = CurrentRaftNode::start(
        store,
        settings.consensus,
        settings.data_dir.clone(),
        clock,
        transport.clone(),
        Arc::clone(&identity),
    );
    let raft = Arc::new(raft.await?);

    let state_dir = if settings.is_findable { settings.state_dir } else { None };
    let members_store = state_dir.map(|dir| {
        let data_dir = settings.data_dir.as_deref();
        MembersStore::new(
            dir,
            settings.cluster.clone(),
            &settings.name,
            &settings.address,
            settings.seeds.clone(),
            data_dir,
        )
    });
    let former = members_store.as_ref().map(MembersStore::read).unwrap_or_default();

    // Discovery may find another seed at any time, so refusals by the known ones are not final.
    let refusing = if settings.discover.is_some() { Vec::new() } else { settings.seeds.clone() };
    // Nodes that wait for the same founder may connect to each other first. They must keep looking for the founder.
    let known = snapshots.clone();
    let seeds = Seeds {
        discover: settings.discover.map(on_present_runtime),
        still_alone: Some(Arc::new(move || known.newest().is_none())),
        ..Seeds::fixed(settings.seeds)
    };
    let members = Members::new(info, &clock, seeds);

    let hub = Hub::new(id.clone(), transport.clone(), clock);
    let exchange = Exchange::new(exchange::Config::default(), id.clone(), transport.clone(), clock.running());

    let ports = Ports::default();
    let invariant_monitor = InvariantMonitor::start(id.clone());
    let worker_table = WorkerTable::new(serving_log, invariant_monitor.clone());

    let replication = Replication::new(
        config,
        settings.pace,
        clock,
        lease_guard.clone(),
        invariant_monitor.clone(),
        transport.clone(),
        replicas,
    );
    if let Some(stored) = replication.storage().stored_snapshot() {
        identity.switch_stage.handle_snapshot(&stored);
        identity.lease.handle_snapshot(&stored);
    }

    let entities = crate::entities::worker_kind(crate::entities::EntityKinds::default());
    let built_in = Kinds::new(vec![entities]).expect("one built-in kind");
    let router = Router::new(
        id.clone(),
        worker_table.clone(),
        kinds.clone(),
        lease_guard.clone(),
        transport.clone(),
        built_in,
    );
    let replica_reads = ReplicaReads::new(replication.clone(), snapshots.clone(), transport.clone());

    let applied_snapshot = AppliedSnapshot::default();
    let on_applied: AppliedCallback = {
        let applied_snapshot = applied_snapshot.clone();
        let keeper = ports.lease_keeper.clone();
        Arc::new(move |snapshot| applied_snapshot.record_applied(SnapshotConsumer::Names, snapshot, &keeper))
    };
    let names = Names::new(Dependencies {
        me: id.clone(),
        table: name_table,
        kinds: settings.child_kinds,
        placements: settings.placements,
        snapshots: snapshots.clone(),
        router: router.clone(),
        worker_table: worker_table.clone(),
        lease_guard: lease_guard.clone(),
        transport: transport.clone(),
        clock,
        on_applied,
        invariant_monitor: invariant_monitor.clone(),
        each_side_serves,
    });

    // A node without a disk has no data to return with.
    let rejoin_grace = if has_disk { settings.rejoin_grace } else { Duration::ZERO };
    let lifecycle =
        Arc::new(Lifecycle::new(id.clone(), worker_table.clone(), settings.stop_within, rejoin_grace));
    let health =
        Health::new(id.clone(), settings.health, clock, settings.is_for_development, settings.small_size);
    let view = Arc::new(ClusterView::new(snapshots.clone(), applied_snapshot, health));

    let founder = settings.may_found.then(|| {
        let config = tumen_core::cluster::founding::Config {
            expected_nodes: settings.bootstrap_expect,
            is_findable: settings.is_findable,
            waits_for_members: !each_side_serves,
        };
        let logic = FoundingDecision::new(settings.name, config, former.clone());
        Founder::new(settings.cluster, settings.groups, was_interrupted, logic)
    });

    let reports = Arc::new(PartitionReports::new(
        id.clone(),
        clock,
        hub.clone(),
        Arc::clone(&view),
        replication.clone(),
        lease_guard.restore_pause().clone(),
        crate::entities::kinds_in(&kinds.users),
    ));

    let lease = Lease::new(id.clone(), settings.coordinator.lease, identity.info.shows(Mark::Arbiter));
    let parts: Arc<Opaque<NodeParts>> = Arc::new(NodeParts {
        arbitration,
        admission: Admission::new(
            clock,
            Arc::clone(&identity),
            founder,
            members_store,
            settings.coordinator.crash_proof,
            settings.coordinator.loopback,
            refusing,
        ),
        sides: Sides::new(
            transport.clone(),
            Arc::clone(&identity),
            snapshots.clone(),
            ports.coordinator.clone(),
        ),
        configuration: Arc::new(ClusterConfig::new(
            clock,
            transport.clone(),
            hub.clone(),
            Arc::clone(&raft),
            Arc::clone(&identity),
            Arc::clone(&view),
        )),
        rollback_detector: Arc::new(RollbackDetector::new(
            id.clone(),
            hub.clone(),
            snapshots.clone(),
            Arc::clone(&raft),
            replication.clone(),
            Arc::clone(&lifecycle),
            store_memory,
        )),
        leader_requests: LeaderRequests {
            local: LocalAnswers {
                transport: transport.clone(),
                coordinator: ports.coordinator.clone(),
                replication: replication.clone(),
                snapshots,
                lease: lease.clone(),
                lease_guard: lease_guard.clone(),
            },
            transport: transport.clone(),
            view: Arc::clone(&view),
        },
        runtime: LocalRuntime {
            lease,
            lease_guard,
            worker_table,
            invariant_monitor,
            replication,
            replica_reads,
            router,
            names,
            exchange,
            progress: watch::Sender::default(),
            ports,
            delivery_lock: Mutex::default(),
        },
        id,
        clock,
        transport,
        members,
        hub,
        lifecycle,
        view,
        identity,
        raft,
    });

    let rebalance = settings.coordinator.rebalance;
    let silence_grace = settings.coordinator.silence_grace;
    sessions::register_handlers(&parts);

    let actors = supervision::ActorSettings {
        coordinator: settings.coordinator,
        membership: settings.membership,
        strategies: settings.strategies,
        kinds,
        reports: Arc::clone(&reports),
        supervisor: settings.supervisor,
    };
    let supervisor = match supervision::start(&parts, actors).await {
        Ok(supervisor) => supervisor,
        Err(error) => {
            parts.raft.stop().await;
            return Err(StartError::Actors(error.to_string()));
        }
    };
    parts.lifecycle.set_supervisor(supervisor);

    crashes::start(&parts, attempts_file, has_disk);
    spawn_background_tasks(&parts, &reports);
    let lifecycle = &parts.lifecycle;
    lifecycle.spawn_until_stopping(capacity::measure(Arc::clone(&parts), meter));
    lifecycle.spawn_until_stopping(capacity::follow(Arc::clone(&parts)));
    lifecycle.spawn_until_stopping(periodic_checks::check_invariants(Arc::clone(&parts), rebalance));
    let watchdog = Box::pin(actor_troubles::follow(Arc::clone(&parts), silence_grace));
    lifecycle.spawn_on_until_stopping(&parts.transport.control_runtime(), watchdog);

    parts.transport.start();
    let former = former.into_iter().map(|member| member.address).collect();
    lifecycle.spawn_until_stopping(founding::dial_members(Arc::clone(&parts), former));
    if let Some(arbitration) = &parts.arbitration {
        arbitration::start(&parts, arbitration);
    } else if parts.admission.founder.is_some() {
        lifecycle.spawn_until_stopping(founding::found_cluster(Arc::clone(&parts)));
    }

    Ok(parts)
}

/// Keeps the application's discovery function away from the control threads, because it may block.
fn on_present_runtime(discover: SeedDiscovery) -> SeedDiscovery {
    let runtime = Handle::current();
    Arc::new(move || {
        let discover = Arc::clone(&discover);
        let search = AbortOnDropHandle::new(task::spawn_on(&runtime, async move { discover().await }));
        Box::pin(async {
            search.await.unwrap_or_else(|ended| match ended.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                Err(_) => Vec::new(),
            })
        })
    })
}

/// Returns the start options that other nodes must know, encoded as services.
fn node_flags(settings: &Settings, kinds: &Kinds) -> Vec<String> {
    let flags = [
        (settings.storage().is_none(), Mark::InMemory),
        (settings.may_found, Mark::Founds),
        (settings.is_caller, Mark::Caller),
        (!settings.is_caller && settings.arbiter.is_some(), Mark::Arbiter),
        (settings.coordinator.initial_format < Format::Tables, Mark::FoundsOldFormat),
        (!settings.is_caller && kinds.iter().any(WorkerKind::is_replicated), Mark::Replicates),
        (
            !settings.is_caller && kinds.modes().iter().any(|(_, mode)| *mode == Some(Mode::Strong)),
            Mark::StrongKind,
        ),
    ];

    let shown = flags.into_iter().filter(|(holds, _)| *holds).map(|(_, flag)| flag.service());
    shown
        .chain(settings.listens_on.map(Loopback::service))
        .chain(settings.own_lease.map(own_lease_service))
        .chain(labels_service(&settings.labels))
        .collect()
}

/// Returns the services that the node announces: kinds of workers, entities and children, features and marks, sorted.
fn services(kinds: &Kinds, children: &ChildKinds, node_flags: Vec<String>) -> Vec<String> {
    let workers = kinds.iter().map(|hosted| hosted.name.to_string());
    let features = Feature::ALL.into_iter().map(Feature::service);
    let mut services: Vec<String> =
        workers.chain(children.iter().map(child_service)).chain(features).chain(node_flags).collect();
    let entities = crate::entities::kinds_in(kinds);
    announce_entities(&mut services, entities.all.iter().map(|kind| kind.name).collect());
    services.sort();
    services
}

/// Starts the tasks that follow events beside the actors.
fn spawn_background_tasks(parts: &Arc<Opaque<NodeParts>>, reports: &Arc<PartitionReports>) {
    let lifecycle = &parts.lifecycle;
    let runtime = &parts.runtime;
    let snapshots = &parts.view.snapshots;
    let configuration = &parts.configuration;

    runtime.replication.start(environment::in_sync_update_sender(parts), environment::epoch_releaser(parts));
    if let Some(file) = parts.admission.members_store.clone() {
        let me = parts.id.clone();
        let loopback = parts.admission.loopback;
        let snapshots = snapshots.clone();
        let members = parts.members.clone();
        lifecycle.spawn_until_stopping(members_store::follow(file, me, loopback, snapshots, members));
    }

    lifecycle.spawn_until_stopping(Arc::clone(reports).report_lagging());
    lifecycle.spawn_until_stopping(Arc::clone(reports).follow_lagging(runtime.ports.coordinator.clone()));
    lifecycle.spawn_until_stopping(Arc::clone(reports).follow_lost());
    lifecycle.spawn_until_stopping(Arc::clone(reports).follow_conditions());
    lifecycle.spawn_until_stopping(Arc::clone(reports).follow_damage());

    let watching = Box::pin(disk_stalls::follow(Arc::clone(parts)));
    lifecycle.spawn_on_until_stopping(&parts.transport.control_runtime(), watching);

    lifecycle.spawn_until_stopping(uncounted_replicas::delete_replaced(Arc::clone(parts)));
    lifecycle.spawn_until_stopping(uncounted_replicas::set_given_up_aside(runtime.replication.clone()));
    lifecycle.spawn_until_stopping(placement_reports::follow(Arc::clone(parts)));
    lifecycle.spawn_until_stopping(restores::follow(Arc::clone(parts)));
    lifecycle.spawn_until_stopping(periodic_checks::follow_connectivity(Arc::clone(parts)));
    lifecycle.spawn_until_stopping(Arc::clone(reports).follow_unreadable(runtime.ports.coordinator.clone()));
    lifecycle.spawn_until_stopping(runtime.names.clone().reconcile_trees());

    if parts.identity.each_side_serves() {
        lifecycle.spawn_until_stopping(side_changes::follow(Arc::clone(parts)));
        lifecycle.spawn_until_stopping(legacy::repeat_on_other_sides(Arc::clone(parts)));
        lifecycle.spawn_until_stopping(runtime.names.clone().follow_conflicts());
    }

    let failing = Arc::clone(lifecycle);
    let replication = runtime.replication.clone();
    lifecycle.spawn_until_stopping(async move {
        let why = replication.storage().disk_failed().await;
        failing.spawn_fail(format!("its replicas cannot be stored: {why}"));
    });

    // The subscription is made here, because Raft's tasks may run before this one.
    lifecycle.spawn_until_stopping(snapshot_distribution::follow_snapshots(
        Arc::clone(parts),
        snapshots.subscribe_each(),
    ));
    lifecycle.spawn_until_stopping(snapshot_distribution::follow_announcements(Arc::clone(parts)));
    lifecycle.spawn_until_stopping(cluster_config::follow(Arc::clone(configuration)));
    lifecycle
        .spawn_until_stopping(Arc::clone(&parts.rollback_detector).follow(parts.runtime.lease_guard.clone()));
    lifecycle.spawn_until_stopping(super::votes_scrub::run(Arc::clone(&parts.raft)));
    lifecycle.spawn_until_stopping(snapshot_distribution::follow_configuration(
        parts.view.health.clone(),
        configuration.store.clone(),
        snapshots.clone(),
        runtime.replication.clone(),
    ));
    lifecycle.spawn_until_stopping(runtime.exchange.clone().follow(parts.members.clone()));
    lifecycle.spawn_until_stopping(cluster_config::follow_write_steps(Arc::clone(configuration)));
    raft_events::spawn_raft_tasks(parts);
}
