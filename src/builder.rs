//! The builder of a node: its settings, its workers and its strategy.

mod callbacks;
mod default_dir;
pub(crate) mod register;
mod settings;
#[cfg(feature = "testing")]
pub(crate) mod simulation;
mod start;
mod tasks;
#[cfg(feature = "testing")]
mod testing;
#[cfg(not(feature = "http"))]
mod without_http;

use std::fmt;
use std::future::Future;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ractor::ActorCell;
use tumen_actors::calls::{WorkerInfo, WorkerKind};
use tumen_actors::names::registry::conflicts::Resolver;
use tumen_core::NodeName;
use tumen_core::assignment::Strategy;
use tumen_core::cluster::membership::sides::SplitPolicy;
use tumen_core::cluster::placement::coordinator::{
    CrashDetection, CreatePolicy, RebalancePolicy, UpgradePolicy,
};
use tumen_core::cluster::placement::snapshot::Mode;
use tumen_core::names::Name;
use tumen_core::names::children::placement::Placement;
use tumen_core::names::registry::conflict::{Conflict, ConflictPolicy, Resolution};
use tumen_core::partitioner::Partitioner;

use self::settings::{ChildRegistrations, RuntimeHooks};
#[cfg(not(feature = "http"))]
use self::without_http::HttpOptions;
use crate::arbiter::Arbiter;
use crate::config::{Config, Layer, Source, Value};
#[cfg(feature = "entities")]
use crate::entity::{self, Entity, EntityHandlers};
use crate::error::{Error, Result};
#[cfg(feature = "http")]
use crate::http::{Access, HttpOptions, Role};
use crate::limits::Limit;
use crate::methods::Register;
use crate::names::echo::Echo;
use crate::names::{Child, ChildHandlers, ChildSpec, child_kind};
#[allow(deprecated, reason = "`on_event` delivers it")]
use crate::node::children::declarations::checks;
use crate::node::{Application, ClusterEvent, Node};
use crate::worker::kv::Kv;
use crate::worker::{Replicated, Worker, WorkerHandlers, WorkerKindResult, replicated_kind, worker_kind};

/// Configures and starts a node. Create a builder with [`Node::builder`].
///
/// [`Builder::start`] checks all settings and reports all problems together.
#[must_use = "a builder does nothing until it is started"]
pub struct Builder<C = Settings> {
    config: C,
    kinds: Vec<WorkerKindResult>,
    strategies: Vec<Arc<dyn Strategy>>,
    children: ChildRegistrations,
    hooks: RuntimeHooks,
    application: Application,
    http: HttpOptions,
}

/// The settings that were made in code, together with the other sources of settings to read.
#[derive(Debug)]
pub struct Settings {
    code: Layer,
    others: Vec<Layer>,
}

/// Defines methods that set one setting each.
macro_rules! setters {
    ($($(#[$example:meta])* $name:ident($type:ty) $text:expr;)*) => {$(
        #[doc = concat!("See [`Config::", stringify!($name), "`].")]
        $(#[$example])*
        pub fn $name(self, value: $type) -> Self {
            let text: fn($type) -> String = $text;
            self.set_text(stringify!($name), text(value))
        }
    )*};
}

/// # Building a node
impl Node {
    /// Creates a builder for a node named `name` in the cluster `cluster`. The node keeps its name across restarts, and
    /// the name must be unique among the cluster's running nodes. [`Builder::start`] validates both names, along with
    /// all other settings.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[tokio::main]
    /// # async fn main() -> Result<()> {
    /// let node = Node::builder("shop", "node-1").listen("127.0.0.1:7100").partitions(64).start().await?;
    /// node.ready().await?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias("NodeID", "NODE_ID", "ClusterName"))]
    pub fn builder(cluster: impl Into<String>, name: impl Into<String>) -> Builder {
        Builder::new(cluster.into()).set_text("name", name.into())
    }

    /// Creates a builder for one of several nodes that have identical settings and no disks, such as the pods of a
    /// Deployment. The node uses its host name as its name, and listens on the port of its first seed. You must also
    /// call [`Builder::arbiter`], or [`Builder::bootstrap_expect`] and [`Builder::memory_only`].
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// let builder = Node::fleet("shop").join(["shop-nodes:7100"]).bootstrap_expect(3).memory_only(true).env();
    /// ```
    pub fn fleet(cluster: impl Into<String>) -> Builder {
        Builder::new(cluster.into())
    }

    /// Creates a builder from a resolved configuration. You can add only workers, children and other code to it.
    pub const fn configured(config: Config) -> Builder<Config> {
        Builder::configured(config)
    }
}

/// # Settings
impl Builder {
    fn new(cluster: String) -> Self {
        let config = Settings { code: Layer::new(Source::Builder), others: Vec::new() };
        let children = ChildRegistrations::NONE;
        let hooks = RuntimeHooks::NONE;
        let builder = Self {
            config,
            kinds: Vec::new(),
            strategies: Vec::new(),
            children,
            hooks,
            application: Application::new(),
            http: HttpOptions::NONE,
        };
        builder.set_text("cluster", cluster)
    }

    /// Sets the address of the cluster port, such as `10.0.0.1:7100`. See [`Config::listen`].
    pub fn listen(self, address: impl Into<String>) -> Self {
        self.set_text("listen", address.into())
    }

    /// Sets the address of the HTTP interface, such as `127.0.0.1:8080`. By default, the node has no HTTP
    /// interface. See [`Config::http`].
    ///
    /// ```
    /// let builder = tumen::Node::builder("shop", "node-1").http("127.0.0.1:8101");
    /// ```
    #[doc(alias("HTTPAddr", "HTTP_ADDR"))]
    pub fn http(self, address: impl Into<String>) -> Self {
        self.set_text("http", address.into())
    }

    /// Sets the nodes to join, as `HOST:PORT` of a cluster port or `http://HOST:PORT`. See [`Config::join`].
    #[doc(alias = "add_node")]
    pub fn join<S: Into<String>>(self, seeds: impl IntoIterator<Item = S>) -> Self {
        self.set_texts("join", seeds)
    }

    /// Sets the HTTP interfaces of nodes to join. The list may contain this node's own interface. See
    /// [`Config::known_nodes`].
    pub fn known_nodes<S: Into<String>>(self, seeds: impl IntoIterator<Item = S>) -> Self {
        self.set_texts("known_nodes", seeds)
    }

    /// Sets the URL of the [arbiter](crate::arbiter). See [`Config::arbiter`].
    pub fn arbiter(self, url: impl Into<String>) -> Self {
        self.set_text("arbiter", url.into())
    }

    /// Sets the directory for data that must survive a restart. See [`Config::data_dir`].
    pub fn data_dir(self, path: impl AsRef<Path>) -> Self {
        self.set_text("data_dir", path.as_ref().display().to_string())
    }

    /// Sets the file with the secret that all nodes of the cluster share. See [`Config::cookie_file`].
    pub fn cookie_file(self, path: impl AsRef<Path>) -> Self {
        self.set_text("cookie_file", path.as_ref().display().to_string())
    }

    /// Sets the secret that all nodes of the cluster share. See [`Config::cookie`].
    pub fn cookie(self, secret: impl Into<String>) -> Self {
        self.set_text("cookie", secret.into())
    }

    /// Sets the token that HTTP requests must present. See [`Config::http_token`].
    pub fn http_token(self, secret: impl Into<String>) -> Self {
        self.set_text("http_token", secret.into())
    }

    /// Encrypts both ports with these PEM files. See [`Config::tls_ca_file`].
    ///
    /// ```
    /// let builder = tumen::Node::builder("shop", "node-1").tls("certs/ca.crt", "certs/node-1.crt", "certs/node-1.key");
    /// ```
    pub fn tls(self, ca: impl AsRef<Path>, cert: impl AsRef<Path>, key: impl AsRef<Path>) -> Self {
        let files =
            [("tls_ca_file", ca.as_ref()), ("tls_cert_file", cert.as_ref()), ("tls_key_file", key.as_ref())];
        files.into_iter().fold(self, |builder, (name, path)| builder.set(name, path.to_string_lossy()))
    }

    /// Sets a text that identifies the version of your application. See [`Config::release`].
    pub fn release(self, name: impl Into<String>) -> Self {
        self.set_text("release", name.into())
    }

    /// Sets the failure domain of the node. See [`Config::zone`].
    pub fn zone(self, zone: impl Into<String>) -> Self {
        self.set_text("zone", zone.into())
    }

    /// Sets the labels of the node, which a child can [require](ChildSpec::requires) or prefer. See [`Config::labels`].
    ///
    /// ```
    /// let builder = tumen::Node::builder("shop", "node-1").labels(["gpu"]);
    /// ```
    pub fn labels<S: Into<String>>(self, labels: impl IntoIterator<Item = S>) -> Self {
        self.set_texts("labels", labels)
    }

    /// Selects a built-in strategy: `balanced`, `rotation`, `consistent-hash` or `rendezvous`. See [`Config::strategy`].
    ///
    /// `balanced`, the default, gives each node its share of the partitions with the fewest moves. `consistent-hash` can
    /// give some nodes far more than their share, and `rotation` moves nearly every partition when a node joins or leaves.
    #[doc(alias("consistent hashing", "rotation"))]
    pub fn strategy(self, name: impl Into<String>) -> Self {
        self.set_text("strategy", name.into())
    }

    /// Places the replicas with a custom strategy. Set the strategy on all nodes, because any node may become the
    /// leader.
    ///
    /// The leader rejects an invalid assignment, such as one with two replicas on the same node, and keeps the current
    /// assignment.
    #[doc(alias = "assignNodesToPartition")]
    pub fn own_strategy(mut self, strategy: impl Strategy + 'static) -> Self {
        let name = strategy.name().to_owned();
        self.config.code.bring_strategy(&name);
        self.strategies.push(Arc::new(strategy));
        self.set_text("strategy", name)
    }

    setters! {
        caller(bool) |is_caller| is_caller.show();
        /// ```
        /// // In a test: the node starts empty, writes no file, and disturbs no other test process.
        /// let builder = tumen::Node::builder("shop", "node-1").listen("127.0.0.1:0").memory_only(true);
        /// ```
        memory_only(bool) |is_chosen| is_chosen.show();
        weight(u32) |n| n.show();
        /// ```
        /// let builder = tumen::Node::builder("shop", "node-1").partitions(12); // one for each shard of a queue
        /// ```
        #[doc(alias = "PartitionCount")]
        partitions(u32) |n| n.show();
        #[doc(alias("ReplicationFactor", "replication_factor"))]
        replication(u32) |n| n.show();
        /// ```
        /// let builder = tumen::Node::builder("shop", "node-1").mode(tumen::Mode::Sync);
        /// ```
        #[doc(alias(":async", ":sync", ":strong"))]
        mode(Mode) |mode| mode.show();
        consistency(SplitPolicy) |first| first.show();
        conflicts(ConflictPolicy) |rule| rule.show();
        partitioner(Partitioner) |partitioner| partitioner.show();
        bootstrap_expect(u32) |n| n.show();
        arbiter_window(Duration) |time| time.show();
        arbiter_may_lose_data(bool) |is_allowed| is_allowed.show();
        await_restore(bool) |is_awaited| is_awaited.show();
        arbiter_copy(bool) |is_kept| is_kept.show();
        min_nodes(u32) |n| n.show();
        create(CreatePolicy) |when| when.show();
        rebalance(RebalancePolicy) |when| when.show();
        upgrade(UpgradePolicy) |when| when.show();
        rebalance_children_after(Duration) |time| time.show();
        rebalance_by_load(bool) |is_on| is_on.show();
        rebuild_after(Duration) |time| time.show();
        failback_pause(Duration) |time| time.show();
        silence_grace(Duration) |time| time.show();
        rejoin_grace(Duration) |time| time.show();
        lease(Duration) |time| time.show();
        crash_proof(CrashDetection) |proof| proof.show();
        call_deadline(Duration) |time| time.show();
        idempotency_retention(Duration) |time| time.show();
        disk_limit(u64) |bytes| format!("{bytes}B");
        memory_limit(u64) |bytes| format!("{bytes}B");
        memory_budget(u64) |bytes| format!("{bytes}B");
        start_deadline(Duration) |time| time.show();
        stop_deadline(Duration) |time| time.show();
        stop_delay(Duration) |time| time.show();
        health_interval(Duration) |time| time.show();
    }

    /// Sets any setting from text. Use the name that the setting has in the configuration file:
    /// `.set("heartbeat", "20ms")`.
    ///
    /// # Panics
    /// There is no setting with this name. [`SETTINGS`](crate::config::SETTINGS) lists them.
    pub fn set(self, setting: &str, value: impl Into<String>) -> Self {
        self.set_text(setting, value.into())
    }

    /// Adds a TOML file as a source of settings. It overrides values from code.
    pub fn file(mut self, path: impl AsRef<Path>) -> Self {
        self.config.others.push(Layer::file(path.as_ref()));
        self
    }

    /// Adds the environment as a source of settings: `NODE_ID`, `HTTP_ADDR`, `KNOWN_NODES`, and `TUMEN_…` for each setting.
    /// It overrides values from code and from the file.
    ///
    /// ```
    /// // NODE_ID=node-2 TUMEN_JOIN=127.0.0.1:7101 cargo run
    /// let builder = tumen::Node::builder("shop", "node-1").env();
    /// ```
    pub fn env(mut self) -> Self {
        self.config.others.push(Layer::env(std::env::vars_os()));
        self
    }

    fn set_text(mut self, setting: &str, text: String) -> Self {
        self.config.code.say(setting, &[text]);
        self
    }

    fn set_texts<S: Into<String>>(mut self, setting: &str, texts: impl IntoIterator<Item = S>) -> Self {
        let texts: Vec<String> = texts.into_iter().map(Into::into).collect();
        self.config.code.say(setting, &texts);
        self
    }

    /// Starts the node. The node binds its ports, joins or bootstraps its cluster, and serves the partitions that are
    /// assigned to it. This method does not wait for other nodes; use [`Node::ready`] for that.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f() -> Result<()> {
    /// let node = Node::builder("shop", "node-1").env().start().await?;
    /// node.ready().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The configuration is invalid (the error lists all problems), a port is in use, or the process already has a
    /// node. In each case, nothing is left running.
    ///
    /// # Panics
    /// The method was called outside a tokio runtime.
    pub async fn start(self) -> Result<Node> {
        let Self { config: Settings { code, others }, kinds, strategies, children, hooks, application, http } =
            self;
        let config = Config::resolve(std::iter::once(code).chain(others))?;
        config.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
        Builder { config, kinds, strategies, children, hooks, application, http }.start().await
    }
}

impl Builder<Config> {
    const fn configured(config: Config) -> Self {
        Self {
            config,
            kinds: Vec::new(),
            strategies: Vec::new(),
            children: ChildRegistrations::NONE,
            hooks: RuntimeHooks::NONE,
            application: Application::new(),
            http: HttpOptions::NONE,
        }
    }

    /// Starts the node. See [`Builder::start`]. This method doesn't log the configuration's warnings, so log
    /// them yourself.
    ///
    /// # Errors
    /// A port is in use, or the process already has a node. In either case, nothing is left running.
    ///
    /// # Panics
    /// The method was called outside a tokio runtime.
    pub async fn start(self) -> Result<Node> {
        let kinds = self.kinds.into_iter().collect::<Result<Vec<_>, _>>()?;
        start::start(
            self.config,
            kinds,
            self.strategies,
            self.children,
            self.hooks,
            self.application,
            self.http,
        )
        .await
    }
}

/// # Actors, resources and routes
impl<C> Builder<C> {
    /// Registers a kind (type) of [entity](macro@crate::entity), [child](macro@crate::child) or
    /// [worker](macro@crate::worker) with all its methods and routes. All nodes must register the same entities and
    /// workers.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f<Cart: tumen::methods::Register, Importer: tumen::methods::Register>(builder: tumen::Builder) -> Result<()> {
    /// let node = builder.register::<Cart>().register::<Importer>().start().await?;
    /// # Ok(()) }
    /// ```
    pub fn register<E: Register>(self) -> Self {
        E::register_with(self)
    }

    /// Declares a [concurrency limit](crate::limits), which you apply to methods and effects with `#[limit("name")]`.
    /// Each node has its own permits. A later limit with the same name replaces the earlier one, so a test can override
    /// the application's limit.
    ///
    /// [`Builder::start`] reports an invalid name, a limit without permits, and a method whose limit is not declared.
    ///
    /// ```
    /// use tumen::limits::Limit;
    /// let builder = tumen::Node::builder("shop", "node-1").limit("db", Limit::concurrent(20).per_tenant(5));
    /// ```
    #[doc(alias("semaphore", "bulkhead"))]
    pub fn limit(mut self, name: impl Into<String>, limit: Limit) -> Self {
        let name = name.into();
        self.application.limits.retain(|(previous, _)| *previous != name);
        self.application.limits.push((name, limit));
        self
    }

    /// Provides a resource, such as a connection pool or a client, to the node. Entities, workers and children get it
    /// with `cx.get::<T>()`, and other code gets it with [`Node::resource`]. A node has one resource of each type. A
    /// later resource replaces the earlier one, so a test can override the application's resource.
    ///
    /// ```
    /// struct Prices { url: String }
    /// let builder = tumen::Node::builder("shop", "node-1").provide(Prices { url: "http://prices".into() });
    /// ```
    pub fn provide<T: Send + Sync + 'static>(self, resource: T) -> Self {
        self.provide_with(|_| resource)
    }

    /// Like [`Self::provide`], but calls a function with the node's name when the node starts. Use it to give each node
    /// in a test its own resource.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(builder: tumen::Builder) -> Result<()> {
    /// struct ClientId(String);
    ///
    /// let builder = builder.provide_with(|node| ClientId(format!("shop-{node}")));
    /// # Ok(()) }
    /// ```
    pub fn provide_with<T: Send + Sync + 'static>(
        mut self,
        create: impl FnOnce(&NodeName) -> T + Send + 'static,
    ) -> Self {
        self.application.providers.add(create);
        self
    }

    /// Declares a singleton: while this node runs, the cluster keeps one child (supervised actor) of the kind `K`
    /// running under this name. All nodes may declare the same singleton.
    ///
    /// The node requests the start once it is ready. If the singleton crashes or fails to start, even on its first
    /// start, the cluster restarts it with increasing backoff and never gives up. If you terminate the singleton, it
    /// is paused until [`Admin::resume_singleton`](crate::Admin::resume_singleton).
    ///
    /// If a deploy changes the arguments, the singleton restarts gracefully once all nodes that declare it have the
    /// same new arguments. It keeps its schedules and its saved state.
    ///
    /// [`Builder::start`] reports an invalid name or invalid arguments.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f<Billing: Child<Args = String> + tumen::methods::Register>(builder: tumen::Builder) -> Result<()> {
    /// let builder = builder.register::<Billing>().singleton::<Billing>("billing", "EUR".into());
    /// # Ok(()) }
    /// ```
    ///
    /// # A declaration that can't start
    /// The cluster tries a new declaration once all nodes have it. The same rules apply to sets of shards.
    ///
    /// | Problem with the new declaration | What the cluster does |
    /// |---|---|
    /// | No node has the required labels | The cluster changes nothing until a node with those labels joins |
    /// | Every instance has failed to start twice, and none has worked | The cluster reverts to the previous arguments, labels and number of shards. Calls wait meanwhile, up to their deadlines. It tries the new declaration again with the next release, or after `tumen actors restart kind KIND` |
    /// | Some shards work, and others fail to start | The new declaration stays, because keys may have moved to the working shards. Health reports the others |
    ///
    /// If no instance works with the previous declaration either, the cause lies elsewhere, for example in a database
    /// outage. The cluster then applies the new declaration permanently.
    ///
    /// If a deploy replaces all nodes at the same time, a node delays the first start by up to 10 s, until the new
    /// declaration has taken effect.
    #[doc(alias("Cluster Singleton", "start_singleton"))]
    pub fn singleton<K: Child>(self, name: impl AsRef<[u8]>, args: K::Args) -> Self {
        self.singleton_with::<K>(name, args, ChildSpec::new())
    }

    /// Like [`Self::singleton`], but also sets labels, a zone or a placement. You can change these in a
    /// deploy, in the same way as the singleton's arguments. [`Builder::start`] fails if the [`ChildSpec`]
    /// sets anything else.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f<Trainer: Child<Args = ()>>(builder: tumen::Builder) -> Result<()> {
    /// let builder = builder.singleton_with::<Trainer>("trainer", (), tumen::ChildSpec::new().requires("gpu"));
    /// # Ok(()) }
    /// ```
    #[expect(
        clippy::needless_pass_by_value,
        reason = "what a child is started with is given away, as to a node"
    )]
    pub fn singleton_with<K: Child>(
        mut self,
        name: impl AsRef<[u8]>,
        args: K::Args,
        spec: ChildSpec,
    ) -> Self {
        let singleton = Name::new(name).map_err(Error::from).and_then(|name| {
            if !spec.only_places() {
                return Err(Error::Registration(format!(
                    "the singleton {name} is always restarted and has no value; give it only labels, a zone and a placement"
                )));
            }
            let (spec, _) = spec.of_child::<K>(&args)?;
            Ok(checks::singleton(name, spec))
        });
        self.children.declared.push(singleton);
        self
    }

    /// Declares that the [singleton](Self::singleton) `to` was previously named `from`. Call this method after
    /// `singleton`.
    ///
    /// Once no member declares `from` any more, that singleton stops, and `to` starts with the schedules and saved
    /// state of `from`. Until then, this node's messages for `to` are delivered to `from`. If you roll the deploy back,
    /// the singleton gets its previous name back.
    ///
    /// If both singletons are already running, `to` keeps running with its own state. If `from` has saved state, it keeps
    /// running too, and the health check reports `actor_undeclared` until you remove it. Otherwise `from` is deleted with
    /// its schedules.
    ///
    /// Messages in flight during the rename can fail with `NotFound`. A rename has further consequences:
    ///
    /// - The previous name stays reserved, so that a rollback or an older backup still finds the singleton. Once no
    ///   builder mentions the previous name, you can free it with `tumen singletons remove FORMER`.
    /// - The ids of scheduled runs change.
    /// - Nothing is passed to `cx.handed()`.
    /// - The singleton's children are terminated, because their names may be derived from the singleton's name. The
    ///   cluster therefore postpones the rename while any of those children has saved state.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f<Billing: Child<Args = ()>>(builder: tumen::Builder) -> Result<()> {
    /// let builder = builder.singleton::<Billing>("invoices", ()).renamed_singleton("billing", "invoices");
    /// # Ok(()) }
    /// ```
    pub fn renamed_singleton(mut self, from: impl AsRef<[u8]>, to: impl AsRef<[u8]>) -> Self {
        if let Err(err) = checks::add_former_name(&mut self.children.declared, from.as_ref(), to.as_ref()) {
            self.children.declared.push(Err(err));
        }
        self
    }

    /// Keeps a [set of shards](crate::shards) running: `count` children of the kind `K` with the same arguments, spread
    /// evenly over the nodes. Each shard reads its index and the count from
    /// [`ChildContext::shard`](crate::ChildContext::shard).
    ///
    /// If a deploy changes the count or the arguments, the set restarts gracefully once all nodes that declare it have
    /// the same new values. [`Admin::resize`](crate::Admin::resize) changes the count without a deploy.
    ///
    /// The name consists of 1 to 128 letters, digits and `._-@:`. [`Builder::start`] fails if the name is
    /// invalid, if the builder uses the name twice, or if the count exceeds
    /// [`COUNT_MAX`](crate::shards::COUNT_MAX).
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f<Consumer: Child<Args = ()> + tumen::methods::Register>(builder: tumen::Builder) -> Result<()> {
    /// let builder = builder.register::<Consumer>().shards::<Consumer>("orders", 12, ());
    /// # Ok(()) }
    /// ```
    pub fn shards<K: Child>(self, name: impl AsRef<str>, count: u32, args: K::Args) -> Self {
        self.shards_with::<K>(name, count, args, ChildSpec::new())
    }

    /// Like [`Self::shards`], but also sets labels, a zone or a restart limit for each shard, or a different
    /// [mapping](ChildSpec::mapping) of keys to shards. The shards are spread evenly over the nodes that meet
    /// the requirements.
    #[expect(
        clippy::needless_pass_by_value,
        reason = "what a child is started with is given away, as to a node"
    )]
    pub fn shards_with<K: Child>(
        mut self,
        name: impl AsRef<str>,
        count: u32,
        args: K::Args,
        mut spec: ChildSpec,
    ) -> Self {
        let mapping = spec.take_mapping();
        self.children.declared.push(checks::set(name.as_ref(), count, mapping, spec.of_child::<K>(&args)));
        self
    }

    /// Serves your own routes on the node's HTTP port, with the node's TLS configuration. These routes need no token. A
    /// handler can take [`Node`] as an argument, and return [`Error`].
    ///
    /// tumen's routes take precedence, and [`Builder::start`] rejects a route that has the same path as one of them.
    /// You may use `/`, because the dashboard is also served at `/dashboard`.
    ///
    /// A request that matches one of tumen's paths never reaches your routes. For example, `/groups/{name}` hides your
    /// `/groups/mine`. No version of tumen adds routes under `/api`.
    ///
    /// A route may have changed something before its error, so the response has `changed: null` and advises no retry. Only
    /// a rejection keeps `changed` at `false`, and only if the route has made no call or cast that may have changed
    /// something.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// use tumen::axum::{Router, routing::get};
    ///
    /// async fn hello(node: Node) -> String {
    ///     format!("hello from {}", node.name())
    /// }
    ///
    /// Node::builder("shop", "node-1").http("127.0.0.1:8080").routes(Router::new().route("/", get(hello)));
    /// ```
    ///
    /// # Panics
    /// As [`axum::Router::merge`] does: an earlier call has added the same route, or both routers have a fallback.
    #[cfg(feature = "http")]
    pub fn routes(mut self, routes: axum::Router) -> Self {
        self.http.own_routes.add(None, routes);
        self
    }

    /// Like [`Self::routes`], but clients need a token that includes `role`. Unless you configure
    /// [tokens](Config::http_token), that is the token which the node has generated.
    ///
    /// A browser presents the token of a WebSocket as `new WebSocket(url, ["bearer", token])`.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(builder: tumen::Builder) -> Result<()> {
    /// use tumen::axum::{Router, routing::get};
    ///
    /// let routes = Router::new().route("/api/version", get("1.4"));
    /// let builder = builder.routes_for(tumen::http::Role::Client, routes);
    /// # Ok(()) }
    /// ```
    #[cfg(feature = "http")]
    pub fn routes_for(mut self, role: Role, routes: axum::Router) -> Self {
        self.http.own_routes.add(Some(role), routes);
        self
    }

    /// Allows cross-origin requests from web pages at these origins, such as `https://shop.example`. These pages can
    /// send the application's HTTP messages, watch its events and open the sockets of a `SocketUpgrade`, and may
    /// include their cookies. They still need a token, or approval from [`Self::authorize`]. They
    /// cannot access any other route.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(builder: tumen::Builder) -> Result<()> {
    /// let builder = builder.allow_origins(["https://shop.example"]);
    /// # Ok(()) }
    /// ```
    #[cfg(feature = "http")]
    pub fn allow_origins(mut self, origins: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.http.access.origins.extend(origins.into_iter().map(Into::into));
        self
    }

    /// Sets a hook that authorises clients without a token. The hook can grant access only to the application's HTTP
    /// messages, its events and the sockets of a `SocketUpgrade`. It can allow `?send=true` only if you also call
    /// [`Self::allow_sending`].
    ///
    /// A token keeps the permissions of its role. Once you set a hook, every other route that requires a role needs a
    /// token, even with `http_open`.
    ///
    /// The hook receives no cross-origin request, unless [`Self::allow_origins`] lists the origin. The hook has the
    /// same timeout as a call, and runs again every 30 s for an open stream. If it returns an error or panics, access
    /// is denied.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn user_of(_session: &str) -> Result<String> { Ok(String::new()) }
    /// Node::builder("shop", "node-1").authorize(|access| async move {
    ///     let Some(session) = access.cookie("session") else { return Ok(false) };
    ///     Ok(access.kind() == "cart" && access.key() == user_of(session).await?)
    /// });
    /// ```
    ///
    /// # Responses
    /// | Case | Result |
    /// |---|---|
    /// | The request has a token whose role permits the request | The node serves the request, whatever the hook returns |
    /// | The request has `send=true`, but you haven't called `Builder::allow_sending`, or the request's delay exceeds the maximum that you set there | 403 `forbidden`. The hook doesn't run |
    /// | The request comes from a page whose origin is neither listed nor the node's own | 403 `foreign`. The hook doesn't run, so that page can't use your users' cookies |
    /// | The hook returns `false` | 403 `forbidden`, even for a client on the node's own machine |
    /// | The hook returns an error with a 4xx status | The client receives that error |
    /// | The hook returns any other error, panics, or runs longer than the timeout of a call | 503. A request for events instead gets a stream with the single event `failed`, so that the browser reconnects |
    ///
    /// For a durable message, the hook runs when the message is stored, and not again when it is handled.
    #[cfg(feature = "http")]
    pub fn authorize<F>(mut self, hook: impl Fn(Access) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<bool>> + Send + 'static,
    {
        self.http.access.hook = Some(Arc::new(move |access| Box::pin(hook(access))));
        self
    }

    /// Lets the hook of [`Self::authorize`] allow durable messages (`?send=true`) with a delay of up to `delay_max`. By
    /// default the hook can allow only calls and watches. This limit doesn't apply to clients with a token.
    ///
    /// A durable message takes up storage until it is handled, which can be after the user has logged out or after the
    /// entity was deleted. The hook can recognise such a message by [`Access::delay`].
    ///
    /// ```no_run
    /// # use {std::time::Duration, tumen::prelude::*};
    /// # async fn f(builder: tumen::Builder) -> Result<()> {
    /// let builder = builder.allow_sending(Duration::from_secs(60));
    /// # Ok(()) }
    /// ```
    #[cfg(feature = "http")]
    pub fn allow_sending(mut self, delay_max: Duration) -> Self {
        self.http.access.delay_max = Some(delay_max);
        self
    }

    /// Lets the hook of [`Self::authorize`] allow lookups in the indexes that are marked `#[http]`. By default, lookups
    /// need a token.
    ///
    /// A lookup reveals keys and values. The hook can recognise a lookup by [`Access::index`], and restrict it by
    /// checking [`Access::value`].
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(builder: tumen::Builder) -> Result<()> {
    /// let builder = builder.allow_lookups().authorize(|access| async move { Ok(access.kind() == "product") });
    /// # Ok(()) }
    /// ```
    #[cfg(feature = "http")]
    pub fn allow_lookups(mut self) -> Self {
        self.http.access.allows_lookups = true;
        self
    }

    /// Registers a custom placement strategy. It chooses the node for each child that selects it with
    /// [`ChildSpec::placed_by`](crate::ChildSpec::placed_by).
    ///
    /// The placement runs on the node that leads the child's name directory (its shard of the registry). That can be
    /// any node, so register the placement on all nodes. The placement must not block or take long.
    ///
    /// If the placement is missing on that node, panics, or chooses an unavailable node, a new child fails to start and
    /// a running child stays where it is. If a running child has to move anyway, its name determines the new node.
    /// [`Builder::start`] reports an invalid name.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// use tumen::names::{Placement, PlacementRequest};
    ///
    /// /// The one of these nodes that comes first by name.
    /// struct First;
    ///
    /// impl Placement for First {
    ///     fn pick(&self, request: &PlacementRequest<'_>) -> Option<usize> {
    ///         (!request.candidates.is_empty()).then_some(0)
    ///     }
    /// }
    ///
    /// Node::builder("shop", "node-1").placement("first", First);
    /// ```
    pub fn placement(mut self, name: impl Into<String>, placement: impl Placement) -> Self {
        self.children.placements.0.push((name.into(), Arc::new(placement)));
        self
    }

    /// Sets a function that decides which actor keeps a name that was registered on both sides of a network partition.
    /// It applies if [`Config::consistency`](crate::config::Config) is `available`. Without this function,
    /// [`Config::conflicts`](crate::config::Config) decides.
    ///
    /// The function runs on the node that leads the name's directory (its shard of the registry). That can be any node,
    /// so set the same function on all nodes. The function must not block or take long.
    ///
    /// If the function panics, the node logs the panic. If the name belongs to hosted actors, it is released and both
    /// actors keep running. A child cannot run without its name, so the child on the side that survives the merge keeps
    /// the name.
    ///
    /// A child that loses its name exits with `Reason::Conflict`. A hosted actor keeps running, and learns of the loss
    /// from `HostedActor::lost_names`.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// use tumen::names::Resolution;
    /// use tumen::cluster::SplitPolicy;
    ///
    /// // The holder with the longer value keeps the name.
    /// Node::builder("shop", "node-1").consistency(SplitPolicy::Available).resolve_conflicts(|conflict| {
    ///     let longer = conflict.comes.value.len() > conflict.here.value.len();
    ///     if longer { Resolution::Comes } else { Resolution::Here }
    /// });
    /// ```
    pub fn resolve_conflicts(
        mut self,
        decide: impl Fn(&Conflict) -> Resolution + Send + Sync + 'static,
    ) -> Self {
        self.children.resolver = Some(Resolver::new(decide));
        self
    }

    /// Sets a function that discovers nodes to join, and returns the addresses of their cluster ports as `host:port`.
    /// The node calls the function every 30 s, and more often while it is alone. An empty list changes nothing. The
    /// addresses are used in addition to [`Builder::join`] and [`Builder::known_nodes`]. Like a node with seeds, a node
    /// with this function does not bootstrap a cluster alone.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// async fn ask_the_directory() -> Vec<String> {
    ///     vec!["10.0.0.1:7100".into(), "10.0.0.2:7100".into()]
    /// }
    /// Node::builder("shop", "node-1").discover(ask_the_directory);
    /// ```
    #[doc(alias("libcluster", "Membership", ":net_kernel", "net_kernel"))]
    pub fn discover<D, F>(mut self, find: D) -> Self
    where
        D: Fn() -> F + Send + Sync + 'static,
        F: Future<Output = Vec<String>> + Send + 'static,
    {
        self.hooks.discover = Some(Arc::new(move || Box::pin(find())));
        self
    }

    /// Sets a custom [arbiter](crate::arbiter) (external tie-breaker), instead of the one in the settings. All nodes
    /// must use the same record.
    pub fn own_arbiter(mut self, arbiter: impl Arbiter) -> Self {
        self.hooks.arbiter = Some(Arc::new(arbiter));
        self
    }

    /// Calls a function for each cluster event that the node sees, starting with the first. Events cover nodes that
    /// join, return and leave, moves and their reasons, health, leaders, configuration, names and children. You can add
    /// several functions.
    ///
    /// Each function runs on its own thread, and may block. The node buffers at least the last 4,096 events. A function
    /// that falls further behind receives the number of events that it missed. If a function panics, the node logs the
    /// panic and continues with the next event.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// use tumen::cluster::EventKind;
    ///
    /// Node::builder("shop", "node-1").on_cluster_event(|event| {
    ///     if let EventKind::NodeDown { node, reason } = &event.kind {
    ///         println!("{} is down: {reason}", node.node);
    ///     }
    /// });
    /// ```
    pub fn on_cluster_event(mut self, call: impl FnMut(&ClusterEvent) + Send + 'static) -> Self {
        self.hooks.callbacks.0.push(Box::new(call));
        self
    }

    /// Announces the previous release, for tumen's own tests.
    #[cfg(feature = "testing")]
    #[doc(hidden)]
    pub const fn announce_previous_release(mut self) -> Self {
        self.application.release = tumen_core::cluster::deploys::release::Release::V0_2_0;
        self
    }

    /// Starts the node under your own ractor supervisor. As for any supervised actor, ractor notifies the supervisor
    /// when the node's actors exit, whether the node was stopped or has failed. If the supervisor exits, the node's
    /// actors exit too. To restart the node, build a new one.
    pub fn under(mut self, supervisor: ActorCell) -> Self {
        self.hooks.supervisor = Some(supervisor);
        self
    }

    /// Hosts the built-in worker [`kv`](crate::kv). `PUT`, `GET` and `DELETE /kv/{key}` use it.
    pub fn kv(self) -> Self {
        self.replicated::<Kv>(Kv::handlers)
    }

    /// Registers the built-in child kind [`echo`](crate::names::echo). `POST /children/{name}/echo` uses it.
    pub fn echo(self) -> Self {
        self.child::<Echo>(Echo::handlers)
    }
}

/// # Hand-written messages
///
/// These methods register an actor together with a list of its messages. If you defined the actor with a
/// macro, use [`Self::register`] instead.
impl<C> Builder<C> {
    /// Registers an entity kind with hand-written messages: `.entity::<Cart>(|e| e.handles::<Add>())`. If the
    /// entity also has methods, they are registered too, as [`Self::register`] would do.
    #[cfg(feature = "entities")]
    pub fn entity<E: Entity>(
        mut self,
        messages: impl FnOnce(EntityHandlers<E>) -> EntityHandlers<E>,
    ) -> Self {
        let registered = entity::register(&mut self.application, messages);
        self.application.problems.extend(registered.err().map(|reason| reason.to_string()));
        self
    }

    /// Registers a kind of worker. The worker of each partition starts as the default value.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Serialize, Deserialize)]
    /// # struct Add { n: u32 }
    /// # impl Message for Add { type Reply = u32; }
    /// # #[derive(Default)]
    /// # struct Counter(u32);
    /// # impl Worker for Counter { const KIND: &'static str = "counter"; }
    /// # impl Handle<Add> for Counter {
    /// #     async fn handle(&mut self, add: Add, _: &mut Context<Self>) -> Result<u32> { Ok(add.n) }
    /// # }
    /// Node::builder("shop", "node-1").worker::<Counter>(|w| w.handles::<Add>());
    /// ```
    pub fn worker<W: Worker + Default>(
        mut self,
        handlers: impl FnOnce(WorkerHandlers<W>) -> WorkerHandlers<W>,
    ) -> Self {
        let kind = worker_kind(&mut self.application, |_| async { Ok(W::default()) }, handlers);
        self.kinds.push(kind.map(|kind| WorkerKind { has_start: W::HAS_START, ..kind }));
        self
    }

    /// Registers a kind of worker with a start function, which receives the worker's place in the cluster. The function
    /// may take a while, and it may fail. A failed start is retried with increasing backoff.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # struct Counter(u32);
    /// # impl Worker for Counter { const KIND: &'static str = "counter"; }
    /// Node::builder("shop", "node-1").worker_with(|place| async move { Ok(Counter(place.partition().index)) }, |w| w);
    /// ```
    pub fn worker_with<W, S, F>(
        mut self,
        start: S,
        handlers: impl FnOnce(WorkerHandlers<W>) -> WorkerHandlers<W>,
    ) -> Self
    where
        W: Worker,
        S: Fn(WorkerInfo) -> F + Send + Sync + 'static,
        F: Future<Output = Result<W>> + Send + 'static,
    {
        self.kinds.push(worker_kind(&mut self.application, start, handlers));
        self
    }

    /// Registers a kind of worker whose state is kept on all replicas of its partition. The state of each partition starts
    /// as the default value.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Serialize, Deserialize)]
    /// # struct Add { n: u32 }
    /// # impl Message for Add { type Reply = u32; }
    /// # #[derive(Default, Serialize, Deserialize)]
    /// # struct Counter(u32);
    /// # impl Worker for Counter { const KIND: &'static str = "counter"; }
    /// # impl Replicated for Counter { type Change = u32; fn apply(&mut self, n: u32) { self.0 = n; } }
    /// # impl Handle<Add> for Counter {
    /// #     async fn handle(&mut self, add: Add, _: &mut Context<Self>) -> Result<u32> { Ok(add.n) }
    /// # }
    /// Node::builder("shop", "node-1").replicated::<Counter>(|w| w.handles::<Add>());
    /// ```
    pub fn replicated<W: Replicated>(
        mut self,
        handlers: impl FnOnce(WorkerHandlers<W>) -> WorkerHandlers<W>,
    ) -> Self {
        self.kinds.push(replicated_kind(&mut self.application, handlers));
        self
    }

    /// Registers a kind of child and the messages that it receives. This node can then run children of the kind `K`.
    /// Registering doesn't start any child: see [`Node::spawn_child`] and [`Builder::singleton`].
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Serialize, Deserialize)]
    /// # struct Charge { cents: u64 }
    /// # impl Message for Charge { type Reply = u64; }
    /// # struct Billing;
    /// # impl Child for Billing {
    /// #     const KIND: &'static str = "billing";
    /// #     type Args = String;
    /// #     async fn start(_: String, _: &mut ChildContext<Self>) -> Result<Self> { Ok(Self) }
    /// # }
    /// # impl Receive<Charge> for Billing {
    /// #     async fn receive(&mut self, charge: Charge, _: &mut ChildContext<Self>) -> Result<u64> { Ok(charge.cents) }
    /// # }
    /// Node::builder("shop", "node-1")
    ///     .child::<Billing>(|c| c.receives::<Charge>())
    ///     .singleton::<Billing>("billing", "EUR".into());
    /// ```
    pub fn child<K: Child>(mut self, receives: impl FnOnce(ChildHandlers<K>) -> ChildHandlers<K>) -> Self {
        self.children.kinds.push(child_kind(&mut self.application, receives));
        self
    }
}

impl<C: fmt::Debug> fmt::Debug for Builder<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("config", &self.config)
            .field("kinds", &self.kinds)
            .field("children", &self.children.kinds)
            .finish_non_exhaustive()
    }
}
