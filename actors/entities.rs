//! Entities: one actor for each key, whose state and reminders are replicated with its partition.
//!
//! ```text
//!  primary   EntityWorker ─▶ EntityHost ─▶ Activation ─▶ handler ─▶ new record + reply ─▶ log ─▶ table
//!  replicas  log ─▶ table ─▶ EntityStore
//! ```
//!
//! | File | Job |
//! |---|---|
//! | `kind` | what the application's types must provide, without their types |
//! | `effect_kind` | the same for their effects |
//! | `in_place` | the node's attempts of effects that outlive a move |
//! | `worker` | the actor of one partition |
//! | `host` | which handler of which entity runs next |
//! | `handler` | one run of a handler, from the stored record to the next |
//! | `oversight` | its time limits, and its refusal if it ends the process |
//! | `object` | the application's object, whose destructor may panic |
//! | `post` | the messages and events that a running handler has produced |
//! | `backlogs` | figures about the letters of all partitions that a node leads |
//! | `letter_budget` | the memory of those letters, by sender and name |
//! | `events` | an entity's stored events |
//! | `unread` | those that a projection has yet to read |
//! | `quorum` | what waits until a write quorum has the log |
//! | `timers` | the timers that a failed handler leaves behind |
//! | `records` | the primary's records at the end of the log |
//! | `exports` | entities with their collections, page by page |
//! | `store` | the committed records on every replica, and reads |
//! | `index` | the rows by which entities are found |
//! | `unreadable` | which stored entities this program can't read |
//! | `deadlock` | cycles between handlers that different callers started |

mod backlogs;
mod deadlock;
mod effect_kind;
mod events;
mod exports;
mod handler;
mod host;
mod in_place;
pub(crate) mod index;
mod kind;
mod letter_budget;
mod object;
mod oversight;
mod post;
mod quorum;
mod records;
mod state_errors;
mod store;
mod timers;
mod unread;
mod unreadable;
mod worker;

pub use backlogs::Backlogs;
pub use effect_kind::{AttemptInfo, EffectError, EffectKind, EffectType};
pub use in_place::InPlace;
pub use index::changes::{IndexError, IndexValues};
pub use index::comparison::{Compared, IndexRow, IndexSource, RoundError};
pub use index::{Index, SharedIndexes};
pub use kind::{
    EncodedState, EntityCounters, EntityKind, EntityKinds, EntityScope, EntityType, Hosting, LiveEntity,
    Trigger,
};
pub use letter_budget::LetterBudget;
pub use post::{CancelledEffect, Post};
pub(crate) use records::PARTITION_LEN_MAX;
pub use state_errors::{ReadStateError, WriteStateError};
pub(crate) use store::kinds_in;
pub use store::worker_kind;
pub use timers::EntityTimers;
pub use tumen_core::entities::index::IndexInfo;
pub use unread::Batch;
pub(crate) use worker::EntityWorker;
