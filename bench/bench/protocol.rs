//! The orders that a benchmark sends to its child processes, and their results. Each is one line.

use std::fmt;
use std::io::{self, Write};

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::order_error::OrderError;

/// The system to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Contestant {
    /// tumen with two nodes: key, route, fence, worker, reply.
    Tumen,
    /// A bare RPC over one connection.
    Raw,
    /// One remote actor of `ractor_cluster`.
    RactorCluster,
    /// The built-in key-value worker on three nodes.
    Kv,
    /// The name registry of three nodes.
    Names,
    /// The cluster-wide configuration of three nodes with disks.
    Config,
    /// The topics and groups of three nodes.
    Topics,
    /// The presence rooms of three nodes.
    Presence,
    /// The projections of three nodes.
    Projections,
    /// The process groups of `ractor_cluster`.
    Pg,
    /// The topic `control` between two nodes while one hands over partitions to the other.
    Handover,
    /// Children on three nodes, while a deploy replaces those nodes.
    Deploy,
    /// Actors under a skewed load, on nodes that each have a connection pool.
    Skew,
    /// Entities on one of two nodes.
    Entities,
    /// Entities with collections on three nodes with disks.
    Tables,
    /// Workers and children with methods on one of two nodes.
    Methods,
    /// Streamed replies and casts between two nodes.
    Streams,
    /// Queries that wait on one node for the entities of two others.
    Waits,
}

/// The receivers of calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Actor {
    Worker,
    Child,
}

/// Effect of a message on an entity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Operation {
    Query,
    /// Changes an entity that stays active.
    Write,
    /// Changes an entity that is deactivated after each message.
    Wake,
    /// As `Query`, through `#[tumen::entity]`.
    MethodQuery,
    /// As `Write`, through `#[tumen::entity]`.
    MethodWrite,
}

/// Role of a child process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Role {
    /// Sends calls.
    Caller,
    /// Receives calls and replies.
    Echo,
    /// Forwards calls to other processes and replies after the first of them has replied.
    Relay,
}

impl fmt::Display for Contestant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tumen => "tumen",
            Self::Raw => "raw",
            Self::RactorCluster => "ractor-cluster",
            Self::Kv => "kv",
            Self::Names => "names",
            Self::Config => "config",
            Self::Topics => "topics",
            Self::Presence => "presence",
            Self::Projections => "projections",
            Self::Pg => "pg",
            Self::Handover => "handover",
            Self::Deploy => "deploy",
            Self::Skew => "skew",
            Self::Entities => "entities",
            Self::Tables => "tables",
            Self::Methods => "methods",
            Self::Streams => "streams",
            Self::Waits => "waits",
        })
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Caller => "caller",
            Self::Echo => "echo",
            Self::Relay => "relay",
        })
    }
}

/// An order to a child process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum BenchCommand {
    /// Wait until calls succeed.
    Connect,
    /// Keep `outstanding` calls in flight for `millis`. Measure each call's duration if `timed`.
    Load { outstanding: usize, millis: u64, timed: bool },
    /// Keep `outstanding` calls in flight until `count` were answered. For kv only.
    Many { outstanding: usize, count: u64 },
    /// Keep 1,024 messages to entities in flight for `millis`.
    LoadEntities { operation: Operation, millis: u64 },
    /// Keep 1,024 calls of a method, or of a hand-written message, in flight for one turn.
    LoadActors { actor: Actor, is_method: bool },
    /// Send one message to each of `count` entities. Return the duration in seconds.
    EachEntity { operation: Operation, count: u64 },
    /// Measure the control lane, idle and while `copied` bytes are sent. For tumen only.
    Control { copied: u64 },
    /// Call a frozen node for `millis`. For tumen only.
    Flood { millis: u64 },
    /// Register `count` names with numbers from `from`, `outstanding` of them concurrently. This order and those below up to
    /// `KillShards` are for names only.
    Register { from: u64, count: u64, outstanding: usize },
    /// Wait until this node knows `names` names.
    Await { names: usize },
    /// Wait until `nodes` nodes serve and vote, and every partition has all its replicas.
    Whole { nodes: usize },
    /// Look up `times` names out of `names`.
    LookUp { names: u64, times: u64 },
    /// Start `count` children with numbers from `from`, `outstanding` of them concurrently.
    Start { from: u64, count: u64, outstanding: usize },
    /// Return the node on which the child runs, and the node with the primary of its directory.
    Where { child: u64 },
    /// Kill the process, and wait until those of the given children that ran on its node reply from another one.
    Kill { process: u32, from: u64, count: u64 },
    /// Move one child while calling it continuously. Return the longest wait for a reply.
    Move { child: u64 },
    /// Resize the set of shards. Return the milliseconds until each shard has replied.
    Resize { count: u32 },
    /// Kill the process. Return the milliseconds until each of its shards has replied from another node.
    KillShards { process: u32 },
    /// Set a cluster-wide configuration value `count` times, sequentially. This order and the next two are for config only.
    Set { count: u64 },
    /// Set a value `count` times, `outstanding` of them concurrently.
    SetMany { count: u64, outstanding: usize },
    /// Read `times` values out of `keys` keys, as typed values if `parsed`, otherwise as stored.
    ReadConfig { keys: u64, times: u64, parsed: bool },
    /// Publish `count` messages. This order and the next two are for topics and pg only.
    Publish { count: u64 },
    /// Wait until each subscriber in this process has received or lost `count` messages since the start. Return the number
    /// of lost ones.
    AwaitHeard { count: u64 },
    /// Call all members `count` times, sequentially.
    AskAll { count: u64 },
    /// Publish `count` messages sequentially, and wait each time until all nodes have confirmed the delivery. For topics
    /// only.
    Confirm { count: u64 },
    /// Fill rooms, and return the times of joins. For presence only.
    JoinRooms { entries: usize, rooms: usize },
    /// Begin to wait for `count` entities. This order and the next two are for waits only.
    BeginWaits { count: u64 },
    /// Return the number of waits that this node has parked.
    CountWaits,
    /// End some of the waits, and return their delays.
    EndWaits,
    /// Found a cluster with `partitions` partitions and fill each with `partition_bytes`. This order and those below are for
    /// handover only.
    Fill { partitions: u32, partition_bytes: u64 },
    /// Join a cluster with `partitions` partitions.
    Join { partitions: u32 },
    /// Measure the topic `control` from the time another node joins until that node has all replicas and half of the
    /// primaries.
    WatchHandover,
    /// Measure the topic `control` on an idle cluster.
    WatchAlone,
    /// Let entities send `count` messages: each call begins a chain of `hops`. Return the seconds until all are handled.
    Send { count: u64, hops: u64 },
    /// Cast the items of one turn. Return their rate. This order and the next are for streams only.
    CastItems,
    /// Read the items of one turn from `count` streams. Return their rate.
    ReadStreams { count: u64 },
    /// An order for deploy only.
    Deploy(super::deploy::nodes::Order),
    /// An order for skew only.
    Skew(super::skew::nodes::Order),
    /// An order for tables only.
    Tables(super::tables::nodes::Order),
    /// An order of `bench indexes`, for tables only.
    Indexes(super::indexes::nodes::Order),
    /// An order of `bench projections`.
    Projections(super::projections::Order),
}

/// Writes the result of an order as one line, and an error as its text.
pub(super) fn write_result<T: Serialize>(outcome: &Result<T, OrderError>) -> Result<(), OrderError> {
    let outcome = outcome.as_ref().map_err(ToString::to_string);
    let line = serde_json::to_string(&outcome).map_err(io::Error::from)?;
    let mut out = io::stdout().lock();
    writeln!(out, "{line}")?;
    Ok(out.flush()?)
}

/// Responds to an order that this process does not support.
pub(super) fn reject(command: BenchCommand) -> Result<(), OrderError> {
    write_result::<()>(&Err(OrderError::Failed(format!("this process does not support {command:?}"))))
}

/// Reports this process's address and then rejects all orders until its input is closed.
pub(super) async fn reject_commands(
    address: &str,
    mut commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    write_result(&Ok(address))?;
    while let Some(command) = commands.recv().await {
        reject(command)?;
    }
    Ok(())
}
