//! Entities as the replicas store them: one record of bytes for each entity, with its state and its reminders. This module
//! has the formats and message ids that every node needs. The crate `tumen-entities` runs the entities.
//!
//! ```text
//!  handler returns ─▶ EntityRecord ─▶ the partition's log ─▶ the table of every replica
//! ```
//!
//! Replicas never decode a state. So they need no code of the application, and they keep entities of any kind and version.

pub mod backup;
pub mod effects;
pub mod handlers;
pub mod indexes;
pub mod messages;
pub mod projections;
pub mod requests;
#[cfg(test)]
mod tests;
pub mod watches;

pub use crate::table::entities::{
    COLLECTIONS_MAX, Calendar, Cron, EntityRecord, KEY_LEN_MAX, REMINDERS_MAX, Reminder, ReminderError,
    ReminderRule, ReminderTurn, Reminders, STATE_LEN_MAX, WORKER_KIND, split_id,
};
