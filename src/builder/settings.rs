//! Inputs of a node's start: the code that its builder registered, and the settings of the runtime.

use std::fmt;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use ractor::ActorCell;
use tumen_actors::clock::Clock;
use tumen_actors::cluster::consensus;
use tumen_actors::names::children::child::ChildKinds;
use tumen_actors::names::registry::conflicts::Resolver;
use tumen_actors::node::{ArbiterSettings, SeedDiscovery, Settings, TransportFactory};
use tumen_actors::platform;

use tumen_actors::transport::{self, Cookies};
use tumen_core::assignment::{AssignError, Layout, Problem, Strategy};
use tumen_core::cluster::membership::loopback::Loopback;
use tumen_core::cluster::placement::coordinator;
use tumen_core::cluster::placement::snapshot::GroupSpec;
use tumen_core::names::children::declared::DeclaredWork;
use tumen_core::names::children::placement::Placement;
use tumen_core::names::children::placement_registry::PlacementRegistry;
use tumen_core::{GroupId, SortedMap, names};

use crate::arbiter::Arbiter;
use crate::config::{Config, Value, path_in_variable};
use crate::error::{ChildError, Result};
use crate::names::task_child::DeclaredTasks;
use crate::node::children::child_kind::ChildKind;
use crate::node::health::events::delivery::Callbacks;

/// Number of times per lease that the leader confirms its quorum.
const ACKS_PER_LEASE: u32 = 6;
/// Settings on which all nodes of a cluster must agree.
const CLUSTER_SETTINGS: [&str; 5] = ["partitions", "replication", "strategy", "mode", "partitioner"];

/// The kinds of child that the node can start, the singletons and sets that it declares, and the placements.
#[derive(Debug)]
pub(super) struct ChildRegistrations {
    pub(super) kinds: Vec<Result<ChildKind, ChildError>>,
    pub(super) declared: Vec<Result<DeclaredWork>>,
    pub(super) tasks: DeclaredTasks,
    pub(super) placements: Placements,
    pub(super) resolver: Option<Resolver>,
}

/// The user's placements with their names.
#[derive(Default)]
pub(super) struct Placements(pub(super) Vec<(String, Arc<dyn Placement>)>);

impl fmt::Debug for Placements {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.iter().map(|(name, _)| name)).finish()
    }
}

impl ChildRegistrations {
    pub(super) const NONE: Self = Self {
        kinds: Vec::new(),
        declared: Vec::new(),
        tasks: DeclaredTasks(SortedMap::new()),
        placements: Placements(Vec::new()),
        resolver: None,
    };
}

/// Connections of a node to other code in its process.
pub(super) struct RuntimeHooks {
    pub(super) discover: Option<SeedDiscovery>,
    pub(super) arbiter: Option<Arc<dyn Arbiter>>,
    pub(super) supervisor: Option<ActorCell>,
    pub(super) callbacks: Callbacks,
    /// Creates what replaces the real network, clock and disk, if the node is simulated.
    pub(super) surroundings: Option<Box<dyn FnOnce() -> Surroundings + Send + Sync>>,
}

impl RuntimeHooks {
    /// No connections.
    pub(super) const NONE: Self = Self {
        discover: None,
        arbiter: None,
        supervisor: None,
        callbacks: Callbacks(Vec::new()),
        surroundings: None,
    };
}

/// The environment in which a node runs.
pub(super) struct Surroundings {
    pub(super) ports: Ports,
    /// Changes the settings that follow from the configuration.
    pub(super) adapt: Box<dyn FnOnce(Settings) -> Settings + Send>,
}

/// The open ports of a node.
pub(super) struct Ports {
    pub(super) addresses: Addresses,
    pub(super) connect: TransportFactory,
    /// A second handle of the cluster port.
    pub(super) listener: Option<TcpListener>,
    pub(super) http: Option<tokio::net::TcpListener>,
}

/// Addresses of a node's two ports, as other nodes receive them.
pub(super) struct Addresses {
    pub(super) cluster: String,
    /// The loopback interface, if the cluster port itself listens there at the advertised address.
    pub(super) listens_on: Option<Loopback>,
    pub(super) http: Option<String>,
}

/// Code that the node runs in addition to partitions without a state.
pub(super) struct HostedCode {
    /// `true` if a kind of worker is replicated.
    pub(super) replicated: bool,
    /// Kinds of child that the node can start.
    pub(super) children: ChildKinds,
    /// The user's placements for children.
    pub(super) placements: PlacementRegistry,
    /// Function that decides which of two holders keeps a name.
    pub(super) resolver: Resolver,
}

/// Returns the settings of the runtime. `discover` combines all means of finding other nodes.
pub(super) fn settings(
    config: &Config,
    addresses: Addresses,
    RuntimeHooks { discover, arbiter, supervisor, .. }: RuntimeHooks,
    connect: TransportFactory,
    cookies: Cookies,
    strategies: Vec<Arc<dyn Strategy>>,
    HostedCode { replicated, children, placements, resolver }: HostedCode,
) -> Settings {
    let knows_others = !config.join.is_empty() || discover.is_some() || arbiter.is_some();
    let bootstraps = !knows_others || config.bootstrap_expect.is_some() || arbiter.is_some();
    // With an arbiter, one node is enough for an application that stores nothing.
    let intended_size = config.bootstrap_expect.or((arbiter.is_some() && !replicated).then_some(1));
    let is_for_development = !knows_others && config.cookie.is_none() && !config.is_given("replication");

    Settings {
        name: config.name.clone(),
        cluster: config.cluster.clone(),
        address: addresses.cluster,
        listens_on: addresses.listens_on,
        http: addresses.http,
        zone: config.zone.clone(),
        labels: config.labels.clone(),
        weight: config.weight,
        is_caller: config.caller,
        credentials: None,
        names: Default::default(),
        extension: None,
        supervisor,
        groups: groups(config, bootstraps, replicated),
        seeds: config.join.iter().map(Value::show).collect(),
        discover,
        may_bootstrap: bootstraps,
        arbiter: arbiter.map(|store| ArbiterSettings {
            store,
            window: config.arbiter_window,
            may_lose_data: config.arbiter_may_lose_data,
            keeps_copy: config.arbiter_copy,
            cookies,
        }),
        consistency: config.consistency,
        resolver,
        awaits_restore: config.await_restore,
        bootstrap_expect: config.bootstrap_expect.map_or(1, |expect| expect as usize),
        coordinator: coordinator::Config { loopback: platform::loopback(), ..config.coordinator() },
        own_lease: config.is_given("lease").then_some(config.lease),
        membership: config.membership(),
        consensus: consensus::Settings {
            election_timeout_min: config.election_timeout_min,
            election_timeout_max: config.election_timeout_max,
            heartbeat: config.heartbeat,
            ack_every: (config.lease / ACKS_PER_LEASE).max(Duration::from_millis(1)),
            ..consensus::Settings::default()
        },
        data_dir: config.data_dir.clone(),
        is_findable: config.is_findable(),
        state_dir: config.effective_state_dir(),
        runtime_dir: path_in_variable("XDG_RUNTIME_DIR").map(|base| base.join("tumen")),
        rejoin_grace: config.rejoin_grace,
        rebalance_children_after: config.rebalance_children_after,
        simulated_disk: None,
        stop_within: config.stop_deadline,
        capacity: tumen_actors::overload::capacity::Settings {
            disk_limit: config.disk_limit.map(|size| size.0),
            memory_limit: config.memory_limit.map(|size| size.0),
            memory_budget: config.memory_budget.map(|size| size.0),
            measures_system: true,
        },
        key_retention: config.idempotency_retention,
        pace: config.pace(),
        strategies: Arc::new(move || {
            strategies
                .iter()
                .map(|own| Box::new(SharedStrategy(Arc::clone(own))) as Box<dyn Strategy>)
                .collect()
        }),
        child_kinds: children,
        placements,
        health: config.health(),
        is_for_development,
        small_size: intended_size
            .filter(|nodes| *nodes < config.replication && !config.is_given("replication")),
        clock: Clock::system(),
        connect,
    }
}

/// Returns the settings of the partitions. The cluster is founded with them, or they are compared with those of an existing
/// cluster. A node that joins without any of these settings takes those of the cluster.
fn groups(config: &Config, bootstraps: bool, replicated: bool) -> Vec<(GroupId, GroupSpec)> {
    if !bootstraps && !CLUSTER_SETTINGS.iter().any(|setting| config.is_given(setting)) {
        return Vec::new();
    }
    let users = GroupSpec { replicated, ..config.group_spec() };
    vec![(GroupId::Users, users), (GroupId::Names, names::group_spec(config.mode))]
}

pub(super) fn connect(credentials: transport::Credentials, listener: TcpListener) -> TransportFactory {
    let transport::Credentials { cookies, tls, encryption } = credentials;
    Box::new(move |greet| {
        Box::pin(async move {
            let settings = transport::Settings { encryption, tls, ..transport::Settings::default() };
            transport::network::open(&listener, greet, cookies, settings).await
        })
    })
}

/// A user's strategy that several parts of the runtime share.
struct SharedStrategy(Arc<dyn Strategy>);

impl Strategy for SharedStrategy {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn assign(&self, problem: &Problem<'_>) -> Result<Layout, AssignError> {
        self.0.assign(problem)
    }
}
