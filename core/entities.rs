//! Entities as the replicas store them: one record of bytes for each entity, with its state and its reminders.
//!
//! ```text
//!  handler returns ─▶ EntityRecord ─▶ the partition's log ─▶ the table of every replica
//! ```
//!
//! Replicas never decode a state. So they need no code of the application, and they keep entities of any kind and version.

pub mod condition;
pub mod events;
pub mod export;
pub mod index;
pub mod mail;
mod record;
mod reminders;
pub mod requests;
#[cfg(test)]
mod tests;

pub use record::{COLLECTIONS_MAX, EntityRecord, KEY_LEN_MAX, STATE_LEN_MAX, split_id};
pub use reminders::{REMINDERS_MAX, Reminder, ReminderError, Reminders};

use crate::cluster::snapshot::Snapshot;
use crate::ids::GroupId;

/// Kind of the one worker of each partition that runs the entities of all kinds.
pub const WORKER_KIND: &str = "tumen.entities";

/// Returns the reason why a partition must not store its first entity under this snapshot, with the way out.
pub fn obstacle(snapshot: &Snapshot) -> Option<String> {
    if !snapshot.group(GroupId::Users)?.spec.replicated {
        // Its leader moves partitions without waiting for their state.
        return Some("this cluster was founded without replicated state, so entities need tumen 0.1.2 or later on all nodes; nothing changed; retry after the deploy".into());
    }
    // It could not take the partition over, and without `Feature::KindNames` its replica would become unreadable.
    let node = snapshot
        .members
        .iter()
        .find(|member| member.status.may_serve() && member.info.blocks_entities())?
        .name();
    Some(format!(
        "{node} runs a program without entities; nothing changed; retry when all nodes register them"
    ))
}
