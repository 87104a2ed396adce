//! The settings of a node, resolved and checked.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use ractor::ActorCell;
use tumen_core::ClusterName;
use tumen_core::assignment::Strategy;
use tumen_core::cluster::deploys::stored_names::ProgramNames;
use tumen_core::cluster::health;
use tumen_core::cluster::membership::gossip;
use tumen_core::cluster::membership::labels::Labels;
use tumen_core::cluster::membership::loopback::Loopback;
use tumen_core::cluster::membership::member::Zone;
use tumen_core::cluster::membership::sides::SplitPolicy;
use tumen_core::cluster::placement::coordinator;
use tumen_core::cluster::placement::snapshot::GroupSpec;
use tumen_core::ids::{GroupId, NodeName};
use tumen_core::names::children::placement_registry::PlacementRegistry;

use crate::clock::Clock;
use crate::cluster::arbiter::Arbiter;
use crate::cluster::consensus;
use crate::extension::{Declared, Extension};
use crate::names::children::child::ChildKinds;
use crate::names::registry::conflicts::Resolver;
use crate::replication::Pace;
use crate::store::{DataDir, SimulatedDisk};
use crate::transport::Credentials;
use crate::transport::network::OpenError;
use crate::transport::{Cookies, GreetingFactory, Transport};

pub use crate::cluster::membership::SeedDiscovery;

/// Creates the node's transport. The argument creates the node's greetings.
pub type TransportFactory =
    Box<dyn FnOnce(GreetingFactory) -> BoxFuture<'static, Result<Transport, OpenError>> + Send>;

/// Creates the user's own assignment strategies, in addition to the built-in ones.
pub type StrategyFactory = Arc<dyn Fn() -> Vec<Box<dyn Strategy>> + Send + Sync>;

/// A node's arbiter, and how the node uses it.
pub struct ArbiterSettings {
    /// The store of the record.
    pub store: Arc<dyn Arbiter>,
    /// Time for which the cluster serves after a renewal.
    pub window: Duration,
    /// True if the node may automatically accept the loss of entities and replicated state.
    pub may_lose_data: bool,
    /// False if the user has turned the copy of the children off.
    pub keeps_copy: bool,
    /// The node's cookies. It takes over no record of a cluster that had none of them.
    pub cookies: Cookies,
}

/// All settings of one node.
pub struct Settings {
    /// Name of the node.
    pub name: NodeName,
    /// Name of the cluster.
    pub cluster: ClusterName,
    /// Address at which other nodes reach the cluster port, as `host:port`.
    pub address: String,
    /// Loopback interface on which the node itself listens at `address`. `None`: the interface is unknown, or another
    /// program may listen there for the node, as a tunnel does.
    pub listens_on: Option<Loopback>,
    /// Address at which others reach the HTTP interface, if the node has one.
    pub http: Option<String>,
    /// Failure domain of the node.
    pub zone: Option<Zone>,
    /// Labels of the node, which children can require or prefer.
    pub labels: Labels,
    /// Weight of the node in the assignment of partitions.
    pub weight: u32,
    /// True if the node only makes calls. It then ignores the settings for data, bootstrapping and children.
    pub is_caller: bool,
    /// The names in the program's types, those of its jobs, and those that it declares as removed.
    pub names: ProgramNames,
    /// The runtime on top of the kernel. Its [worker](Extension::worker_kind) must be among the node's kinds.
    pub extension: Option<Arc<dyn Extension>>,
    /// Parent of the node's own supervisor, if the node is part of a larger supervision tree. It is notified when the
    /// node stops.
    pub supervisor: Option<ActorCell>,
    /// Settings of each group, sorted by group. All nodes must have the same.
    pub groups: Vec<(GroupId, GroupSpec)>,
    /// Cluster-port addresses of other nodes.
    pub seeds: Vec<String>,
    /// Discovers more seeds, for example if only HTTP addresses are known.
    pub discover: Option<SeedDiscovery>,
    /// True if this node may bootstrap a cluster. Never true for a node that has seeds or discovers them.
    pub may_bootstrap: bool,
    /// Decides which node continues after the loss of a majority.
    pub arbiter: Option<ArbiterSettings>,
    /// Priority during a network partition: consistency or availability.
    pub consistency: SplitPolicy,
    /// Decides which actor keeps a name that two sides have. Only used if availability has priority.
    pub resolver: Resolver,
    /// Number of nodes that bootstrap the cluster together.
    pub bootstrap_expect: usize,
    /// True if a cluster that this node bootstraps runs nothing until a backup is restored.
    pub awaits_restore: bool,
    /// Settings of the leader's decision logic.
    pub coordinator: coordinator::Config,
    /// The lease that a user has set for this node. `None`: it takes the cluster's, and a new cluster chooses one itself.
    pub own_lease: Option<Duration>,
    /// Settings of gossip: discovery and suspicion.
    pub membership: gossip::Config,
    /// Settings of Raft.
    pub consensus: consensus::Settings,
    /// Directory for durable data. `None`: the node keeps its data in memory.
    pub data_dir: Option<PathBuf>,
    /// Disk of a simulated node, in place of `data_dir`.
    pub simulated_disk: Option<SimulatedDisk>,
    /// True if other nodes may know the node's address from an earlier boot. Never true if the operating system chose the
    /// port.
    pub is_findable: bool,
    /// Directory in which a findable node records the other members, even without `data_dir`. Several nodes may share it.
    pub state_dir: Option<PathBuf>,
    /// Directory for the record of running handlers, if the node has no `data_dir` and can't write to `state_dir`.
    pub runtime_dir: Option<PathBuf>,
    /// Time for which a node with a disk keeps its place after a graceful stop.
    pub rejoin_grace: Duration,
    /// Deadline for a graceful stop.
    pub stop_within: Duration,
    /// Minimum time for which an idempotency key is kept.
    pub key_retention: Duration,
    /// Limits of disk and memory.
    pub capacity: crate::overload::capacity::Settings,
    /// Limits for the transfer of replicas: how many at a time, and how fast.
    pub pace: Pace,
    /// Creates the user's own assignment strategies.
    pub strategies: StrategyFactory,
    /// Kinds of children that this node can start.
    pub child_kinds: ChildKinds,
    /// The children are rebalanced once the members have been unchanged for this long. With `None`, only an operator
    /// rebalances them.
    pub rebalance_children_after: Option<Duration>,
    /// The user's own placement strategies for children.
    pub placements: PlacementRegistry,
    /// The clock.
    pub clock: Clock,
    /// Settings of the health checks.
    pub health: health::Config,
    /// True if health expects one replica, until the node has seen another member.
    pub is_for_development: bool,
    /// The cluster's intended number of nodes, if that is fewer than the default number of replicas.
    pub small_size: Option<u32>,
    /// Creates the transport.
    pub connect: TransportFactory,
    /// Lets the node greet others before it has a transport. `None` in a simulation.
    pub credentials: Option<Credentials>,
}

impl Settings {
    /// What the application has registered with the extension.
    pub(crate) fn declared_in_extension(&self) -> Declared {
        self.extension.as_ref().map(|it| it.declared()).unwrap_or_default()
    }

    /// Place of the node's durable data, if it has any.
    pub(crate) fn storage(&self) -> Option<DataDir> {
        self.simulated_disk
            .as_ref()
            .map(|disk| DataDir::Simulated(disk.for_process()))
            .or_else(|| self.data_dir.clone().map(DataDir::Real))
    }
}
