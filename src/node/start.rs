//! Start of a node: it binds its ports, starts the runtime, and then serves HTTP.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpSocket};
use tokio_util::sync::CancellationToken;
use tumen_actors::calls::{Kinds, WorkerKind};
use tumen_actors::entities::{self, EntityKinds, Hosting};
use tumen_actors::names::child::ChildKinds;
use tumen_actors::node::Runtime;
use tumen_actors::platform;
use tumen_actors::task;
use tumen_core::PlacementName;
use tumen_core::assignment::Strategy;
use tumen_core::cluster::loopback::is_served_by;
use tumen_core::names::placement_registry::PlacementRegistry;
use tumen_core::sorting::CollectOrdered;

use super::application::Application;
use super::backup::{self, Backups};
use super::calls::WorkerClient;
use super::certificates;
use super::cluster_client::ClusterClient;
use super::cluster_settings::{self, ClusterSettings};
use super::cluster_wide::ConfigClient;
use super::cuts::Cuts;
use super::draining::NodeOrders;
use super::entity_copies::EntityCopies;
use super::entity_events::EventRequests;
use super::entity_records::EntityClient;
use super::events::{EventLog, delivery};
use super::handle::{Inner, Node};
use super::http_discovery::{self, HttpDiscovery};
use super::index_client::IndexClient;
use super::inquiries::Inquiries;
use super::letters::Letters;
use super::load::Loads;
use super::message_names::{MessageNames, MessageSender};
use super::name_client::NameClient;
use super::partition_client::PartitionClient;
use super::purge::Purges;
use super::readiness::Readiness;
use super::restores::Restores;
use super::round_trips::RoundTrips;
use super::secrets::Secrets;
use super::set_aside::SetAsideData;
use super::settings::{
    Addresses, ChildRegistrations, HostedCode, Placements, Ports, RuntimeHooks, Surroundings, connect,
    settings,
};
use super::shards::{self, Sets, ShardClient};
use super::singletons;
use super::subscription::{AssignmentsUpdated, Subscription};
use super::topic::ExchangeGate;
use super::views::Views;
use crate::config::{Address, Config};
use crate::error::{ChildError, Error, Result};
use crate::http;
use crate::state::KvData;
use crate::supervision::{CallbackGuard, Restarts, Trees, follow_failures};
use crate::timers::log::ScheduleLog;

/// Number of connections that may wait to be accepted.
const BACKLOG: u32 = 1024;

/// Starts a node. After an error, all ports are closed again.
///
/// The future is boxed here, so that programs that start a node do not compile this part again.
pub(super) fn start(
    config: Config,
    kinds: Vec<WorkerKind>,
    strategies: Vec<Arc<dyn Strategy>>,
    children: ChildRegistrations,
    hooks: RuntimeHooks,
    application: Application,
) -> BoxFuture<'static, Result<Node>> {
    Box::pin(start_node(config, kinds, strategies, children, hooks, application))
}

async fn start_node(
    config: Config,
    mut kinds: Vec<WorkerKind>,
    strategies: Vec<Arc<dyn Strategy>>,
    children: ChildRegistrations,
    mut hooks: RuntimeHooks,
    mut application: Application,
) -> Result<Node> {
    adapt_to_build();
    config.notes().iter().for_each(|note| tracing::warn!("{note}"));

    // A simulated node reaches no real server.
    if hooks.arbiter.is_none() && hooks.surroundings.is_none() {
        hooks.arbiter = crate::arbiter::from_config(&config)?;
    }
    config.check_arbiter(hooks.arbiter.is_some()).map_err(|why| Error::Registration(why.into()))?;

    config
        .check_seeds(hooks.discover.is_some() || hooks.arbiter.is_some() || hooks.surroundings.is_some())?;
    application.check()?;
    application.own_routes.check().await?;

    let hosting = Arc::new(Hosting { runs_twice: application.runs_handlers_twice, ..Hosting::default() });
    let node_cell = application.node();
    let entity_kinds = EntityKinds { all: application.entities.into(), hosting };
    if !entity_kinds.all.is_empty() {
        if config.consistency.is_available() {
            return Err(Error::Registration(
                "entities cannot merge, so they need consistency majority".into(),
            ));
        }
        kinds.push(entities::worker_kind(entity_kinds.clone()));
    }

    let kinds = Kinds::new(kinds)?;
    application
        .message_names
        .push(kinds.iter().flat_map(|kind| &kind.messages).map(|(_, name)| *name).collect());
    let message_names = MessageNames::new(&application.message_names, application.always_sends_paths)?;
    if config.consistency.is_available() {
        let kinds: Vec<String> = kinds.unmergeable().map(ToString::to_string).collect();
        if !kinds.is_empty() {
            return Err(Error::Unmergeable { kinds });
        }
    }

    let child_types = children.kinds.into_iter().collect::<Result<Vec<_>, _>>()?;
    let singletons = children.singletons.into_iter().collect::<Result<Vec<_>>>()?;
    let sets = children.sets.into_iter().collect::<Result<Vec<_>>>()?;
    shards::check_names(&sets, &singletons)?;
    let read_args: BTreeMap<_, _> =
        child_types.iter().map(|one| (one.kind.clone(), one.read_args)).collect_map();
    let policies = child_types.iter().map(|one| (one.kind.clone(), one.supervision)).collect_map();
    let factory_of = |kind| shards::factory_of(kind, &sets, singletons::factory_of(kind, &singletons));
    let factories = child_types.iter().map(|one| (one.kind.clone(), factory_of(one))).collect();
    let child_kinds = ChildKinds::new(factories).map_err(ChildError::from)?.with_policies(policies);

    let callback_guard = CallbackGuard::default();
    let strategies = strategies.into_iter().map(|it| callback_guard.strategy(it)).collect();
    let placements = placements(children.placements, &callback_guard)?;

    let secrets = Secrets::new(&config)?;
    let resources = application.providers.create(&config.name);
    let Surroundings { ports, adapt } = match hooks.surroundings.take() {
        Some(create) => create(),
        None => {
            Surroundings { ports: open_ports(&config, &secrets).await?, adapt: Box::new(|settings| settings) }
        }
    };
    let Ports { addresses, connect, listener, http } = ports;
    if listener.is_some() && http.is_none() && !application.own_routes.is_empty() {
        tracing::warn!(
            "the application's routes are not served, because the node has no HTTP port; set `http`"
        );
    }

    let http_seeds = HttpDiscovery::new(&config, addresses.http.as_deref(), &secrets);
    let discover =
        http_discovery::combine(http_seeds.clone().map(HttpDiscovery::into_function), hooks.discover);
    let mut hooks = RuntimeHooks { discover, ..hooks };
    let listeners = std::mem::take(&mut hooks.callbacks);
    let replicated = kinds.iter().any(WorkerKind::is_replicated);
    let resolver = children.resolver.unwrap_or_else(|| config.conflicts.into());
    let hosted_code = HostedCode { replicated, children: child_kinds, placements, resolver };
    let settings =
        adapt(settings(&config, addresses, hooks, connect, secrets.cookies(), strategies, hosted_code));

    let replicated_kinds = backup::replicated_kinds(&kinds);
    let runtime = Runtime::start(settings, kinds).await?;
    let overseer = runtime.lease_guard().overseer();
    overseer.name_messages(application.message_names.iter().flatten().copied());
    runtime.log_last_crash();
    callback_guard.report_to(overseer);

    let stopping = CancellationToken::new();
    let partitions = PartitionClient::new(runtime.clone(), config.call_deadline);
    let entity_copies = EntityCopies::new(partitions.clone());
    let entities = EntityClient::new(partitions.clone(), entity_copies.clone(), entity_kinds);
    let message_sender = Arc::new(MessageSender::new(runtime.clone(), message_names));
    let config = Arc::new(config);
    let cluster = ClusterClient::new(runtime.clone());
    let cluster_settings = ClusterSettings::new(cluster.clone(), Arc::clone(&config));
    let readiness =
        Arc::new(Readiness::new(cluster.clone(), Arc::clone(&config), cluster_settings.clone(), http_seeds));
    let round_trips = Arc::new(RoundTrips::new(cluster.clone()));
    let workers = WorkerClient::new(partitions.clone(), Arc::clone(&message_sender));
    let names = Arc::new(NameClient::new(
        partitions.clone(),
        Arc::clone(&message_sender),
        Arc::clone(&config),
        read_args,
    ));
    let backups = Arc::new(Backups::new(partitions.clone(), entity_copies.clone(), replicated_kinds));
    let inquiries = Arc::new(Inquiries {
        loads: Loads::new(cluster.clone(), entities.clone()),
        views: Views::new(cluster.clone(), Arc::clone(&readiness)),
        indexes: IndexClient::new(cluster.clone(), partitions.clone(), entities.entity_kinds()),
        purges: Purges::new(cluster.clone(), partitions.clone()),
        declarations: singletons::Declarations::new(cluster.clone(), &singletons, &sets),
        set_aside: SetAsideData::new(cluster.clone()),
        trees: Trees::new(cluster.clone(), Arc::clone(&names)),
        restarts: Restarts::new(cluster.clone(), partitions.clone(), entities.clone()),
    });

    let sets = Sets::new(runtime.clone(), sets, config.call_deadline);
    let shard_client =
        ShardClient::new(sets, partitions.clone(), Arc::clone(&message_sender), Arc::clone(&names));

    let inner = Inner {
        config_client: ConfigClient::new(runtime.clone(), config.call_deadline),
        exchange: ExchangeGate::new(runtime.clone(), stopping.clone()),
        orders: NodeOrders::new(cluster.clone()),
        kv_data: KvData::new(partitions.clone(), workers.clone(), Arc::clone(&backups)),
        event_requests: EventRequests::new(partitions.clone(), entities.clone(), stopping.clone()),
        letters: Letters::new(partitions.clone(), entities.clone(), Arc::clone(&message_sender)),
        cuts: Cuts::new(partitions.clone(), entities.clone()),
        restores: Restores::new(partitions.clone()),
        config,
        runtime,
        cluster,
        cluster_settings,
        readiness,
        inquiries,
        backups,
        worker_client: workers,
        name_client: names,
        shard_client: Arc::new(shard_client),
        partition_client: partitions,
        entity_copies,
        entity_client: entities,
        json: application.json,
        own_routes: application.own_routes,
        message_sender,
        resources,
        secrets,
        round_trips: Arc::clone(&round_trips),
        stopping: stopping.clone(),
        listener: Mutex::new(listener),
        http: OnceLock::new(),
        event_log: EventLog::new(),
        schedule_log: ScheduleLog::new(),
    };
    let node = Node { inner: Arc::new(inner) };
    node_cell.set(&node);

    node.inner.inquiries.serve(node.runtime());
    node.event_log().record_events(&node, stopping.clone());
    delivery::start(&node, listeners, &stopping);

    let rollout = super::rollout::follow(node.clone(), singletons.iter().map(|it| it.name.clone()).collect());
    task::spawn(stopping.clone().run_until_cancelled_owned(rollout));
    task::spawn(stopping.clone().run_until_cancelled_owned(singletons::report_undeclared(node.clone())));
    task::spawn(stopping.clone().run_until_cancelled_owned(shards::keep_sets(node.clone())));
    for singleton in singletons {
        let keeping = singletons::keep_running(node.clone(), singleton);
        task::spawn(stopping.clone().run_until_cancelled_owned(keeping));
    }
    let settings = cluster_settings::watch_settings(node.clone(), node.subscribe());
    task::spawn(stopping.clone().run_until_cancelled_owned(settings));
    task::spawn(stopping.clone().run_until_cancelled_owned(certificates::watch(node.clone())));
    task::spawn(stopping.clone().run_until_cancelled_owned(follow_failures(node.clone())));
    if http.is_some() {
        task::spawn(stopping.clone().run_until_cancelled_owned(round_trips.measure()));
    }
    task::spawn(stopping.run_until_cancelled_owned(warn_about_node_count(node.clone(), node.subscribe())));

    if let Some(listener) = http {
        let server = http::serve(&node, listener).map_err(system_error("cannot serve the HTTP port"))?;
        // The server is set only here, so this cannot fail.
        drop(node.inner.http.set(server));
    }
    Ok(node)
}

/// The program chooses the profile and the features of shared dependencies, also for this crate.
fn adapt_to_build() {
    if cfg!(panic = "abort") {
        tracing::warn!(
            "program built with panic = \"abort\", so a panic can't be supervised and ends the whole node; remove that \
             setting from the Cargo profile"
        );
    }
    if !crate::json::has_arbitrary_precision() {
        tumen_core::encoding::json_number::read_as_plain();
    }
}

async fn open_ports(config: &Config, secrets: &Secrets) -> Result<Ports> {
    platform::open_files::raise_limit();
    let listener = bind("the cluster port", &config.listen.0, config.is_dual_stack("listen")).await?;
    let http = match config.http.address() {
        Some(address) => Some(bind("the HTTP port", address, config.is_dual_stack("http")).await?),
        None => None,
    };

    let bound = |listener: &TcpListener| {
        listener.local_addr().map_err(system_error("cannot read the address of a port"))
    };
    let cluster = config.advertised(bound(&listener)?).to_string();
    let any_v4 = (Ipv4Addr::UNSPECIFIED, bound(&listener)?.port()).into();
    let is_own = is_served_by(&cluster, bound(&listener)?)
        || (config.is_dual_stack("listen") && is_served_by(&cluster, any_v4));
    let addresses = Addresses {
        cluster,
        listens_on: is_own.then(platform::loopback).flatten(),
        http: match &http {
            Some(http) => Some(config.advertised_http(bound(http)?).to_string()),
            None => None,
        },
    };

    let listener = listener.into_std().map_err(system_error("cannot keep the cluster port open"))?;
    let listener_copy = listener.try_clone().map_err(system_error("cannot keep the cluster port open"))?;
    Ok(Ports {
        addresses,
        connect: connect(secrets.cookies(), secrets.tls().cloned(), listener),
        listener: Some(listener_copy),
        http,
    })
}

/// Checks the names of the user's placements.
fn placements(registered: Placements, guard: &CallbackGuard) -> Result<PlacementRegistry, ChildError> {
    let named = registered.0.into_iter().map(|(name, placement)| {
        let placement = guard.placement(&name, placement);
        let named = PlacementName::new(&name);
        named.map(|name| (name, placement)).map_err(|why| ChildError::PlacementName { name, why })
    });
    Ok(PlacementRegistry::new(named.collect::<Result<_, _>>()?)?)
}

/// Logs a warning if the cluster has too few nodes for the replicas, or too many for the partitions.
async fn warn_about_node_count(node: Node, mut snapshots: Subscription<AssignmentsUpdated>) {
    let mut warned = 0;
    while let Some(AssignmentsUpdated { snapshot, .. }) = snapshots.next().await {
        let nodes = u32::try_from(snapshot.servers().count()).unwrap_or(u32::MAX);
        if nodes != warned {
            warned = nodes;
            // A node may have been started with other numbers than the cluster's, or with none.
            let mut agreed = node.config().clone();
            agreed.partitions = snapshot.users().spec.partitions;
            agreed.replication = snapshot.users().spec.replication;
            agreed.warnings_for(nodes).iter().for_each(|warning| tracing::warn!("{warning}"));
        }
    }
}

async fn bind(what: &'static str, address: &Address, is_dual_stack: bool) -> Result<TcpListener> {
    let failed = |why| Error::Bind { what, address: address.to_string(), why };
    if is_dual_stack && address.is_unspecified() {
        match bind_both_families(address.port) {
            Ok(listener) => return Ok(listener),
            Err(why) if why.kind() == io::ErrorKind::AddrInUse => return Err(failed(why)),
            Err(why) => tracing::debug!(%why, "{what} listens on IPv4 only"),
        }
    }

    let host = if address.host.is_empty() { "0.0.0.0" } else { &address.host };
    TcpListener::bind((host, address.port)).await.map_err(failed)
}

fn bind_both_families(port: u16) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v6()?;
    rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv6Addr::UNSPECIFIED, port).into())?;
    socket.listen(BACKLOG)
}

const fn system_error(what: &'static str) -> impl Fn(io::Error) -> Error {
    move |why| Error::System { what, why }
}
