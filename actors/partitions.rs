//! The partitions that run on this node, and the routes to all partitions.
//!
//! ```text
//!  snapshot ─▶ PartitionManager ─ start, stop ─▶ PartitionWorker ◀─ mailbox ─┐
//!     │                └─ opens and closes ─▶ WorkerTable ◀─ lookup ───────────┤
//!     └──────▶ Router ─ replaces ─▶ RoutingTable ◀─ lookup ─ call(key) ──────┘
//! ```
//!
//! The tables belong to the node, not to the actors that write them, so they survive the restart of an actor.

mod backup;
mod held_worker;
pub mod manager_messages;
pub mod partition_manager;
pub mod partition_worker;
pub mod promotions;
pub mod replica_reads;
pub mod router;
pub(crate) mod stop_hooks;
pub mod worker_table;

pub use partition_manager::PartitionManager;
pub use promotions::Promotions;
pub use replica_reads::{ReplicaReads, ReplicaReply};
pub use router::Router;
pub use worker_table::WorkerTable;
