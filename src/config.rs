//! The settings of a node. Their values can come from five [sources](Source), which are merged and then
//! validated once.
//!
//! ```text
//!  preset < builder < TOML file < environment < flags      a stronger source overrides a weaker one, setting by setting
//!     └────────┴──────────┴───────────┴─────────┘
//!                     Config::resolve ──▶ Config (with warnings to log)
//!                            └──────────▶ ConfigErrors: all problems together, each in the notation of its source
//! ```
//!
//! [`SETTINGS`] lists all settings. The flags, the environment variables, the keys of the configuration file,
//! their documentation and `GET /config` are all generated from the same table.
//!
#![doc = include_str!("config/rules.md")]

use std::path::PathBuf;
use std::time::Duration;

use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use tumen_actors::private_files;
use tumen_actors::transport::tls::{Credentials, CredentialsError, TlsFiles};
use tumen_core::cluster::membership::member::Zone;
use tumen_core::cluster::membership::sides::SplitPolicy;
use tumen_core::cluster::placement::coordinator::{
    CrashDetection, CreatePolicy, RebalancePolicy, UpgradePolicy,
};
use tumen_core::cluster::placement::snapshot::Mode;
use tumen_core::names::registry::conflict::ConflictPolicy;
use tumen_core::partitioner::Partitioner;
use tumen_core::{ClusterName, NodeName};

use crate::arbiter::ArbiterUrl;

mod address;
mod arbiter;
mod check;
mod data_location;
mod duration;
mod generated_secret;
#[cfg(test)]
mod input_tests;
mod layer;
pub(crate) mod lease_setting;
mod log_filter;
mod logic_settings;
mod outgoing;
mod path;
mod rules;
pub(crate) mod secret_file;
mod setting;
mod size;
mod value;
mod warning;

use layer::{Origin, Origins};
use setting::settings_table;

pub use crate::address::Address;
pub use address::{Http, HttpSeed, Listen, Seed};
pub(crate) use data_location::{Program, path_in_variable};
#[doc(hidden)]
pub use generated_secret::GeneratedSecret;
pub use layer::{Layer, Source};
#[cfg(feature = "http")]
pub(crate) use rules::cluster_value;
pub use setting::Setting;
pub use size::Size;
pub use tumen_actors::transport::Encryption;
pub use tumen_actors::transport::tls::TlsMode;
pub use tumen_core::cluster::membership::labels::{InvalidLabels, Labels};
pub use value::{HttpTls, LogFormat, Secret, Value};
pub use warning::Warning;

pub use crate::error::config::{ConfigErrors, Problem};

settings_table! {
    "Identity and directories" {
        /// Name of this node, which must be unique among the cluster's running nodes. It must stay the same across
        /// restarts. It defaults to the host name if you set `bootstrap_expect` or `arbiter` and don't set `data_dir`.
        needed name: NodeName [also "NODE_ID"];
        /// Name of the cluster. The node rejects nodes of other clusters.
        plain cluster: ClusterName = "tumen";
        /// Failure domain of the node, such as a rack, a hall or a cloud zone. Replicas of one partition are placed in
        /// different zones. Configure a zone for all nodes or for none.
        maybe zone: Zone;
        /// The node's share of the partitions, relative to the weights of the other nodes. 0 makes the node a witness, which
        /// votes and stores no partitions.
        plain weight: u32 = "100" [in "0" to "1000000"];
        /// Directory for data that must survive a restart: the committed snapshots (partition assignments) and the log
        /// of each replica. Two nodes must not share a directory. A node that can reach only its own machine uses
        /// `data/CLUSTER/NAME` in `state_dir` by default. Any other node, and a node that listens on port 0, needs this
        /// setting, `memory_only` or an `arbiter`.
        maybe data_dir: PathBuf;
        /// Directory for the default data directories, the generated secrets, and a file that lists the cluster's other members.
        /// A restarted node uses that list to find them, and to notice that its `data_dir` has changed. Nodes may share the
        /// directory. The default is `$XDG_STATE_HOME/tumen`, or else `~/.local/state/tumen`. The node writes no such file
        /// if the operating system chose the port of `listen`.
        maybe state_dir: PathBuf;
    }
    "Addresses" {
        /// Address of the cluster port, to which other nodes connect. `:PORT` means every address of this machine,
        /// `0.0.0.0` means every IPv4 address, and `[::]` prefers IPv6. Without a cookie, the node listens on 127.0.0.1
        /// instead of on every address, and fails to start with any other non-local address. Port 0 selects a free
        /// port. The default is the host of `http`, with that port + 10000, so that a restarted node keeps its address.
        /// A node that takes its name from the host listens on every address by default. It uses the port of its first
        /// seed, or 7100 if it only has an `arbiter`.
        needed listen: Listen;
        /// Address that this node gives to other nodes for its cluster port. The default is the address of `listen`. If
        /// the node listens on every address, it advertises the address from which this machine reaches the first seed.
        maybe advertise: Address;
        /// Address of the HTTP interface, or `off`. The rules of `listen` apply, with `http_token` in place of the cookie.
        /// The command `tumen node` uses 127.0.0.1:8080 by default.
        plain http: Http = "off" [also "HTTP_ADDR"];
        /// Maximum time that an HTTP connection may be idle between two requests. It must be longer than the idle
        /// timeout of your load balancer. Otherwise the connection may be closed while a request is in flight, and that
        /// request is lost. The idle timeout is 60 s for most load balancers, and 600 s for Google's.
        plain http_idle: Duration = "75s" [in "1s" to "24h"];
        /// Maximum number of concurrent HTTP connections. WebSockets count as connections, and may use up to seven
        /// eighths of the maximum. HTTP connections never use more than half of the process's open file limit.
        plain http_connections: u32 = "1024" [in "16" to "1000000"];
        /// Address of the HTTP interface that this node reports to other nodes and to users. The default is determined
        /// in the same way as for `advertise`.
        maybe advertise_http: Address;
    }
    "Joining a cluster" {
        /// Seed nodes to join, given by their cluster ports (`HOST:PORT`) or HTTP interfaces (`http://HOST:PORT`). A
        /// node with seeds never bootstraps a new cluster just because the seeds do not respond. If a host name
        /// resolves to several addresses, each address is a seed.
        plain join: Vec<Seed> = "";
        /// HTTP interfaces of nodes to join. The list may contain the node's own interface.
        plain known_nodes: Vec<HttpSeed> = "" [also "KNOWN_NODES"];
        /// Number of nodes that bootstrap the cluster together when it first starts. Each of these nodes needs the
        /// others among its seeds, and they wait as long as any seed does not respond. Unless you set `replication`, a
        /// cluster with this many nodes counts as healthy. Without this setting, a node that has no seeds bootstraps a
        /// cluster alone.
        maybe bootstrap_expect: u32 [in "1" to "1000"];
        /// Number of nodes that must be present before the partitions are first assigned.
        plain min_nodes: u32 = "1" [in "1" to "1000"];
    }
    "Settings of the whole cluster" {
        /// Number of partitions, which cannot change after the cluster is bootstrapped. With fewer than four partitions
        /// per node, the load may be unbalanced.
        plain partitions: u32 = "64" [in "1" to "65536"];
        /// Desired number of replicas of each partition, including the primary. A cluster with fewer nodes has fewer
        /// replicas.
        plain replication: u32 = "3" [in "1" to "16"];
        /// Strategy that places the replicas: balanced, rotation, consistent-hash, rendezvous, or the name of a strategy in
        /// your own code.
        plain strategy: String = "balanced";
        /// What is guaranteed when a write is acknowledged. With `strong`, a majority of the replicas has the write in
        /// its log, which is on disk if the node has a data directory. With `sync`, a majority has the write in memory.
        /// With `async`, only the primary has it, so a failover can lose it. `consistency = "available"` implies `async`.
        plain mode: Mode = "strong";
        /// Behaviour during a network partition: `majority` pauses any side without a majority of the voters, and
        /// `available` lets every side continue. With `majority`, there is only ever one instance of each actor. With
        /// `available`, duplicates are merged when the network heals. `available` suits names, children, singletons,
        /// and workers whose state can be merged or that have no state. It implies mode `async`, and allows no `data_dir`.
        plain consistency: SplitPolicy = "majority";
        /// Which actor keeps a name that was registered on both sides of a network partition. `oldest` keeps the actor
        /// that has had the name for longer, and `newest` keeps the actor that registered it later. This setting
        /// applies if `consistency` is `available`. Your code can also decide each conflict itself.
        plain conflicts: ConflictPolicy = "oldest";
        /// How keys map to partitions: `hash`, or `range:LOW..HIGH` for integer keys, including HIGH. It cannot change
        /// after the cluster is bootstrapped.
        plain partitioner: Partitioner = "hash";
    }
    "Creating and moving replicas" {
        /// When the partitions are created: `auto` means as soon as `min_nodes` nodes are present, `manual` means on
        /// `POST /partitions`.
        plain create: CreatePolicy = "auto";
        /// When a new node receives its share of the partitions: `auto` means automatically, and `manual` means when
        /// you run `tumen rebalance`. Lost replicas are replaced in either case.
        plain rebalance: RebalancePolicy = "auto";
        /// Time that the leader waits for more nodes after one has joined, so that it can assign partitions to all of
        /// them in a single snapshot. Must not exceed `join_window_busy`.
        plain join_window: Duration = "100ms" [in "0s" to "60s"];
        /// Time that the leader waits after a join if another node joined shortly before. At most `join_window_max`.
        plain join_window_busy: Duration = "600ms" [in "0s" to "60s"];
        /// Maximum time by which a series of joins can delay the next partition assignment (snapshot).
        plain join_window_max: Duration = "3s" [in "0s" to "600s"];
        /// Time that the leader waits for a lost node to return before it rebuilds the node's replicas on other nodes.
        /// Partitions whose primary was on that node get a new primary immediately.
        plain rebuild_after: Duration = "30s" [in "0s" to "24h"];
        /// Time for which a node that has failed twice in a row gets no primaries after it returns. The pause doubles
        /// with each further failure, up to 32 times this value. The node's replicas still count during the pause. 0s
        /// turns the pause off.
        plain failback_pause: Duration = "10s" [in "0s" to "1h"];
        /// Time for which a gracefully stopped node stays a member and keeps its replicas, so that a rolling restart
        /// moves no data. It applies only with a data directory. With 0s the node leaves immediately. The default is twice
        /// the 30 s that orchestrators give a process to stop, which allows for both a stop and a start. The value is
        /// usually longer than `rebuild_after`, because the node has announced that it will return.
        plain rejoin_grace: Duration = "60s" [in "0s" to "24h"];
    }
    "Limits of disk and memory" {
        /// Maximum size of the data directory, such as `20GB`. By default, the node may use all free space on the disk.
        /// Near the limit, the node's partitions reject writes that need more space.
        maybe disk_limit: Size [in "16MB" to "1000000GB"];
        /// Maximum memory of the process, such as `2GB`. Use it to set a lower limit than that of the container, the
        /// process or the machine. Near the limit, the node's partitions reject writes that need more memory.
        maybe memory_limit: Size [in "16MB" to "1000000GB"];
        /// Memory for caches, write buffers, logs and active entities, such as `1GB`. The default is a quarter of the
        /// memory limit of the container or the process, or of `memory_limit`. If there is no such limit, the default
        /// is 256 MiB.
        maybe memory_budget: Size [in "1MB" to "1000000GB"];
    }
    "State transfers" {
        /// Maximum number of state snapshots that this node sends concurrently, and also the maximum that it receives
        /// concurrently. Further senders wait. A replicated worker's state is in memory while it is transferred. The
        /// node never sends more than its share of `handover_total`.
        plain handover_max: u32 = "2" [in "1" to "64"];
        /// Maximum number of state snapshots that are transferred concurrently in the whole cluster. Each node enforces
        /// only its own share, which is this number divided by the number of members, and at least one. Must be at
        /// least `handover_max`.
        plain handover_total: u32 = "16" [in "1" to "4096"];
        /// Maximum total rate at which this node sends state snapshots, in bytes per second, such as `10MB`. By default
        /// the rate is unlimited. If a new primary needs a transfer before it can serve, that transfer is exempt from
        /// all three handover limits.
        maybe handover_bytes_per_second: u64 [in "1024" to "1000000000000"];
    }
    "Timeouts and intervals" {
        /// Time for which a node may serve requests after the leader last confirmed its quorum. If a node freezes, its
        /// partitions are unavailable for about this long. Must be at least twice `election_timeout_max`. If the
        /// setting is missing or `auto`, the node uses its cluster's lease. A new cluster then has an automatic lease,
        /// which is 600 ms and grows while a slow network requires it. `tumen cluster set lease` changes the lease of a
        /// running cluster, and `tumen status` shows the lease.
        derived lease: Duration [in "20ms" to "60s"];
        /// Base interval for heartbeats: the leader sends a heartbeat every 1.5 times this value. Must not exceed half
        /// of `election_timeout_min` or a sixth of `election_timeout_max`.
        plain heartbeat: Duration = "50ms" [in "1ms" to "10s"];
        /// Shortest time without a heartbeat after which a voter starts an election. Must be at least twice
        /// `heartbeat`, so that a single lost message doesn't trigger an election.
        plain election_timeout_min: Duration = "150ms" [in "2ms" to "30s"];
        /// Longest time without a heartbeat after which a voter starts an election. Must exceed `election_timeout_min`,
        /// because the difference keeps two voters from becoming candidates at the same time. Must be at least six
        /// times `heartbeat`, and at most half of `lease`. A voter with a slow disk waits longer.
        plain election_timeout_max: Duration = "300ms" [in "3ms" to "30s"];
        /// Interval at which a node probes other nodes. At least twice `probe_rtt`, which leaves time for an indirect probe.
        plain probe_interval: Duration = "250ms" [in "2ms" to "60s"];
        /// Time that a probe waits for its reply before other nodes are asked to probe, too.
        plain probe_rtt: Duration = "100ms" [in "1ms" to "30s"];
        /// Time that a node which is suspected of having failed has to prove that it is alive. Must be at least
        /// `probe_interval` and at least three times `gossip_interval`. Otherwise the node's response arrives too late.
        plain suspicion: Duration = "500ms" [in "3ms" to "600s"];
        /// Interval at which membership changes are gossiped while there are any.
        plain gossip_interval: Duration = "100ms" [in "1ms" to "60s"];
        /// Networks in which a refused connection proves that a lost node's process has exited: `loopback`, `always` or
        /// `never`. `loopback` applies to nodes on the same machine that themselves listen at the address that they
        /// advertise. With this proof, other nodes take over without waiting for the lease to expire. On other
        /// networks, a firewall or a broken tunnel may refuse connections to a node that is still running.
        plain crash_proof: CrashDetection = "loopback";
        /// Deadline of a call, including its retries, if the caller sets none.
        plain call_deadline: Duration = "5s" [in "1ms" to "1h"];
        /// Minimum time for which a partition remembers an idempotency key and its reply. Each partition uses the value
        /// of its primary, so set the same value on all nodes. Time during which the partition is unavailable doesn't
        /// count.
        plain idempotency_retention: Duration = "1h" [in "1s" to "8760h"];
        /// Time that a caller waits for a child (a supervised actor) to start. This includes the response from the name
        /// registry, which must arrive within `call_deadline`. A child may take 20 s to start. If this deadline is
        /// shorter and the start is slow, the caller gets an error that says the start is still in progress.
        plain start_deadline: Duration = "25s" [in "1ms" to "1h"];
        /// Maximum time that a stopping node may take to hand over all its work. Must exceed `lease`, because other
        /// nodes can take over a partition that was not handed over only after the lease has expired.
        plain stop_deadline: Duration = "10s" [in "21ms" to "1h"];
        /// Time for which a stopping node keeps serving while `GET /ready` returns 503. This lets load balancers stop
        /// sending requests to the node before it rejects any. Choose the time that your load balancer needs to notice,
        /// which is often three times its health check interval. `stop_deadline` starts after this delay.
        plain stop_delay: Duration = "0s" [in "0s" to "1h"];
    }
    "Secrets" {
        /// Secret that all nodes of a cluster share, with at least 16 bytes. It authenticates the nodes and their encrypted
        /// connections. Without it the node connects only to nodes on its own machine, and uses the file `cookie` that it
        /// generates in `state_dir`.
        maybe cookie: Secret;
        /// File that contains the cookie, as an alternative to `cookie`. To rotate the cookie, write several cookies
        /// into the file, one per line. The node presents the first cookie and accepts all of them. SIGHUP or
        /// `tumen reload` reloads the file. In every secret file, a line that starts with `#` is a comment, and any
        /// other line with a space is rejected.
        maybe cookie_file: PathBuf;
        /// Token that HTTP requests must present (`Authorization: Bearer …`), except for `GET /health` and `GET /ready`.
        /// Without it the node serves HTTP only to its own machine, and generates the file `token` next to its cookie.
        /// Requests then need that token, which `tumen token` prints.
        maybe http_token: Secret;
        /// File with the token, as an alternative to `http_token`. It may contain several tokens, one per line; the node
        /// accepts each of them. SIGHUP or `tumen reload` reads the file again.
        maybe http_token_file: PathBuf;
        /// File with tokens for the role `client`, one per line. These tokens allow sending messages and queries to
        /// entities, and watching their events. They give no access to states, keys or the cluster.
        maybe http_client_token_file: PathBuf;
        /// File with tokens of the role `read`, one per line. They permit every GET request, and queries. It requires
        /// `http_token` or `http_token_file`, whose tokens have the role `operate` and permit everything.
        maybe http_read_token_file: PathBuf;
        /// File with tokens of the role `write`, one per line. They also permit writing keys and sending messages, but no
        /// changes to the cluster or its configuration.
        maybe http_write_token_file: PathBuf;
        /// Lets every program on this machine use all routes without a token, unless `http_token` is set. Use it only for
        /// tests and on a machine with a single user, and never behind a proxy.
        plain http_open: bool = "false";
    }
    "Encryption" {
        /// Which connections between nodes without certificates are encrypted. `auto` means all except those over loopback.
        /// Choose `off` only if something else encrypts them, such as a service mesh. A connection is encrypted if either
        /// node wants that.
        plain encryption: Encryption = "auto";
        /// PEM file with the certificate authorities (CAs) that sign the nodes' certificates. `tumen certs init`
        /// creates a CA. TLS needs this file, `tls_cert_file` and `tls_key_file`. The node reloads these files when
        /// they change.
        maybe tls_ca_file: PathBuf;
        /// PEM file with this node's certificate, for both ports. It must contain the URI `urn:tumen:node:NAME`, as those
        /// of `tumen certs issue` do.
        maybe tls_cert_file: PathBuf;
        /// PEM file with the private key of this node's certificate.
        maybe tls_key_file: PathBuf;
        /// With `require`, a node that has a certificate accepts only peers and clients that use TLS certificates. With
        /// `prefer`, it also accepts others. To introduce certificates in a running cluster, do two rolling restarts: with
        /// `prefer`, and then with `require`.
        plain tls_mode: TlsMode = "require";
        /// `required` means that an HTTP port beyond loopback needs a certificate. With `optional` it serves plain HTTP,
        /// so choose that only if something else protects the tokens, such as a proxy that terminates TLS. `GET /health`
        /// and `GET /ready` never need TLS.
        plain http_tls: HttpTls = "required";
        /// Interval at which the node checks the three TLS files for changes. The node loads the files once two checks
        /// find the same valid contents. With `0s`, only SIGHUP and `tumen reload` load them.
        plain tls_reload_interval: Duration = "2s" [in "0s" to "24h"];
        /// How long before the node's certificate or its CA expires the health check starts to report `degraded`. The
        /// default is 14 days. Lower it for short-lived certificates that are renewed automatically.
        plain tls_expiry_warning: Duration = "336h" [in "0s" to "8760h"];
    }
    "Health checks and logs" {
        /// Interval between two health checks. The node also checks its health after each new snapshot and each loss. A
        /// transient condition counts only after it has lasted for three quarters of the interval.
        plain health_interval: Duration = "10s" [in "50ms" to "1h"];
        /// Format of log lines on stderr: `text` for people, `json` for programs.
        plain log: LogFormat = "text";
        /// Filter for log lines: a level, or directives such as `info,tumen=debug`. `tumen log-level` changes it while the
        /// node runs. The default leaves out most logs of openraft and ractor, because the node logs the consequences
        /// itself.
        plain log_filter: String = "info,openraft=off,ractor=error,ractor_cluster=error,tumen::audit=info" [also "RUST_LOG"];
    }
    "Upgrades" {
        /// When the cluster raises its version, after which you can't go back to the previous version of tumen. `auto`
        /// means as soon as all members run this version. `manual` means when you run `tumen cluster upgrade`, and
        /// applies as long as any member has that setting.
        plain upgrade: UpgradePolicy = "auto";
    }
    "Nodes without disks" {
        /// Runs the node without a data directory, so that all data is lost when all nodes stop. Use it in tests, and
        /// for pods without volumes. With an `arbiter`, you need it only for entities and replicated workers, of which the
        /// arbiter keeps no copy. `caller` and the consistency `available` imply it. If `data_dir` is set too, the node uses
        /// that directory.
        plain memory_only: bool = "false";
    }
    "Silent nodes" {
        /// How long a node may be frozen or disconnected and still keep its names and children. In an application
        /// without replicated state, the node also keeps its workers. Calls to these actors wait in the meantime, so
        /// keep this value below `call_deadline`. Replicated partitions, and nodes whose connections have closed, fail
        /// over as soon as the lease expires. With 0s, everything does.
        plain silence_grace: Duration = "3s" [in "0s" to "10m"];
    }
    "Children" {
        /// Keeps children balanced across the nodes automatically. When a node leaves, its children move to the
        /// emptiest nodes. A new node gets its share of children and shards once it has been a member for this time, so
        /// choose a time longer than the pause between two steps of a rolling deploy. Set the same value on all nodes.
        /// Without this setting, running children move to a new node only when you run `tumen rebalance`.
        maybe rebalance_children_after: Duration [in "0s" to "24h"];
        /// Identifies the version of your application, with any text that changes with each deploy.
        /// `/ready?actors=tried` moves a child to the node only to test a new version. tumen detects a changed
        /// executable automatically, but needs this setting to detect a deploy that changes only the environment.
        maybe release: String;
    }
    "Deploys" {
        /// Names that your application has removed on purpose, such as `account.passport`. A node doesn't start if a
        /// field, a parameter, a kind or a job has disappeared without this declaration. It deletes no data.
        plain removed: Vec<String> = "";
    }
    "Load" {
        /// Rebalances children, shards and the primaries of partitions according to their load. Once a node has been
        /// short of capacity for 15 s, the cluster moves actors from the busiest nodes to other nodes. Set the same
        /// value on all nodes.
        plain rebalance_by_load: bool = "false";
    }
    "Role" {
        /// Joins the cluster only to make calls, for example from a web server. A caller node stores no data, doesn't
        /// vote and runs no children, and no partition moves when it joins or leaves. It can call workers, entities and
        /// children without registering them. It needs `join` or `known_nodes`.
        plain caller: bool = "false";
        /// Words that describe the node, such as `gpu`. A child can require or prefer them. A node has up to 16 labels, each of
        /// up to 32 letters, digits and `._-@:`.
        plain labels: Labels = "";
    }
    "Arbiter" {
        /// External tie-breaker that lets any single node continue after a majority is lost. Write `kubernetes://LEASE`
        /// or `postgres://USER@HOST/DATABASE`. Each needs tumen's Cargo feature of the same name. Nodes also discover
        /// each other through the arbiter. The cluster pauses while the arbiter is down. Other users of the machine can
        /// see flags, so pass a password in the environment variable, or with `?password_file=FILE`.
        maybe arbiter: ArbiterUrl;
        /// Time for which the cluster keeps serving after it last renewed its record in the arbiter. A takeover waits
        /// slightly longer.
        plain arbiter_window: Duration = "10s" [in "2s" to "1h"];
        /// Allows a takeover through the arbiter to lose writes to entities and replicated state. Without this setting,
        /// a cluster that can have such data waits for `tumen cluster recover`. This includes the key-value store of
        /// `tumen node`.
        plain arbiter_may_lose_data: bool = "false";
        /// Keeps a copy of the children, saved state, schedules, metadata and configuration in the arbiter. Once this
        /// setting is `false` on all members, they erase the copy. The nodes then need `data_dir` or `memory_only`.
        plain arbiter_copy: bool = "true";
        /// Makes a new cluster run nothing until `tumen restore` has restored a backup into it. Set it on all nodes of
        /// the new cluster. An existing cluster ignores this setting.
        plain await_restore: bool = "false";
    }
}

impl Config {
    /// Returns whether the node's next run has the same address.
    pub(crate) const fn is_findable(&self) -> bool {
        self.listen.0.port != 0 || self.advertise.is_some()
    }

    /// Merges the sources in order of precedence, adds the defaults, reads the secret files, and validates everything
    /// once.
    ///
    /// # Errors
    /// The configuration is invalid. The error lists every problem in every source. Nothing was started or
    /// changed.
    pub fn resolve(layers: impl IntoIterator<Item = Layer>) -> Result<Self, ConfigErrors> {
        rules::resolve(layers.into_iter().collect())
    }

    /// Returns the warnings about this configuration. They should be logged, but do not prevent a start.
    pub fn warnings(&self) -> &[Warning] {
        &self.warnings
    }

    /// Returns the warnings that the node logs itself when it starts.
    pub(crate) fn notes(&self) -> &[String] {
        &self.notes
    }

    /// Returns the warnings that apply to a cluster of `nodes` nodes: too few nodes for the replicas, or too many for the
    /// partitions.
    pub fn warnings_for(&self, nodes: u32) -> Vec<Warning> {
        let Self { replication, partitions, .. } = *self;
        let copies = Warning::CopiesExceedNodes { replication, nodes };
        let few = Warning::FewPartitions { partitions, nodes };
        let is_uneven = u64::from(partitions) < 4 * u64::from(nodes);
        [(replication > nodes, copies), (is_uneven, few)]
            .into_iter()
            .filter_map(|(holds, warning)| holds.then_some(warning))
            .collect()
    }

    /// Returns whether any source sets the setting `name` explicitly. A node compares a cluster-wide setting
    /// with the value on other nodes only if the setting is set explicitly.
    pub fn is_given(&self, name: &str) -> bool {
        self.origins.get(name).is_some_and(|origin| origin.source != Source::Preset)
    }

    /// Reads the files with secrets and certificates. Returns their contents with the warnings about them. Only a reload
    /// includes the cookie and the token of the role `operate`, because [`Self::resolve`] has read them, perhaps from a pipe.
    ///
    /// # Errors
    /// All problems of the files together.
    pub(crate) fn read_secrets(&self, reading: Reading) -> Result<(FileSecrets, Vec<Warning>), ConfigErrors> {
        let mut problems = Vec::new();
        let mut warnings = Vec::new();
        let mut notes = Vec::new();
        let mut read = |name: &'static str, path: Option<&PathBuf>| {
            let path = path?;
            match secret_file::read(path) {
                Ok(file) => {
                    if file.is_open_to_others {
                        warnings.push(Warning::ReadableSecret { path: path.clone() });
                    }
                    if name == "cookie"
                        && let Err(reason) = rules::check_cookie(&file.secret)
                    {
                        problems.push(Problem::new(format!("{} {reason}", path.display())));
                    }
                    warnings.extend(rules::short_token_warning(name, &file.secret));
                    notes.extend(file.notes);
                    Some(file.secret)
                }
                Err(err) => {
                    problems.push(Problem::new(format!("{} {err}", path.display())));
                    None
                }
            }
        };

        let is_used = |name, file_name| {
            reading == Reading::Reload && rules::is_file_used(&self.origins, name, file_name)
        };
        let cookie =
            if is_used("cookie", "cookie_file") { read("cookie", self.cookie_file.as_ref()) } else { None };
        let operate =
            if is_used("http_token", "http_token_file") { self.http_token_file.as_ref() } else { None };
        let tokens = [
            self.http_client_token_file.as_ref(),
            self.http_read_token_file.as_ref(),
            self.http_write_token_file.as_ref(),
            operate,
        ];
        let tokens = tokens.map(|path| read("http_token", path));
        notes.extend(self.shared_token_notes(cookie.as_ref(), &tokens));

        let tls = self.tls_files().and_then(|files| {
            let name = (reading != Reading::Check || self.is_given("name")).then_some(&self.name);
            let read = Credentials::read_for(&files, name);
            let is_open = private_files::is_open_to_others(&files.key);
            warnings.extend(is_open.then_some(Warning::ReadableSecret { path: files.key }));
            read.map_err(|CredentialsError(faults)| {
                problems.extend(faults.iter().map(|fault| Problem::new(fault.to_string())));
            })
            .ok()
        });

        if problems.is_empty() {
            Ok((FileSecrets { cookie, tokens, tls, notes }, warnings))
        } else {
            Err(ConfigErrors(problems))
        }
    }

    /// Returns a warning for each role with a token that permits more than this role. `cookie` and `tokens` are just read.
    fn shared_token_notes(&self, cookie: Option<&Secret>, tokens: &[Option<Secret>; 4]) -> Vec<String> {
        let [client, read, write, operate] = tokens.each_ref().map(Option::as_ref);
        let weakest_first = [
            ("a token of the role client", client),
            ("a token of the role read", read),
            ("a token of the role write", write),
            ("a token of the role operate", operate.or(self.http_token.as_ref())),
            ("the cookie", cookie.or(self.cookie.as_ref())),
        ];

        let mut notes = Vec::new();
        // The role `operate` permits everything already.
        for (nth, (weaker, tokens)) in weakest_first[..3].iter().enumerate() {
            let Some(tokens) = tokens else { continue };
            let overlaps = |other: &Secret| other.accepted().any(|one| tokens.accepted().any(|it| it == one));
            if let Some((stronger, _)) =
                weakest_first[nth + 1..].iter().rfind(|it| it.1.is_some_and(overlaps))
            {
                notes.push(format!(
                    "{weaker} is also {stronger}, and has its rights; give each a secret of its own"
                ));
            }
        }
        notes
    }

    /// Checks the certificates, and the token files for the less privileged roles, which a node reads when it
    /// starts. Returns any warnings about these files. If no source sets the node's name, a certificate for
    /// any node is accepted.
    ///
    /// # Errors
    /// A file is invalid. The error lists every problem in these files.
    pub fn check_files(&self) -> Result<Vec<Warning>, ConfigErrors> {
        self.read_files_for_check().map(|(_, warnings)| warnings)
    }

    fn read_files_for_check(&self) -> Result<(FileSecrets, Vec<Warning>), ConfigErrors> {
        let read = self.read_secrets(Reading::Check);
        read.map_err(|errors| ConfigErrors(errors.0.into_iter().map(|one| self.with_line(one)).collect()))
    }

    /// Prefixes a problem that begins with a path with the line that sets this path.
    fn with_line(&self, problem: Problem) -> Problem {
        let files = [
            ("http_client_token_file", &self.http_client_token_file),
            ("http_read_token_file", &self.http_read_token_file),
            ("http_write_token_file", &self.http_write_token_file),
            ("tls_ca_file", &self.tls_ca_file),
            ("tls_cert_file", &self.tls_cert_file),
            ("tls_key_file", &self.tls_key_file),
        ];
        let is_subject = |path: &PathBuf| problem.0.starts_with(&format!("{} ", path.display()));
        let setting = files.into_iter().find(|(_, path)| path.as_ref().is_some_and(is_subject));
        match setting.and_then(|(name, _)| self.origins.get(name)) {
            Some(origin) => Problem(origin.line() + &problem.0),
            None => problem,
        }
    }

    /// Checks that a caller can find a cluster, since it never bootstraps one.
    pub(crate) fn check_seeds(&self, has_other_seeds: bool) -> Result<(), ConfigErrors> {
        if !self.caller || has_other_seeds || !self.join.is_empty() || !self.known_nodes.is_empty() {
            return Ok(());
        }
        let reason = "a caller never bootstraps a cluster, so it needs the address of a node; set --join or --known-nodes";
        Err(ConfigErrors(vec![Problem::new(reason.to_owned())]))
    }

    /// Checks that a node with an arbiter has the consistency that it needs.
    pub(crate) fn check_arbiter(&self, has_arbiter: bool) -> Result<(), &'static str> {
        if has_arbiter && self.consistency.is_available() {
            return Err("an arbiter lets only one side serve, so it needs consistency majority");
        }
        Ok(())
    }

    /// Returns the three TLS files, if they are set. Only for the package `tumen-cli`; it may change in every version.
    #[doc(hidden)]
    pub fn tls_files(&self) -> Option<TlsFiles> {
        let ca = self.tls_ca_file.clone()?;
        let cert = self.tls_cert_file.clone()?;
        Some(TlsFiles { ca, cert, key: self.tls_key_file.clone()? })
    }

    /// Returns `https` if this node has a certificate, and otherwise `http`.
    pub fn http_scheme(&self) -> &'static str {
        if self.tls_cert_file.is_some() { "https" } else { "http" }
    }

    /// True if the HTTP interface serves only probes without TLS.
    #[cfg(feature = "http")]
    pub(crate) fn requires_https(&self) -> bool {
        self.tls_cert_file.is_some()
            && self.tls_mode == TlsMode::Require
            && self.http_tls == HttpTls::Required
    }

    /// Returns all settings with their effective values, except secrets, as shown by `GET /config`. The result does not
    /// contain the sources, so that it is equal for nodes that got the same values in different ways.
    pub const fn effective(&self) -> Effective<'_> {
        Effective(self)
    }

    /// Returns the address that this node advertises to other nodes for a port that listens at `bound`. This
    /// is the configured address if there is one, and otherwise the address of the port. If the port listens
    /// on every address, the result is the address from which this machine reaches the first seed.
    pub fn advertised(&self, bound: std::net::SocketAddr) -> Address {
        self.advertise.clone().unwrap_or_else(|| self.reachable(bound))
    }

    /// Like [`Self::advertised`], but for the HTTP interface.
    pub fn advertised_http(&self, bound: std::net::SocketAddr) -> Address {
        self.advertise_http.clone().unwrap_or_else(|| self.reachable(bound))
    }

    fn reachable(&self, bound: std::net::SocketAddr) -> Address {
        let ip = if bound.ip().is_unspecified() { self.outgoing_ip(bound.ip()) } else { None };
        Address::new(ip.unwrap_or(bound.ip()).to_canonical().to_string(), bound.port())
    }

    /// Returns whether the port of the setting `name` was given without a host, and so listens on IPv4 and IPv6.
    pub(crate) fn is_dual_stack(&self, name: &str) -> bool {
        self.dual_stack.contains(&name)
    }
}

/// Occasion on which the files with secrets are read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reading {
    Start,
    Reload,
    /// No node starts, and its name may be unknown.
    Check,
}

/// Secrets that a node reads from files. `None` if there is none, or if it comes from another source.
pub(crate) struct FileSecrets {
    pub(crate) cookie: Option<Secret>,
    /// Tokens of the roles `client`, `read`, `write` and `operate`.
    pub(crate) tokens: [Option<Secret>; 4],
    pub(crate) tls: Option<Credentials>,
    /// Warnings for which [`Warning`] has no variant.
    pub(crate) notes: Vec<String>,
}

/// The value that `GET /config` returns. See [`Config::effective`].
#[derive(Clone, Copy, Debug)]
pub struct Effective<'a>(&'a Config);
