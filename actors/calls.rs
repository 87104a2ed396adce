//! Calls, and the kinds of workers that handle them. Replication, partitions, entities and names share these types.

pub mod body;
pub mod call_durations;
pub(crate) mod call_ids;
pub(crate) mod cast_bursts;
pub(crate) mod cast_order;
pub(crate) mod cast_run;
pub mod cluster_kinds;
pub mod delivery;
pub(crate) mod drop_reason;
mod errors;
pub(crate) mod export_parts;
pub(crate) mod inbox;
pub mod invariant_monitor;
pub mod kept_reply;
pub(crate) mod local_reply;
pub(crate) mod mailbox;
pub mod merging;
pub mod outcomes;
pub mod request_counters;
pub mod state_machine;
pub mod worker;

pub use cluster_kinds::ClusterKinds;
pub use errors::{MachineError, MergeError};
pub use invariant_monitor::InvariantMonitor;
pub use merging::MergeCounters;
pub use request_counters::RequestCounters;
pub use state_machine::{ChangeBuffer, StateMachine};
pub use worker::{Kinds, KindsByGroup, RunningWorker, WorkerFactory, WorkerInfo, WorkerKind};
