//! Start of a node: it binds its ports, starts the runtime, and then serves HTTP.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::net::{TcpListener, TcpSocket};
use tumen_actors::calls::{Kinds, WorkerKind};
use tumen_actors::names::children::child::ChildKinds;
use tumen_actors::node::{Runtime, SeedDiscovery, StartError};
use tumen_actors::platform;
use tumen_actors::transport::Credentials;
use tumen_core::PlacementName;
use tumen_core::assignment::Strategy;
use tumen_core::cluster::deploys::stored_names::Owner;
use tumen_core::cluster::membership::loopback::is_served_by;
use tumen_core::names::children::placement_registry::PlacementRegistry;
use tumen_core::sorting::CollectOrdered;

use super::HttpOptions;
use super::callbacks::CallbackGuard;
use super::default_dir;
use super::settings::{
    Addresses, ChildRegistrations, HostedCode, Placements, Ports, RuntimeHooks, Surroundings, connect,
    settings,
};
use crate::config::{Address, Config, Program};
use crate::error::{ChildError, Error, Result};
use crate::names::task_child::DeclaredTasks;
use crate::node::backup::kinds::replicated_kinds;
use crate::node::children::{declarations, declared_starts};
use crate::node::optional::HttpDiscovery;
use crate::node::workers::message_names::MessageNames;
use crate::node::{Application, Ingredients, Node, Secrets};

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
    http_options: HttpOptions,
) -> BoxFuture<'static, Result<Node>> {
    Box::pin(start_node(config, kinds, strategies, children, hooks, application, http_options))
}

async fn start_node(
    mut config: Config,
    mut kinds: Vec<WorkerKind>,
    strategies: Vec<Arc<dyn Strategy>>,
    children: ChildRegistrations,
    mut hooks: RuntimeHooks,
    mut application: Application,
    http_options: HttpOptions,
) -> Result<Node> {
    adapt_to_build();
    config.notes().iter().for_each(|note| tracing::warn!("{note}"));

    // A simulated node reaches no real server or disk.
    let is_simulated = hooks.surroundings.is_some();
    if hooks.arbiter.is_none() && !is_simulated {
        hooks.arbiter = config.open_arbiter()?;
    }
    config.check_arbiter(hooks.arbiter.is_some()).map_err(|err| Error::Registration(err.into()))?;

    config.check_seeds(hooks.discover.is_some() || hooks.arbiter.is_some() || is_simulated)?;
    application.check()?;
    http_options.check().await?;

    let node_cell = application.node();
    let entity_kinds =
        application.entities.finish(application.runs_handlers_twice, config.release.as_deref());
    let extension = entity_kinds.extension();
    if let Some(worker) = extension.as_ref().and_then(|it| it.worker_kind()) {
        if config.consistency.is_available() {
            return Err(Error::Registration(
                "entities cannot merge, so they need consistency majority".into(),
            ));
        }
        kinds.push(worker);
    }

    let kinds = Kinds::new(kinds)?;
    application
        .message_names
        .push(kinds.iter().flat_map(|kind| &kind.messages).map(|(_, name)| *name).collect());
    let message_names = MessageNames::new(&application.message_names)?;
    if config.consistency.is_available() {
        let kinds: Vec<String> = kinds.unmergeable().map(ToString::to_string).collect();
        if !kinds.is_empty() {
            return Err(Error::Unmergeable { kinds });
        }
    }

    let child_types = children.kinds.into_iter().collect::<Result<Vec<_>, _>>()?;
    let declared = declarations::checks::all(children.declared)?;
    let read_args: BTreeMap<_, _> =
        child_types.iter().map(|one| (one.kind.clone(), one.read_args)).collect_map();
    let policies = child_types.iter().map(|one| (one.kind.clone(), one.supervision)).collect_map();
    let factory_of = |kind| declared_starts::factory_of(kind, !declared.is_empty(), &node_cell);
    let factories = child_types.iter().map(|one| (one.kind.clone(), factory_of(one))).collect();
    let child_kinds = ChildKinds::new(factories).map_err(ChildError::from)?.with_policies(policies);
    let child_kinds = child_kinds.with_jobs(children.tasks.kinds(config.stop_deadline));

    let callback_guard = CallbackGuard::default();
    let strategies = strategies.into_iter().map(|it| callback_guard.strategy(it)).collect();
    let placements = placements(children.placements, &callback_guard)?;

    let replicated = kinds.iter().any(WorkerKind::is_replicated);
    if !is_simulated {
        tumen_actors::task::leave_blocking_pool_to_application();
        config.locate_data(Program { has_arbiter: hooks.arbiter.is_some(), replicates: replicated })?;
    }
    let secrets = Secrets::new(&config, is_simulated)?;

    application.providers.add(|_| children.tasks);
    let resources = application.providers.create(&config.name);
    let Surroundings { ports, adapt } = match hooks.surroundings.take() {
        Some(create) => create(),
        None => {
            Surroundings { ports: open_ports(&config, &secrets).await?, adapt: Box::new(|settings| settings) }
        }
    };
    let Ports { addresses, connect, listener, http } = ports;
    if listener.is_some() && http.is_none() && http_options.has_own_routes() {
        tracing::warn!(
            "the application's routes are not served, because the node has no HTTP port; set `http`"
        );
    }

    let worker_names = kinds.iter().filter(|kind| !kind.runs_entities()).map(|kind| kind.name.to_string());
    let entity_names = entity_kinds.names().map(str::to_owned);
    let child_names = child_types.iter().map(|one| one.kind.to_string());
    let start = default_dir::Start {
        address: addresses.cluster.clone(),
        kinds: worker_names.chain(entity_names).chain(child_names).collect_set(),
        has_seeds: !config.join.is_empty() || !config.known_nodes.is_empty() || hooks.discover.is_some(),
    };
    if !is_simulated {
        config.check_previous_data_dir(&start.address)?;
    }
    default_dir::check_members(&config, &start).map_err(|err| with_advice(&config, err))?;

    let http_seeds = HttpDiscovery::new(&config, addresses.http.as_deref(), &secrets);
    let discover = combine(http_seeds.clone().map(HttpDiscovery::into_function), hooks.discover);
    let mut hooks = RuntimeHooks { discover, ..hooks };
    let listeners = std::mem::take(&mut hooks.callbacks);
    let resolver = children.resolver.unwrap_or_else(|| config.conflicts.into());
    let hosted_code = HostedCode { replicated, children: child_kinds, placements, resolver };
    let mut settings =
        adapt(settings(&config, addresses, hooks, connect, secrets.cookies(), strategies, hosted_code));
    if !is_simulated {
        settings.credentials = Some(credentials(&config, &secrets));
    }
    settings.coordinator.release = application.release;
    // A node that hosts no partitions neither reads their data nor receives their calls.
    application.types.retain(|owner| settings.weight > 0 || matches!(owner, Owner::Child(_)));
    application.removed.extend(config.removed.iter().cloned());
    settings.names = application.types.trace(&declared, application.removed);
    if settings.is_caller {
        settings.names.types.clear();
        settings.names.work.clear();
    }
    settings.extension = extension;

    let replicated_kinds = replicated_kinds(&kinds);
    let runtime = Runtime::start(settings, kinds).await.map_err(|err| with_advice(&config, err))?;
    default_dir::record(&config, &start);
    if !is_simulated {
        config.record_data_dir(&start.address);
    }
    default_dir::report_if_temporary(&config, &runtime);
    let actor_tracker = runtime.lease_guard().actor_tracker();
    actor_tracker.name_messages(application.message_names.iter().flatten().copied());
    actor_tracker.callers().set_ending_methods(&application.ending_methods);
    let limits: Vec<_> = application.limits.into_iter().map(|(name, limit)| limit.declare(name)).collect();
    for limit in limits.iter().filter(|limit| application.limits_of_methods.contains(&&*limit.name)) {
        limit.permits.expect_calls();
    }
    actor_tracker.limits().declare(limits, &application.limited);
    runtime.log_last_crash();
    callback_guard.report_to(actor_tracker);

    let http_options = Arc::new(http_options);
    let node = Node::assemble(Ingredients {
        config,
        runtime,
        entity_kinds,
        replicated_kinds,
        message_names,
        read_args,
        declared,
        json: application.json,
        http_routers: Arc::<HttpOptions>::clone(&http_options),
        is_simulated,
        has_http_port: http.is_some(),
        http_seeds,
        resources,
        secrets,
        listener,
        listeners,
        node_cell,
    });

    if let Err(err) = node.resource::<DeclaredTasks>()?.check_ambiguous_times(&node).await {
        node.stop().await;
        return Err(err);
    }

    if let Some(listener) = http {
        http_options.serve(&node, listener).map_err(system_error("cannot serve the HTTP port"))?;
    }
    Ok(node)
}

/// Combines two searches. If there is only one, returns that one.
fn combine(one: Option<SeedDiscovery>, other: Option<SeedDiscovery>) -> Option<SeedDiscovery> {
    match (one, other) {
        (Some(one), Some(other)) => Some(Arc::new(move || {
            let searches = (one(), other());
            Box::pin(async move {
                let (mut found, more) = tokio::join!(searches.0, searches.1);
                found.extend(more);
                found
            })
        })),
        (one, other) => one.or(other),
    }
}

/// Adds how to start afresh to an error that the contents of a default data directory may have caused.
fn with_advice(config: &Config, error: StartError) -> StartError {
    match error {
        StartError::Store(reason) => StartError::Store(config.with_fresh_start_advice(reason)),
        other => other,
    }
}

/// The program chooses the profile and the features of shared dependencies, also for this crate.
fn adapt_to_build() {
    if cfg!(panic = "abort") {
        tracing::warn!(
            "program built with panic = \"abort\", so a panic can't be supervised and terminates the whole node; remove that \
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
        connect: connect(credentials(config, secrets), listener),
        listener: Some(listener_copy),
        http,
    })
}

fn credentials(config: &Config, secrets: &Secrets) -> Credentials {
    Credentials { cookies: secrets.cookies(), tls: secrets.tls().cloned(), encryption: config.encryption }
}

/// Checks the names of the user's placements.
fn placements(registered: Placements, guard: &CallbackGuard) -> Result<PlacementRegistry, ChildError> {
    let named = registered.0.into_iter().map(|(name, placement)| {
        let placement = guard.placement(&name, placement);
        let named = PlacementName::new(&name);
        named.map(|name| (name, placement)).map_err(|err| ChildError::PlacementName { name, why: err })
    });
    Ok(PlacementRegistry::new(named.collect::<Result<_, _>>()?)?)
}

async fn bind(what: &'static str, address: &Address, is_dual_stack: bool) -> Result<TcpListener> {
    let failed = |reason| Error::Bind { what, address: address.to_string(), why: reason };
    if is_dual_stack && address.is_unspecified() {
        match bind_both_families(address.port) {
            Ok(listener) => return Ok(listener),
            Err(reason) if reason.kind() == io::ErrorKind::AddrInUse => return Err(failed(reason)),
            Err(reason) => tracing::debug!(why = %reason, "{what} listens on IPv4 only"),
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
    move |reason| Error::System { what, why: reason }
}
