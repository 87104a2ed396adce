//! Accounts for a half-done run whose reminder another handler has removed. No retry will finish that run, so a dead letter
//! lists its calls.

use tumen_actors::partitions::router::DerivedKeys;
use tumen_core::entities::messages::requests::RESUME_SCHEDULE;
use tumen_core::entities::messages::{DurableMessage, MessageLocation, Moves};
use tumen_core::entities::{EntityRecord, Reminder};
use tumen_core::partitions::session::attempts;

use super::EntityHost;
use crate::handlers::activations::{Activation, Cause};
use crate::messages::retries;

impl EntityHost {
    /// Adds a dead letter for each run that `record` no longer has. Returns the keys of their calls, which nothing needs now.
    pub(super) fn plan_cancelled_runs(
        &self,
        activation: &Activation,
        record: &EntityRecord,
        moves: &mut Option<Box<Moves>>,
    ) -> Option<Box<DerivedKeys>> {
        let before = activation.stored.as_ref()?.reminders();
        // The reminder that is running has finished its own run.
        let finished = usize::from(matches!(activation.running, Some(Cause::Reminder)));
        let mut calls = Vec::new();

        for reminder in before.iter().skip(finished) {
            let Some(run) = reminder.attempts().filter(|run| !run.calls.is_empty()) else { continue };
            if record.reminders().iter().filter_map(Reminder::attempts).any(|kept| kept.id == run.id) {
                continue;
            }
            calls.extend_from_slice(&run.calls);
            // A paused reminder already has a dead letter.
            if run.has_diverged {
                continue;
            }

            // A retry of this letter resumes nothing, and so only removes it.
            let letter = DurableMessage {
                to: record.id(),
                from: "",
                message: RESUME_SCHEDULE,
                name: &format!(
                    "cancelled schedule {:?}",
                    activation.kind.code.name_of_reminder(&reminder.name)
                ),
                since: self.partition.unix(),
                trace: "",
                rejection: "",
                cause: "",
                body: &[],
                id: None,
                attempts: &[],
            };
            let tracker = self.partition.supervised.actor_tracker();
            let cause = attempts::describe_cancelled(run, &|method| tracker.message_name(method));
            if let Some(letter) = retries::dead_letter(&self.partition, &letter, &cause) {
                moves.get_or_insert_default().added.push((MessageLocation::Dead, letter));
            }
        }
        (!calls.is_empty()).then(|| Box::new(DerivedKeys::of(&calls, true)))
    }
}
