//! The operator commands. Most of them send one request to any node and print the response as a table.

use std::collections::BTreeMap;
use std::io;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde::Serialize;
use tumen::admin::Margin;
use tumen::http::shapes::{
    Cluster, ClusterHealth, Departed, Node, NodeLabels, Partition, PartitionStats, Partitions, Plan,
    Rebalanced,
};

use super::backup::{create, restore, state};
use super::children::{actors, names, shards, tree};
use super::client::{CliError, Client, CommonArgs, ParsedResponse, encoded};
use super::configuration::{check, cluster_config, limits, process, settings};
use super::deploys::upgrade::{data_format, format_text};
use super::entities::{effects, entity, indexes, projections, purge};
use super::health::doctor::{count, lost_partitions, name_list, not_ready_reason, violations};
use super::health::{cluster_health, doctor, margin, top, watch};
use super::membership::{bootstrap, cluster};
use super::messages::backlog;
use super::output::{ignore_broken_pipe, print_error, print_line, show, table};
use super::placement::{child_balance, draining, load_balance, partition};
use super::recovery::set_aside;
use super::replication::{storage, transfers};
use super::topics::publishing;

/// The operator commands.
#[derive(Debug, Subcommand)]
pub(super) enum OperatorCommand {
    /// Show a summary of the cluster and whether the contacted node is ready.
    Status(PlainArgs),
    /// Show the health of the cluster as seen by the contacted node, with reasons.
    ///
    /// The exit code is 0 if the cluster is healthy, 1 if it is degraded (everything is served, but something is missing), 2
    /// if it is critical (something is not served), and 3 if the request failed.
    Health(cluster_health::HealthArgs),
    /// List the nodes with their numbers of primaries and replicas.
    Nodes(PlainArgs),
    /// List the partitions with their replicas.
    Partitions {
        /// Only partitions with a replica on this node.
        #[arg(long, value_name = "NAME")]
        node: Option<String>,
        /// Show the running and the queued transfers instead, and the time left for each node that receives some.
        #[arg(long, conflicts_with = "node")]
        moves: bool,
        /// Bring all replicas up to date and compare them instead, and compare the indexes of entities with their states. The
        /// exit code is 1 if anything differs or could not be compared. Increase --timeout if there is much data.
        #[arg(long, conflicts_with_all = ["node", "moves"])]
        verify: bool,
        /// Only lost partitions and name directories: those with too few replicas left to determine what was written.
        #[arg(long, conflicts_with_all = ["node", "moves", "verify"])]
        lost: bool,
        /// Show the partitions of the name registry instead.
        #[arg(long, conflicts_with_all = ["node", "moves", "verify", "lost"])]
        names: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Show one partition, or accept the data loss of a lost one.
    Partition {
        #[command(subcommand)]
        command: partition::PartitionCommand,
    },
    /// Show the number of primaries and replicas per node.
    Stats(PlainArgs),
    /// Show the partition of a key and the nodes that hold it.
    Route {
        /// Key to look up.
        key: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Rebalance the partitions across all nodes with as few moves as possible, and then the children, as fast as they start.
    Rebalance {
        /// Change nothing. Show the load of each node, and the moves by load and by count with their reasons.
        #[arg(long, visible_alias = "dry-run")]
        preview: bool,
        /// First remove all pins, so that what an operator or the load has placed may move too.
        #[arg(long, conflicts_with = "preview")]
        unpin: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Show which replicas would move if nodes were added or removed, without changing anything.
    Plan {
        /// Assume this many additional nodes.
        #[arg(long, value_name = "N")]
        add: Option<u32>,
        /// Assume that this node is removed.
        #[arg(long, value_name = "NODE")]
        remove: Option<String>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Show what would stop or be lost if these nodes, or all nodes of a zone, ended now. Changes nothing.
    ///
    /// The answer covers the voters, the replicas that are in sync, the name directories, and kinds and labels. It assumes that
    /// the nodes end together and hand nothing over. The exit code is 0 if the cluster would continue to serve everything, 1 if
    /// it would not, and 3 if the request failed.
    OkToStop(margin::OkToStopArgs),
    /// Move all primaries and replicas off a node, or off all nodes of a zone, and follow the progress to the end.
    ///
    /// The node stays a member, keeps its vote and receives no new replicas. A replica that no other node can hold stays on
    /// it. The drain survives changes of the leader. It ends with `tumen undrain`, or when the node's process is restarted.
    Drain(draining::DrainArgs),
    /// Cancel the drain of a node or a zone, which then receives its share of the replicas again.
    Undrain {
        #[command(flatten)]
        target: draining::Target,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Change the weight of a running node: its share of the replicas relative to the weights of the other nodes.
    ///
    /// The new weight stays in force until it is changed again, or until the node is restarted with a different --weight
    /// than before.
    Weight {
        /// Name of the node.
        node: String,
        /// Weight, 1 to 1,000,000. Nodes start with 100 by default.
        weight: u32,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Print the cluster's events until Ctrl-C.
    Watch {
        /// Exit after this many events.
        #[arg(long, value_name = "N")]
        count: Option<u64>,
        /// Include events of names and children: registrations, starts, moves and ends.
        #[arg(long)]
        names: bool,
        /// Only names and children with this prefix.
        #[arg(long, value_name = "TEXT", default_value = "", requires = "names")]
        prefix: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// List the registered names, or read and change cluster-wide metadata.
    Names(names::NamesArgs),
    /// List, start, stop, move or call the children that the cluster keeps running under names.
    Children(names::ChildrenArgs),
    /// The same commands for singletons, which are always restarted.
    Singletons(names::ChildrenArgs),
    /// List the sets of shards with their nodes, resize one, or delete one or the saved state of its removed shards.
    Shards(shards::ShardsArgs),
    /// Read, change or watch the cluster-wide configuration (values under keys, the same on every node), or check a node's
    /// configuration file.
    Config {
        #[command(subcommand)]
        command: cluster_config::ConfigCommand,
    },
    /// List, find, read, call, watch or delete entities, including those that the application can't read.
    Entity {
        #[command(subcommand)]
        command: entity::EntityCommand,
    },
    /// List, retry or drop the messages that entities send, including failing messages and dead letters.
    Messages {
        #[command(subcommand)]
        command: backlog::MessagesCommand,
    },
    /// List the unfinished effects of entities, or hold and release all effects.
    Effects {
        #[command(subcommand)]
        command: effects::EffectsCommand,
    },
    /// List the topics with the nodes that have subscribers.
    Topics(PlainArgs),
    /// Publish a message to a topic.
    Publish(publishing::PublishArgs),
    /// List groups of actors, or the members of one group.
    Groups(publishing::GroupsArgs),
    /// Back up all data of the running cluster into a directory.
    ///
    /// A backup contains the state of all workers, the configuration, metadata, children and singletons. It also lists the
    /// names of other actors, but a restore ignores them. All data and the idempotency keys are saved as they were at one
    /// moment. Writes wait for that moment, and then continue.
    ///
    /// If rows or partitions cannot be read, the command saves the rest, lists what is missing, and exits with code 1.
    Backup(create::BackupArgs),
    /// Restore a backup into this cluster, which may have a different number of partitions.
    ///
    /// The command first verifies all checksums. It writes nothing if workers of a restored kind already have data, or if a
    /// different value or child exists under a name from the backup; see --overwrite and --replace.
    ///
    /// The application pauses until the restore has ended: calls are refused, and no reminder, timer or hook runs. This lasts
    /// through failovers and restarts. Continue an interrupted restore with the same command, or end it with --abandon.
    Restore(restore::RestoreArgs),
    /// Export the cluster's nodes, partitions and kv data to a file, or import the kv data of such a file. `tumen backup`
    /// covers all other data.
    #[command(subcommand)]
    State(state::StateCommand),
    /// List the actors that are stuck or overloaded, keep failing or are given up, or restart an actor.
    Actors(actors::ActorsArgs),
    /// Show each node's supervision tree: actors and tasks with their mailboxes, messages, restarts and last errors.
    ///
    /// Actors are grouped by kind, and those with problems come first.
    Tree(tree::TreeArgs),
    /// Show how full each node is, and the busiest actors, keys, methods and limits of the last 5 to 10 s.
    ///
    /// BUSY is the share of the time in handlers, including what they await. WAIT is the mean time from the arrival of a
    /// call to its handler. At high rates the figures are estimated from samples. `watch tumen top` follows them.
    Top(top::TopArgs),
    /// List or resize the concurrency limits that the application declares, or turn load shedding on or off.
    ///
    /// `tumen top` shows their load.
    Limits(limits::LimitsArgs),
    /// List or remove the data that nodes have set aside, such as damaged files and replicas that were given up.
    #[command(subcommand)]
    SetAside(set_aside::SetAsideCommand),
    /// Remove deleted and replaced data from the files of all nodes, while the cluster keeps serving.
    ///
    /// Each node rewrites all its data. The exit code is 1 if anything is left, and the output names it.
    Purge(purge::PurgeArgs),
    /// Run a command that affects the cluster as a whole.
    Cluster {
        #[command(subcommand)]
        command: cluster::ClusterCommand,
    },
    /// Show the log levels of the contacted node, or change them until it is restarted.
    LogLevel(process::LogLevelArgs),
    /// Make the contacted node reload the files with its cookie, HTTP tokens and certificates, as SIGHUP does.
    Reload(PlainArgs),
    /// Ask all nodes, compare their views, and suggest remedies. The exit code is 1 if a problem was found.
    ///
    /// The contacted node collects the views of the nodes that it reaches. The command asks the remaining members at their
    /// HTTP addresses. It sends them the token only over HTTPS or on the host of --http.
    Doctor(PlainArgs),
}

/// Options of a command that needs only the node to contact.
#[derive(Debug, Args)]
pub(super) struct PlainArgs {
    #[command(flatten)]
    common: CommonArgs,
}

impl OperatorCommand {
    /// Runs the command.
    pub(super) fn run(&self) -> Result<ExitCode, CliError> {
        match self.execute() {
            // The usual exit code for a failure would be an answer: the cluster is degraded, or needs the nodes.
            Err(why) if matches!(self, Self::Health(_) | Self::OkToStop(_)) => {
                print_error(&why);
                Ok(cluster_health::UNKNOWN.into())
            }
            done => done,
        }
    }

    fn execute(&self) -> Result<ExitCode, CliError> {
        let Some(common) = self.common() else { return ignore_broken_pipe(self.run_without_node()) };
        let client = Client::new(common)?;

        let done = match self {
            Self::Status(_) => status(&client, common.json),
            Self::Nodes(_) => nodes(&client, common.json),
            Self::Partitions { moves: true, .. } => transfers::list(&client, common.json),
            Self::Partitions { verify: true, .. } => {
                return ignore_broken_pipe(transfers::verify(&client, common.json));
            }
            Self::Partitions { names: true, .. } => {
                show(&client.get::<Partitions>("/partitions?group=names")?, common.json, |all| {
                    partition_table(&all.partitions)
                })
            }
            Self::Partitions { node, lost, .. } => partitions(&client, common.json, node.as_deref(), *lost),
            Self::Partition { command: about } => partition::run(&client, common.json, about),
            Self::Stats(_) => show(&client.get("/partitions/stats")?, common.json, stats_table),
            Self::Route { key, .. } => show(
                &client.get(&format!("/partitions/key?key={}", encoded(key)))?,
                common.json,
                one_partition,
            ),
            Self::Rebalance { preview: true, .. } => load_balance::preview(&client, common.json),
            Self::Rebalance { unpin: true, .. } => {
                load_balance::unpin_all(&client)?;
                rebalance(&client, common.json).map_err(CliError::after_partial_change)
            }
            Self::Rebalance { .. } => rebalance(&client, common.json),
            Self::Plan { add, remove, .. } => {
                show(&client.get(&plan_path(*add, remove.as_deref()))?, common.json, plan_text)
            }
            Self::Drain(args) => return ignore_broken_pipe(draining::drain(&client, args)),
            Self::Undrain { target, .. } => draining::undrain(&client, common.json, target),
            // A closed pipe must not pass for "ok".
            Self::OkToStop(args) => return margin::ok_to_stop(&client, args),
            Self::Weight { node, weight, .. } => draining::set_weight(&client, common.json, node, *weight),
            Self::Names(args) => names::run_names(&client, common.json, args),
            Self::Children(args) => names::run_children(&client, common.json, "/children", args),
            Self::Singletons(args) => names::run_children(&client, common.json, "/singletons", args),
            Self::Config { command } => {
                return ignore_broken_pipe(cluster_config::run(&client, common.json, command));
            }
            Self::Entity { command } => {
                return ignore_broken_pipe(command.run(&client).map(|()| ExitCode::SUCCESS));
            }
            Self::Effects { command } => {
                return ignore_broken_pipe(command.run(&client).map(|()| ExitCode::SUCCESS));
            }
            Self::Messages { command } => return ignore_broken_pipe(command.run(&client)),
            Self::Topics(_) => publishing::topics(&client, common.json),
            Self::Publish(args) => publishing::publish(&client, args),
            Self::Groups(args) => publishing::groups(&client, args),
            Self::Top(args) => args.run(&client),
            Self::Limits(args) => args.run(&client),
            Self::Tree(args) => args.run(&client),
            Self::Actors(args) => args.run(&client),
            Self::Shards(args) => args.run(&client),
            Self::SetAside(command) => command.run(&client),
            Self::Purge(args) => return purge::run(&client, args),
            Self::State(command) => command.run(&client),
            Self::Backup(args) => create::run(&client, args),
            Self::Restore(args) => restore::run(&client, args),
            Self::Cluster { command } => cluster::run(&client, common.json, command),
            Self::LogLevel(args) => process::log_level(&client, args),
            Self::Reload(_) => process::reload(&client, common.json),
            Self::Watch { count, names, prefix, .. } => {
                let names = names.then_some(&**prefix);
                return ignore_broken_pipe(watch::run(&client, common.json, *count, names));
            }
            Self::Health(args) => return ignore_broken_pipe(cluster_health::run(&client, args)),
            Self::Doctor(_) => return ignore_broken_pipe(doctor::run(&client, common.json)),
        };

        ignore_broken_pipe(done.map(|()| ExitCode::SUCCESS))
    }

    /// Runs a command that needs no node.
    fn run_without_node(&self) -> Result<ExitCode, CliError> {
        match self {
            Self::Config { command: cluster_config::ConfigCommand::Check(args) } => check::run(args),
            _ => Ok(ExitCode::SUCCESS),
        }
    }

    /// Options for the node to contact. `None`: the command needs no node.
    const fn common(&self) -> Option<&CommonArgs> {
        Some(match self {
            Self::Status(PlainArgs { common })
            | Self::Nodes(PlainArgs { common })
            | Self::Stats(PlainArgs { common })
            | Self::Rebalance { common, .. }
            | Self::Doctor(PlainArgs { common })
            | Self::Reload(PlainArgs { common })
            | Self::Topics(PlainArgs { common })
            | Self::Partitions { common, .. }
            | Self::Partition { command: partition::PartitionCommand::Show { common, .. } }
            | Self::Partition { command: partition::PartitionCommand::AcceptLoss { common, .. } }
            | Self::Partition { command: partition::PartitionCommand::Acknowledge { common, .. } }
            | Self::Partition { command: partition::PartitionCommand::Move { common, .. } }
            | Self::Route { common, .. }
            | Self::Plan { common, .. }
            | Self::Undrain { common, .. }
            | Self::Weight { common, .. }
            | Self::Watch { common, .. } => common,
            Self::Drain(args) => args.common(),
            Self::OkToStop(args) => &args.common,
            Self::Health(args) => args.common(),
            Self::LogLevel(args) => args.common(),
            Self::Names(args) => args.common(),
            Self::Children(args) | Self::Singletons(args) => args.common(),
            Self::Config { command } => return command.common(),
            Self::Entity { command } => command.common(),
            Self::Messages { command } => command.common(),
            Self::Effects { command } => command.common(),
            Self::Publish(args) => &args.common,
            Self::Groups(args) => &args.common,
            Self::Top(args) => &args.common,
            Self::Limits(args) => args.common(),
            Self::Tree(args) => &args.common,
            Self::Actors(args) => args.common(),
            Self::Shards(args) => args.common(),
            Self::SetAside(command) => command.common(),
            Self::Purge(args) => &args.common,
            Self::State(command) => command.common(),
            Self::Backup(args) => &args.common,
            Self::Restore(args) => &args.common,
            Self::Cluster { command } => command.common(),
        })
    }
}

fn status(client: &Client, json: bool) -> Result<(), CliError> {
    #[derive(Serialize)]
    struct Status<'a> {
        #[serde(flatten)]
        cluster: &'a Cluster,
        violations: u64,
        lost: Vec<&'a str>,
        ready: bool,
        not_ready_because: Option<&'a str>,
        #[serde(skip_serializing_if = "Option::is_none")]
        two_clusters: Option<&'a str>,
        #[serde(skip_serializing_if = "Option::is_none")]
        restore: Option<&'a tumen::http::shapes::UnfinishedRestore>,
        #[serde(skip_serializing_if = "Option::is_none")]
        backup_age_ms: Option<u64>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        catching_up: Vec<tumen::http::shapes::NodeCatchUp>,
        #[serde(skip_serializing_if = "Option::is_none")]
        data_format: Option<&'a tumen::http::shapes::ClusterFormat>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        failback_paused: Vec<tumen::http::shapes::HealthReason>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        arbiter: Vec<tumen::http::shapes::HealthReason>,
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        storage: BTreeMap<String, tumen::http::shapes::NodeStorage>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        set_aside: Vec<tumen::http::shapes::SetAside>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        indexes: Vec<tumen::index::IndexStatus>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        projections: Vec<tumen::node::ProjectionStatus>,
        #[serde(skip_serializing_if = "Option::is_none")]
        lease: Option<tumen::http::shapes::ClusterLease>,
        #[serde(skip_serializing_if = "Option::is_none")]
        margin: Option<Margin>,
        #[serde(skip_serializing_if = "Option::is_none")]
        shedding: Option<String>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        resized_limits: Vec<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        held: Option<String>,
    }

    let response = client.get::<Cluster>("/cluster")?;
    let nodes = all_nodes(&response);
    let cluster = response.value;
    let unready = not_ready_reason(client)?;
    let violations = violations(client)?.violations;
    let lost = lost_partitions(client)?;
    let two_clusters = bootstrap::two_clusters(client)?;
    let restore = restore::unfinished(client)?;
    let backup_age_ms = create::age_ms(client);
    let catching_up = transfers::catching_up(client)?;
    let format = data_format(client)?;
    let lease = settings::lease(client)?;
    let margin = margin::of_cluster(client)?;
    let shedding = limits::shedding_off(client)?;
    let resized_limits = limits::resized(client)?;
    let held = effects::held(client).ok().flatten();
    let arbiter = doctor::arbiter::reasons(client)?;
    let failback_paused = cluster_health::reasons(client, "failback_paused")?;
    let storage = storage::of_cluster(client)?;
    let indexes = indexes::of_cluster(client)?;
    let projections = projections::of_cluster(client)?;
    let set_aside = set_aside::of_cluster(client)?.entries;

    if json {
        let because = unready.as_deref();
        let lost = lost.iter().map(|partition| &*partition.id).collect();
        let cluster = &cluster;
        let ready = because.is_none();
        let status = Status {
            cluster,
            violations,
            ready,
            not_ready_because: because,
            two_clusters: two_clusters.as_deref(),
            restore: restore.as_ref(),
            backup_age_ms,
            catching_up,
            data_format: format.as_ref(),
            failback_paused,
            arbiter,
            storage: storage.nodes,
            indexes,
            projections,
            set_aside,
            lease,
            margin,
            shedding,
            resized_limits,
            held,
            lost,
        };
        return Ok(print_line(serde_json::to_string(&status).map_err(io::Error::from)?)?);
    }

    let stats = client.get::<PartitionStats>("/partitions/stats")?.value;
    let Cluster { name, id, version, term, leader, mode, .. } = &cluster;
    // Nodes of older versions count lost partitions as served.
    let not_lost = stats.total_partitions.saturating_sub(count(&lost));
    let served = stats.partitions_per_node.values().sum::<u32>().min(not_lost);
    let lines = [
        // The cluster has no id before its first snapshot.
        ["cluster", &id.as_ref().map_or_else(|| name.clone(), |id| format!("{name} ({id}), mode {mode}"))],
        ["snapshot", &format!("version {version}, term {term}")],
        ["leader", leader.as_deref().unwrap_or("none")],
        ["nodes", &state_counts(&nodes)],
        ["voters", &voter_list(&nodes, margin.as_ref())],
        ["partitions", &served_text(served, stats.total_partitions, &lost)],
        ["this node", &unready.map_or_else(|| "ready".to_owned(), |why| format!("not ready: {why}"))],
    ];
    // An outage of the arbiter is the cause of what the other lines show.
    for reason in arbiter {
        print_line(format_args!("{:<12}{}", "arbiter", reason.message))?;
    }
    for [label, value] in lines {
        print_line(format_args!("{label:<12}{value}"))?;
    }
    if let Some(held) = held {
        print_line(format_args!("{:<12}{held}", "held"))?;
    }

    if let Some(margin) = &margin {
        let text = margin.shortfall.as_ref().map_or(&margin.message, |shortfall| &shortfall.message);
        print_line(format_args!("{:<12}{text}", "margin"))?;
    }
    if let Some(format) = format.as_ref().and_then(format_text) {
        print_line(format_args!("{:<12}{format}", "format"))?;
    }
    if let Some(lease) = lease {
        print_line(format_args!("{:<12}{}", "lease", lease.message))?;
    }
    if let Some(state) = shedding {
        print_line(format_args!("{:<12}{state}", "shedding"))?;
    }
    for text in resized_limits {
        print_line(format_args!("{:<12}{text}", "limit"))?;
    }
    for (label, text) in storage::lines(&storage).into_iter().chain(set_aside::status_line(&set_aside)) {
        print_line(format_args!("{label:<12}{text}"))?;
    }
    for text in indexes.iter().flat_map(indexes::status_lines) {
        print_line(format_args!("{:<12}{text}", "index"))?;
    }
    for projection in &projections {
        print_line(format_args!("{:<12}{}", "projection", projections::status_line(projection)))?;
    }
    for catch_up in &catching_up {
        print_line(format_args!("{:<12}{}", "copying", transfers::catch_up_text(catch_up)))?;
    }
    for difference in settings::differences(client)? {
        print_line(format_args!("{:<12}{difference}", "settings"))?;
    }
    for reason in failback_paused {
        print_line(format_args!("{:<12}{}", "failback", reason.message))?;
    }

    if let Some(two_clusters) = two_clusters {
        print_line(format_args!("{:<12}{two_clusters}", "CONFLICT"))?;
    }
    if let Some(age_ms) = backup_age_ms {
        let age = indicatif::HumanDuration(std::time::Duration::from_millis(age_ms));
        print_line(format_args!("{:<12}the last complete one is {age} old", "BACKUP"))?;
    }
    if let Some(restore) = restore {
        print_line(format_args!("{:<12}{}", "RESTORE", restore.message))?;
    }
    if violations > 0 {
        print_line(format_args!(
            "{:<12}{violations} detected by this node, see `tumen doctor`",
            "violations"
        ))?;
    }
    Ok(())
}

fn served_text(served: u32, all: u32, lost: &[Partition]) -> String {
    match lost.len() {
        0 => format!("{served} of {all} served"),
        count => format!("{served} of {all} served, {count} LOST: {}", name_list(lost)),
    }
}

/// The nodes for people, with drained nodes marked, and including nodes that have left the cluster and still run.
fn all_nodes(cluster: &ParsedResponse<Cluster>) -> Vec<Node> {
    // Nodes of older versions do not report these.
    let Departed { drains, left, .. } = serde_json::from_str(&cluster.raw).unwrap_or_default();
    let mut nodes = cluster.value.nodes.clone();
    for node in &mut nodes {
        if let Some(state) = drains.get(&node.name) {
            node.state.clone_from(state);
        }
    }
    nodes.extend(left);
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    nodes
}

/// Number of nodes per state: `3 up, 1 away`.
fn state_counts(nodes: &[Node]) -> String {
    let mut states: Vec<(&str, u32)> = Vec::new();
    for node in nodes {
        match states.iter_mut().find(|(state, _)| *state == node.state) {
            Some((_, count)) => *count += 1,
            None => states.push((&node.state, 1)),
        }
    }
    if states.is_empty() {
        return "none".into();
    }
    states.iter().map(|(state, count)| format!("{count} {state}")).collect::<Vec<_>>().join(", ")
}

/// The voters: `3 (node-1, node-2, node-3 MISSING)`.
fn voter_list(nodes: &[Node], margin: Option<&Margin>) -> String {
    let mut names: Vec<String> =
        nodes.iter().filter(|node| node.votes).map(|node| node.name.clone()).collect();
    for voter in margin.iter().flat_map(|margin| &margin.missing_voters) {
        // A voter that has returned is listed before it is a member again.
        if !names.iter().any(|name| name == voter.as_str()) {
            names.push(format!("{voter} MISSING"));
        }
    }
    if names.is_empty() { "unknown".into() } else { format!("{} ({})", names.len(), names.join(", ")) }
}

fn nodes(client: &Client, json: bool) -> Result<(), CliError> {
    let response = client.get::<Cluster>("/cluster")?;
    let nodes = all_nodes(&response);
    let NodeLabels { labels, .. } = serde_json::from_str(&response.raw).unwrap_or_default();
    let cluster = response.value;
    if json {
        let mut all = serde_json::json!({ "nodes": cluster.nodes, "count": cluster.nodes.len() });
        if !labels.is_empty() {
            all["labels"] = serde_json::json!(labels);
        }
        return Ok(print_line(all)?);
    }

    let stats = client.get::<PartitionStats>("/partitions/stats")?.value;
    let of = |counts: &BTreeMap<String, u32>, node: &Node| {
        counts.get(&node.name).map_or_else(String::new, u32::to_string)
    };
    let rows = nodes.iter().map(|node| {
        let is_leader = cluster.leader.as_ref() == Some(&node.name);
        [
            node.name.clone(),
            if is_leader { format!("{}, leader", node.state) } else { node.state.clone() },
            if node.votes { "yes".into() } else { "no".into() },
            of(&stats.partitions_per_node, node),
            of(&stats.replicas_per_node, node),
            node.address.clone(),
            node.http.clone().unwrap_or_else(|| "-".into()),
            node.zone.clone().unwrap_or_else(|| "-".into()),
            node.weight.to_string(),
            node.services.join(","),
            node.boot.clone(),
        ]
    });

    let headings = [
        "NODE",
        "STATE",
        "VOTES",
        "PRIMARIES",
        "REPLICAS",
        "ADDRESS",
        "HTTP",
        "ZONE",
        "WEIGHT",
        "SERVICES",
        "BOOT",
    ];
    print_line(table(headings, rows))?;

    for (node, labels) in &labels {
        print_line(format_args!("labels of {node}: {}", labels.join(", ")))?;
    }
    Ok(())
}

fn partitions(client: &Client, json: bool, node: Option<&str>, lost: bool) -> Result<(), CliError> {
    let path = match node {
        Some(node) => format!("/nodes/{}/partitions", encoded(node)),
        None if lost => return lost_of_all_groups(client, json),
        None => "/partitions".into(),
    };
    show(&client.get::<Partitions>(&path)?, json, |all| partition_table(&all.partitions))
}

/// Prints the lost partitions, and then the lost name directories.
fn lost_of_all_groups(client: &Client, json: bool) -> Result<(), CliError> {
    let mut lost = client.get::<Partitions>("/partitions?lost=true")?;
    let directories = client.get::<Partitions>("/partitions?lost=true&group=names")?.value;
    if !directories.partitions.is_empty() {
        lost.value.count += directories.count;
        lost.value.partitions.extend(directories.partitions);
        lost.raw = serde_json::json!(lost.value).to_string();
    }
    show(&lost, json, |all| partition_table(&all.partitions))
}

fn partition_table(partitions: &[Partition]) -> String {
    if partitions.iter().any(|partition| partition.lost) {
        let rows = partitions.iter().map(|partition| {
            [
                partition.id.clone(),
                partition.primary_node.clone().unwrap_or_else(|| "-".into()),
                partition.replica_nodes.join(", "),
                partition.epoch.to_string(),
                if partition.lost { "LOST".into() } else { "-".into() },
            ]
        });
        return table(["PARTITION", "PRIMARY", "REPLICAS", "EPOCH", "STATE"], rows);
    }
    let rows = partitions.iter().map(|partition| {
        [
            partition.id.clone(),
            partition.primary_node.clone().unwrap_or_else(|| "-".into()),
            partition.replica_nodes.join(", "),
            partition.epoch.to_string(),
        ]
    });
    table(["PARTITION", "PRIMARY", "REPLICAS", "EPOCH"], rows)
}

fn one_partition(partition: &Partition) -> String {
    partition_table(std::slice::from_ref(partition))
}

fn stats_table(stats: &PartitionStats) -> String {
    let PartitionStats { total_partitions, partitions_per_node: primaries, replicas_per_node: replicas } =
        stats;
    let mut names: Vec<&String> = primaries.keys().chain(replicas.keys()).collect();
    names.sort_unstable();
    names.dedup();
    let count = |counts: &BTreeMap<_, u32>, name| counts.get(name).copied().unwrap_or(0);
    let rows = names.into_iter().map(|name| {
        let primary = count(primaries, name);
        let replica = count(replicas, name);
        [name.clone(), primary.to_string(), replica.to_string(), (primary + replica).to_string()]
    });
    format!("{}\n{total_partitions} partitions", table(["NODE", "PRIMARIES", "REPLICAS", "TOTAL"], rows))
}

fn rebalance(client: &Client, json: bool) -> Result<(), CliError> {
    #[derive(Serialize)]
    struct Outcome {
        #[serde(flatten)]
        partitions: Rebalanced,
        #[serde(skip_serializing_if = "Option::is_none")]
        children: Option<tumen::names::ChildBalance>,
    }

    let partitions: Rebalanced = client.post("/partitions/rebalance", &serde_json::json!({}))?.value;
    let children = child_balance::rebalance(client)?;
    if json {
        // A node of an older version doesn't count children.
        let children = (!children.nodes.is_empty()).then_some(children);
        return Ok(print_line(
            serde_json::to_string(&Outcome { partitions, children }).map_err(io::Error::from)?,
        )?);
    }

    let staying = staying_primaries(client, &partitions);
    if partitions.changed || (children.moved == 0 && staying.is_none()) {
        print_line(rebalance_text(&partitions))?;
    }
    if let Some(count) = staying {
        print_line(format!(
            "not balanced yet: {count} primaries have to move. Partitions stay while they are busy or a worker fails to start; \
             see `tumen actors`"
        ))?;
    }
    if children.moved > 0 {
        print_line(child_balance::moved_text(&children))?;
    }
    Ok(())
}

/// Returns the number of primaries that a rebalance has left in place, if there are any.
fn staying_primaries(client: &Client, done: &Rebalanced) -> Option<u64> {
    let ClusterHealth { version, balance, .. } = client.get("/health/cluster").ok()?.value;
    let is_outdated = done.changed && version < done.version;
    (!is_outdated && balance.judged && balance.primary_moves > 0).then_some(balance.primary_moves)
}

fn rebalance_text(done: &Rebalanced) -> String {
    let Rebalanced { version, moved, lower_bound, changed } = done;
    if *changed {
        format!(
            "version {version}: {moved} replicas move; an equally balanced distribution needs at least {lower_bound} moves"
        )
    } else {
        format!("nothing was changed: version {version} is balanced")
    }
}

fn plan_path(add: Option<u32>, remove: Option<&str>) -> String {
    let add = add.map(|add| format!("add={add}"));
    let remove = remove.map(|node| format!("remove={}", encoded(node)));
    let query: Vec<_> = add.into_iter().chain(remove).collect();
    if query.is_empty() { "/plan".into() } else { format!("/plan?{}", query.join("&")) }
}

fn plan_text(plan: &Plan) -> String {
    let Plan { moves, moved, lower_bound } = plan;
    if moves.is_empty() {
        return "no replicas would move".into();
    }
    let rows = moves.iter().map(|one| [one.partition.clone(), one.from.join(", "), one.to.join(", ")]);
    let table = table(["PARTITION", "FROM", "TO"], rows);
    format!(
        "{table}\n{moved} replicas would move; an equally balanced distribution needs at least {lower_bound} moves"
    )
}
