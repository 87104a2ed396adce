//! The messages, workers and handlers that your application defines.
//!
//! ```text
//!  node.call(key, Add { .. }) ─▶ bytes ─▶ the partition's primary ─▶ WorkerHandlers<Carts> ─▶ Handle<Add>::handle
//!        Result<u32>          ◀─ bytes ◀────────────────────────────────────────┘ one message at a time
//! ```
//!
//! [`#[tumen::worker]`](macro@crate::worker) generates them from methods. If you write them by hand, they are plain
//! serde types and `async fn`s.

mod all_partitions;
mod any_state;
pub(crate) mod backup;
pub(crate) mod context;
pub(crate) mod handle;
mod handlers;
pub(crate) mod kv;
mod merge;
mod outside_changes;
mod replicated;
mod replies;
mod state_machine;
mod unknown;
pub(crate) mod whole_state;
pub(crate) mod worker_ref;

pub use crate::stored_state::StoredState;
pub use all_partitions::CallOfAll;
pub use backup::Backup;
pub(crate) use context::Context;
pub use handle::Handle;
pub(crate) use handle::Worker;
pub use handlers::WorkerHandlers;
pub(crate) use handlers::{WorkerKindResult, worker_kind};
pub use merge::Merge;
pub use replicated::{Query, Replicated};
pub(crate) use state_machine::replicated_kind;
pub use tumen_actors::calls::WorkerInfo;

#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
