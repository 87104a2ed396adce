//! Parses the commands that contact a running cluster, and passes each one to the folder of its feature.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use tumen::__cli::shapes::Partitions;

use super::backup::{create, restore, state};
use super::children::{actors, jobs, names, shards, tree};
use super::client::{CliError, Client, CommonArgs, encoded};
use super::configuration::{check, cluster_config, limits, process};
use super::deploys::kinds;
use super::entities::{effects, entity, purge};
use super::health::status::status;
use super::health::{cluster_health, doctor, margin, top, watch};
use super::membership::cluster;
use super::membership::nodes::nodes;
use super::messages::backlog;
use super::output::{ignore_broken_pipe, print_error, show};
use super::placement::partitions::{one_partition, partition_table, partitions, stats_table};
use super::placement::rebalance::{plan_path, plan_text, rebalance};
use super::placement::{draining, load_balance, partition};
use super::recovery::set_aside;
use super::replication::transfers;
use super::topics::publishing;

/// The operator commands.
#[derive(Debug, Subcommand)]
pub(super) enum OperatorCommand {
    /// Show a summary of the cluster and whether the contacted node is ready.
    Status(PlainArgs),
    /// Show the health of the cluster as seen by the contacted node, with reasons.
    ///
    /// The exit code is 0 if the cluster is healthy, 1 if it is degraded (everything is available, but something is
    /// missing), 2 if it is critical (something is unavailable), and 3 if the request failed.
    Health(cluster_health::HealthArgs),
    /// List the nodes with their numbers of primaries and replicas.
    Nodes(PlainArgs),
    /// List the partitions with their replicas.
    Partitions {
        /// Only partitions with a replica on this node.
        #[arg(long, value_name = "NAME")]
        node: Option<String>,
        /// Show the running and queued transfers instead, with the remaining time for each receiving node.
        #[arg(long, conflicts_with = "node")]
        moves: bool,
        /// Instead of listing partitions, bring all replicas up to date and compare them, and compare the indexes of
        /// entities with their states. The exit code is 1 if anything differs or could not be compared. Increase
        /// --timeout for large amounts of data.
        #[arg(long, conflicts_with_all = ["node", "moves"])]
        verify: bool,
        /// Only lost partitions and name directories (shards of the registry), which have too few replicas left to
        /// determine what was written.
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
    /// Show the partition of a key and the nodes that store it.
    Route {
        /// Key to look up.
        key: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Rebalance the partitions across all nodes with as few moves as possible. Then rebalance the children, as fast as
    /// they can start.
    Rebalance {
        /// Don't change anything. Show each node's load, and the moves that would balance the load and the counts, with
        /// their reasons.
        #[arg(long, visible_alias = "dry-run")]
        preview: bool,
        /// First remove all pins, so that anything that an operator or load-based rebalancing has placed may move too.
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
    /// Show what would become unavailable or be lost if these nodes, or all nodes in a zone, stopped now. Changes
    /// nothing.
    ///
    /// The check covers the voters, the in-sync replicas, the name directories (shards of the registry), and the kinds
    /// of actor and labels that nodes provide. It assumes that the nodes stop at the same time, without a handover. The
    /// exit code is 0 if the cluster would continue to serve everything, 1 if it would not, and 3 if the request
    /// failed.
    OkToStop(margin::OkToStopArgs),
    /// Move all primaries and replicas off a node, or off all nodes in a zone, and show the progress until the drain
    /// completes.
    ///
    /// The node stays a member and keeps its vote, but receives no new replicas. If no other node can take a replica,
    /// that replica stays on the node. The drain survives leader changes. It lasts until you run `tumen undrain` or
    /// restart the node's process.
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
    /// The new weight applies until you change it again, or restart the node with a different --weight than before.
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
        /// Include events about names and children: registrations, starts, moves and exits.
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
    /// List, start, stop, move or call children: named, supervised actors that the cluster keeps running.
    Children(names::ChildrenArgs),
    /// List, start, stop, move or call singletons, which are children that are always restarted.
    Singletons(names::ChildrenArgs),
    /// List, run, pause, resume or remove jobs: functions that run once in the cluster.
    Jobs(jobs::JobsArgs),
    /// List the shard sets with their nodes, resize or delete a set, or delete the saved state of its removed shards.
    Shards(shards::ShardsArgs),
    /// Read, change or watch the cluster-wide configuration (key-value pairs that all nodes share), or check a node's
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
    /// List the unfinished effects (side effects) of entities, or pause and resume all effects.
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
    /// A backup contains the state of all workers, the configuration, metadata, children and singletons. It also lists
    /// the names of other actors, but a restore ignores them. The backup is a consistent snapshot of all data and
    /// idempotency keys. Writes pause while the cluster establishes that snapshot, and then continue.
    ///
    /// If rows or partitions cannot be read, the command saves the rest, lists what is missing, and exits with code 1.
    Backup(create::BackupArgs),
    /// Restore a backup into this cluster, which may have a different number of partitions.
    ///
    /// The command first verifies all checksums. It writes nothing if workers of a restored kind already have data, or
    /// if a name from the backup already has a different value or child. See --overwrite and --replace.
    ///
    /// Before it replaces data, the command asks for confirmation and backs up the cluster. A cluster with data rejects
    /// the backup of another cluster, unless you pass --from-cluster. After the restore of a whole backup into another
    /// cluster, effects and other background work are paused until you run `tumen effects release`.
    ///
    /// The application pauses until the restore is complete: calls are rejected, and no reminder, timer or hook runs.
    /// The pause survives failovers and restarts. To resume an interrupted restore, run the same command again. To
    /// cancel it, use --abandon.
    Restore(restore::RestoreArgs),
    /// Export the cluster's nodes, partitions and kv data to a file, or import the kv data of such a file. `tumen backup`
    /// covers all other data.
    #[command(subcommand)]
    State(state::StateCommand),
    /// List the actors that are stuck, overloaded, failing repeatedly or permanently failed, or restart an actor.
    Actors(actors::ActorsArgs),
    /// Show each node's supervision tree: actors and tasks with their mailboxes, messages, restarts and last errors.
    ///
    /// Actors are grouped by kind, and those with problems come first. The trees `Owners` and `Shards` span all nodes,
    /// and show children below their parents, and shards below their sets. An entity appears only while it is hanging
    /// or failing.
    ///
    /// Restarts are counted since the node started, for a child on all nodes, and don't include moves and failed
    /// starts. A node remembers the errors of the last 2,048 actors that failed. A task's error appears in the row of
    /// the actor that spawned the task. tumen can't read the mailboxes of linked ractor actors.
    Tree(tree::TreeArgs),
    /// Show each node's utilisation, and the busiest actors, keys, methods and limits of the last 5 to 10 s.
    ///
    /// BUSY is the share of time spent in handlers, including the time that they await. WAIT is the mean time that a
    /// call is queued before its handler starts. At high throughput, the figures are estimated from samples. Run
    /// `watch tumen top` to refresh them continuously.
    ///
    /// FULL is the utilisation of the node's threads, of its CPUs or of its busiest concurrency limit, whichever is
    /// highest. It rises up to 200 % while the node sheds calls: a node that receives 1,500 calls and admits 1,000
    /// shows 150 %. RATE counts calls, queries, casts, sent messages and timers, but no hooks, tasks or effects. REFUSED
    /// counts the calls and casts that were shed or expired in a queue. A method's BUSY is summed over all its actors,
    /// so it can exceed 100 %.
    ///
    /// The output contains keys and the names of tenants, which can identify your users. Long names are shortened,
    /// except with --json.
    Top(top::TopArgs),
    /// List or resize the concurrency limits that the application declares, or turn load shedding on or off.
    ///
    /// `tumen top` shows their load.
    Limits(limits::LimitsArgs),
    /// List or remove the data that nodes have quarantined (set aside), such as damaged files and discarded replicas.
    #[command(subcommand)]
    SetAside(set_aside::SetAsideCommand),
    /// Remove deleted and replaced data from the files of all nodes, while the cluster keeps serving.
    ///
    /// Each node rewrites all its data. If any deleted data remains, the output lists it and the exit code is 1. That
    /// includes the waiting messages, effects and dead letters of deleted entities.
    ///
    /// The purge first waits for one call_deadline, and then erases the replies that are kept for retries. A call with
    /// a longer deadline that is still waiting can then time out. A replica that is offline during the purge receives
    /// its whole partition again when it returns.
    Purge(purge::PurgeArgs),
    /// Delete the stored data of an entity or a replicated worker that a deploy has removed.
    #[command(subcommand)]
    Kinds(kinds::KindsCommand),
    /// Run a command that affects the cluster as a whole.
    Cluster {
        #[command(subcommand)]
        command: cluster::ClusterCommand,
    },
    /// Show the log levels of the contacted node, or change them until it is restarted.
    LogLevel(process::LogLevelArgs),
    /// Make the contacted node reload the files with its cookie, HTTP tokens and certificates, as SIGHUP does.
    Reload(PlainArgs),
    /// Query all nodes, compare their views of the cluster, and suggest remedies. The exit code is 1 if a problem was
    /// found.
    ///
    /// The contacted node collects the views of the nodes that it can reach. The command queries the remaining members
    /// directly at their HTTP addresses. It sends them the token only over HTTPS, or if they are on the same host as
    /// --http.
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
            Err(err) if matches!(self, Self::Health(_) | Self::OkToStop(_)) => {
                print_error(&err);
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
            Self::Jobs(args) => args.run(&client),
            Self::Shards(args) => args.run(&client),
            Self::SetAside(command) => command.run(&client),
            Self::Kinds(command) => command.run(&client),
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
            Self::Jobs(args) => args.common(),
            Self::Shards(args) => args.common(),
            Self::SetAside(command) => command.common(),
            Self::Kinds(command) => command.common(),
            Self::Purge(args) => &args.common,
            Self::State(command) => command.common(),
            Self::Backup(args) => &args.common,
            Self::Restore(args) => &args.common,
            Self::Cluster { command } => command.common(),
        })
    }
}
