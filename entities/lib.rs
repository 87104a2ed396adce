//! The runtime of tumen's entities: one actor for each key, whose state and reminders are replicated with its partition.
//! The kernel knows this crate only as an [`Extension`](tumen_actors::extension::Extension).
//!
//! ```text
//!  primary   EntityWorker ─▶ EntityHost ─▶ Activation ─▶ handler ─▶ new record + reply ─▶ log ─▶ table
//!  replicas  log ─▶ table ─▶ EntityStore
//! ```
//!
//! Each module uses only those above it in this table. The header of each feature follows one message through its files.
//!
//! | Module | Job |
//! |---|---|
//! | `decisions` | the logic of sent messages and effects, without I/O, clock or randomness |
//! | `replies` | the replies that all requests share |
//! | `per_node` | what all entities of a node share |
//! | `scope` | what a running handler can read and change besides its state |
//! | `kind` | the application's types, as the runtime sees them |
//! | `partition` | the log, the records and the reader threads of one partition |
//! | `indexes`, `messages`, `watches`, `projections`, `effects`, `handlers`, `schedules`, `backup` | one feature each |
//! | `host` | owns the features of one partition, and decides the order of their steps |
//! | `worker` | the actor that runs a host |
//! | `health` | the reports about entities, sent messages and projections |
//! | `extension` | connects all of this to the kernel |

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "`clippy.toml` lists them for `decisions` only"
)]

mod backup;
pub mod decisions;
mod effects;
mod extension;
mod handlers;
mod health;
mod host;
mod indexes;
mod kind;
mod messages;
mod partition;
mod per_node;
#[path = "../actors/tests/runtime/pinned/samples.rs"]
#[cfg(test)]
mod pinned;
mod projections;
mod replies;
mod schedules;
mod scope;
mod watches;
mod worker;

pub use self::indexes::comparison::{Compared, IndexRow, IndexSource};
pub use self::indexes::index::Index;
pub use self::kind::effect::Batch;
pub use self::kind::effect::{AttemptInfo, EffectError, EffectKind, EffectType};
pub use self::kind::index_functions::RoundError;
pub use self::kind::state_errors::{ReadStateError, WriteStateError};
pub use self::per_node::PerNode;
pub use self::per_node::backlogs::Backlogs;
pub use self::per_node::decoded_states::DecodedStates;
pub use self::per_node::indexes::SharedIndexes;
pub use self::per_node::message_budget::MessageBudget;
pub use self::scope::EntityScope;
pub use self::scope::index_values::{IndexError, IndexValues};
pub use self::scope::outgoing::{CancelledEffect, Outgoing};
pub use self::scope::timers::EntityTimers;
pub use kind::{EncodedState, EntityCounters, EntityKind, EntityKinds, EntityType, LiveEntity, Trigger};
pub use tumen_core::entities::indexes::IndexInfo;
