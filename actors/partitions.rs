//! The partitions that run on this node, and the routes to all partitions.
//!
//! ```text
//!  snapshot ─▶ PartitionManager ─ start, stop ─▶ PartitionWorker ◀─ mailbox ─┐
//!     │                └─ opens and closes ─▶ WorkerTable ◀─ lookup ───────────┤
//!     └──────▶ Router ─ replaces ─▶ RoutingTable ◀─ lookup ─ call(key) ──────┘
//! ```
//!
//! The tables belong to the node, not to the actors that write them, so they survive the restart of an actor.

pub mod call_durations;
pub mod cluster_kinds;
pub mod delivery;
mod held_worker;
pub mod invariant_monitor;
pub mod lease_guard;
pub mod merging;
pub mod partition_manager;
pub mod partition_worker;
pub mod promotions;
pub mod replica_reads;
pub mod replication;
pub mod request_counters;
pub mod router;
pub mod serving_log;
pub mod state_machine;
pub(crate) mod stop_hooks;
pub mod worker;
pub mod worker_table;

pub use cluster_kinds::ClusterKinds;
pub use invariant_monitor::InvariantMonitor;
pub use lease_guard::LeaseGuard;
pub use merging::MergeCounters;
pub use partition_manager::PartitionManager;
pub use promotions::Promotions;
pub use replica_reads::{ReplicaReads, ReplicaReply};
pub use replication::Replication;
pub use request_counters::RequestCounters;
pub use router::Router;
pub use serving_log::ServingLog;
pub use state_machine::{ChangeBuffer, StateMachine};
pub use tumen_base::histogram;
pub use worker::{Kinds, KindsByGroup, RunningWorker, WorkerFactory, WorkerInfo, WorkerKind};
pub use worker_table::WorkerTable;
