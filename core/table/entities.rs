//! The rows of entities: one record for each, with its state and its reminders.

mod record;
mod reminders;

pub use record::{COLLECTIONS_MAX, EntityRecord, KEY_LEN_MAX, STATE_LEN_MAX, split_id};
pub use reminders::{
    Calendar, Cron, REMINDERS_MAX, Reminder, ReminderError, ReminderRule, ReminderTurn, Reminders,
};

/// Kind of the one worker of each partition that runs the entities of all kinds.
pub const WORKER_KIND: &str = "tumen.entities";
