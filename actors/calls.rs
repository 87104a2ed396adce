//! Calls, and the kinds of workers that handle them. Replication, partitions, entities and names share these types.
//!
//! # Local messages
//!
//! A message to an actor on the same node would spend most of its time in lookups, encoding and channels. Four
//! mechanisms avoid that work. Each one declines as soon as anything is unusual, and the message then goes through the
//! router.
//!
//! | Mechanism | Why it is safe | File |
//! |---|---|---|
//! | **One inbox** holds an actor's queue and the replies to its local callers, under one lock. A child reads its inbox in a plain task, and a worker within one long ractor message. Callers share a timer, and set their own only after 0.1 s | A reply slot is removed by the side that finishes last. Dropping the inbox returns its messages in order | `actors/calls/inbox.rs`, `local_reply.rs` |
//! | **A reference keeps its route.** For a child, the reference keeps the name's queue, and the queue keeps the inbox. For a worker, the reference keeps the key's partition | A change of the name's entry, the members or the routing table invalidates the route. A call to a child still takes its permit from the name's queue, so the order is the same | `actors/names/delivery/messenger/local_child.rs`, `actors/partitions/router/local_worker.rs` |
//! | **Plain values pass in a box**, which also returns the reply. A message that the actor returns is encoded for its retry | A plain message counts by its exact encoded length. If a retry may follow the handler, the handler receives a copy. That is so for an idempotent message, and for a method that can reject | `core/encoding/plain.rs`, `src/message/plain.rs`, `macros/block/plain.rs` |
//! | **A method that isn't `async` runs as a function**, also for a remote caller. Up to eight quick casts of one function share a reading of the precise clock | A handler that needs a permit, a trace, a crash fingerprint or an injected fault runs as a future. Shared casts stop when the kernel's coarse clock ticks, or 20 ms before the lease expires. A reply always follows a precise check of the lease (L10) | `actors/supervision/run/function.rs`, `base/clock.rs` |
//!
//! A short burst of casts doesn't wake an idle thread (`actors/calls/cast_bursts.rs`).

pub mod body;
pub mod built_in;
pub mod call_durations;
pub(crate) mod call_ids;
pub(crate) mod cast_bursts;
pub(crate) mod cast_order;
pub(crate) mod cast_run;
pub mod cluster_kinds;
pub mod delivery;
pub(crate) mod drop_reason;
mod errors;
pub mod export_parts;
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
