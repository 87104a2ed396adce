//! What a running handler can read and change besides its entity's state. The changes count only if the handler succeeds.
//!
//! | File | Job |
//! |---|---|
//! | `outgoing` | the messages and events that it produces, and their limits |
//! | `effects` | the effects that it starts and cancels |
//! | `origins` | the origins of the reminders that it sets |
//! | `timers` | its timers, without their types |
//! | `index_values` | the values of its state in each index |

pub(crate) mod effects;
pub(crate) mod index_values;
mod origins;
pub(crate) mod outgoing;
pub(crate) mod timers;

use std::sync::Arc;

use tumen_actors::calls::state_machine::DurableLog;
use tumen_actors::clock::Clock;
use tumen_actors::supervision::{LimitGauges, StopSignal};
use tumen_actors::table::Table;
use tumen_actors::tasks::Spawner;
use tumen_core::entities::Reminders;
use tumen_core::partitions::fence::Fence;

use self::index_values::IndexValues;
use self::timers::EntityTimers;
use crate::scope::outgoing::Outgoing;

/// The data that a handler can read and change besides its entity's state.
pub struct EntityScope {
    /// Id of the entity: `kind/key`.
    pub id: Arc<str>,
    /// Fencing token of its partition's primary.
    pub fence: Fence,
    /// The node's clock.
    pub clock: Clock,
    /// The partition's log.
    pub log: Arc<dyn DurableLog>,
    /// The partition's table at the end of that log.
    pub table: Table,
    /// The reminders that are stored if the handler succeeds.
    pub reminders: Reminders,
    /// True if the entity is deleted if the handler succeeds.
    pub is_deleted: bool,
    /// The timers of the previous object, which a rollback has dropped. After `on_activate`, they replace the timers
    /// with the same names.
    pub previous_timers: Option<Arc<dyn EntityTimers>>,
    /// True once the application's handler has received the present message.
    pub has_handler_begun: bool,
    /// True if the application's handler has rejected the current message, so that a retry would be useless.
    pub has_rejected: bool,
    /// The messages and events that are sent if the handler succeeds.
    pub outgoing: Outgoing,
    /// Raised when the partition is about to leave this node.
    pub stop_signal: StopSignal,
    /// Raised earlier than `stop_signal`, when the partition's tasks and streams have to stop.
    pub tasks_signal: StopSignal,
    /// The tasks that begin if the handler succeeds.
    pub spawner: Spawner,
    /// The values of the stored state in each index, once a handler has derived them.
    pub index_values: Option<Vec<IndexValues>>,
    /// Shows how near the stored entity is to its limits.
    pub gauges: LimitGauges,
}

impl EntityScope {
    /// The scope of another object for the same entity and handler.
    pub(super) fn for_copy(&self) -> Self {
        Self {
            id: Arc::clone(&self.id),
            log: Arc::clone(&self.log),
            table: self.table.clone(),
            reminders: self.reminders.clone(),
            previous_timers: None,
            outgoing: self.outgoing.empty_copy(),
            stop_signal: self.stop_signal.clone(),
            tasks_signal: self.tasks_signal.clone(),
            spawner: Spawner::default(),
            index_values: None,
            gauges: LimitGauges::new(),
            ..*self
        }
    }
}
