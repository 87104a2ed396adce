//! The runtime of tumen: its actors, its transport and replication.
//!
//! ```text
//! NodeSupervisor  rest_for_one, in start order
//! ├ LeaseKeeper              renews the node's lease
//! ├ Membership               gossip
//! ├ PubSub                   the cluster's own topics
//! ├ AssignmentCoordinator    creates snapshots, on the leader
//! ├ PartitionManager         ─ PartitionWorker × n, and the extension's worker × n
//! ├ Router
//! ├ Registry                 names that this node's actors hold
//! ├ DistributedSupervisor    ─ DirectoryAgent × n, ChildActor × n
//! └ HealthMonitor
//! ```
//!
//! These parts run outside the supervision tree, and outlive a restart of its actors: the store, the transport, consensus
//! (openraft, with an actor of its own), the exchange (the users' own topics and groups), and the HTTP server.
//!
//! This crate is the kernel. It knows the runtime of entities only as an [`Extension`](extension::Extension).
//!
//! An actor addresses only actors that start before it. Messages in the other direction go through an
//! [`ActorPort`](actor_port::ActorPort), which belongs to the node.
//!
//! The compiler compiles the body of an `async fn` in each crate that awaits it, with everything that the body awaits. The
//! public functions of [`node`] and [`names`] therefore return boxed futures: a program that uses tumen would otherwise
//! compile the whole runtime again.

pub mod actor_port;
pub mod alarm;
pub mod call_chain;
pub mod caller;
pub mod calls;
pub mod cluster;
pub mod crashes;
pub mod extension;
pub mod log_limit;
pub mod maintenance_timer;
pub mod migrations;
pub mod names;
pub mod node;
pub mod node_supervisor;
pub mod overload;
pub mod partitions;
#[path = "tests/runtime/pinned/samples.rs"]
#[cfg(test)]
mod pinned;
pub mod replication;
pub mod restore_pause;
pub mod streams;
mod striped;
pub mod subscription;
pub mod supervision;
#[cfg(feature = "testing")]
pub mod task;
pub mod tasks;
pub mod topics;
pub mod trace;
pub mod transport;
pub mod usage;

pub use tumen_base::opaque;
#[cfg(not(feature = "testing"))]
pub use tumen_base::task;
pub use tumen_base::{clock, codec, durable, histogram, platform, private_files, self_checks, watch};
pub use tumen_storage::{store, table};
