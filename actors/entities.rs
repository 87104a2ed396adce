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

mod backup;
mod effects;
mod handlers;
mod host;
mod hosting;
pub(crate) mod indexes;
mod kind;
mod messages;
mod partition;
mod projections;
mod schedules;
mod scope;
mod watches;
mod worker;

pub use self::handlers::timers::EntityTimers;
pub use self::hosting::backlogs::Backlogs;
pub use self::hosting::in_place::InPlace;
pub use self::hosting::message_budget::LetterBudget;
pub use self::indexes::changes::{IndexError, IndexValues};
pub use self::indexes::comparison::{Compared, IndexRow, IndexSource, RoundError};
pub use self::indexes::index::{Index, SharedIndexes};
pub use self::kind::effect::{AttemptInfo, EffectError, EffectKind, EffectType};
pub use self::kind::state_errors::{ReadStateError, WriteStateError};
pub(crate) use self::partition::records::PARTITION_LEN_MAX;
pub(crate) use self::partition::store::kinds_in;
pub use self::partition::store::worker_kind;
pub use self::projections::reader::Batch;
pub use self::scope::outgoing::{CancelledEffect, Post};
pub use kind::{
    EncodedState, EntityCounters, EntityKind, EntityKinds, EntityScope, EntityType, Hosting, LiveEntity,
    Trigger,
};
pub use tumen_core::entities::indexes::IndexInfo;
pub(crate) use worker::EntityWorker;
