//! The upcoming reminders of entities that are only on disk. A reader thread fetches a few at a time.

use tumen_actors::table::{Reader, ReminderOrder, TableError};
use tumen_core::UnixMillis;
use tumen_core::entities::EntityRecord;

use crate::handlers::activations::Activations;
use crate::partition::Partition;
use crate::partition::reminder_windows::{Fetch, Fetched, Position, Window};

/// A fetch stops at the first reminder that is due more than this many milliseconds from now.
const AHEAD_MS: u64 = 1000;
#[derive(Default)]
pub(super) struct StoredReminders {
    /// By the time of their first reminder.
    due: Window,
    /// Entities whose reminders were set by a clock that was ahead of this node's clock.
    late: Window,
    /// Used instead of `due` while the lanes of some kinds are full. It skips the entities of those kinds, which would
    /// otherwise fill the memory.
    behind_crowded: Window,
    /// The kinds whose lanes are full.
    crowded: Vec<&'static str>,
}

impl StoredReminders {
    pub(crate) fn due<'a>(
        &'a self,
        reader: &'a Reader<'_>,
        crowded: &[&'static str],
    ) -> impl Iterator<Item = &'a (UnixMillis, EntityRecord)> {
        let window = if crowded.is_empty() { &self.due } else { &self.behind_crowded };
        window.valid(reader)
    }

    pub(super) fn late<'a>(&'a self, reader: &'a Reader<'_>) -> impl Iterator<Item = &'a EntityRecord> {
        self.late.valid(reader).map(|(_, record)| record)
    }

    /// Returns the time of the first reminder on disk, if there was a checkpoint since the last fetch and no fetch is
    /// in progress.
    pub(super) fn unfetched(&self, reader: &Reader<'_>) -> Option<UnixMillis> {
        let (first, _) = reader.stored_reminder_times()?;
        let is_unknown = self.due.checkpoints != reader.checkpoints()
            || self.due.records.is_empty() && !self.due.is_complete;
        (is_unknown && !self.due.is_fetching).then_some(first)
    }

    /// Fetches further reminders if all that were fetched have fired, or belong to busy entities.
    pub(crate) fn fetch(
        &mut self,
        partition: &Partition,
        active: &Activations,
        crowded: &[&'static str],
        is_paused: bool,
        start: impl Fn(Fetch),
    ) {
        let reader = partition.records.read();
        let Some((first_due, scheduled_max)) = reader.stored_reminder_times() else { return };
        let now = partition.unix();

        if !crowded.is_empty() && self.crowded != crowded {
            self.crowded = crowded.to_vec();
            // Keep `is_fetching`, because a second, concurrent fetch could add the same records again.
            self.behind_crowded =
                Window { is_fetching: self.behind_crowded.is_fetching, ..Window::default() };
        }

        for (order, first) in
            [(ReminderOrder::Due, first_due), (ReminderOrder::Scheduled, UnixMillis(now.0 + 1))]
        {
            let crowded = if order == ReminderOrder::Due { crowded } else { &[] };
            let window = self.window(order, crowded);
            window.refresh(&reader);

            let is_wanted = order == ReminderOrder::Due || scheduled_max > now;
            if !is_wanted && window.last.is_some() | window.is_complete {
                // The clock may be set back again.
                *window = Window {
                    checkpoints: window.checkpoints,
                    is_fetching: window.is_fetching,
                    ..Window::default()
                };
            }
            if !is_wanted || window.is_complete || window.is_fetching || is_paused {
                continue;
            }

            if window.valid(&reader).any(|(_, record)| !active.is_busy(record.id())) {
                continue;
            }

            let checkpoints = window.checkpoints;
            let after = window.last.clone().unwrap_or(Position { time: first, id: String::new() });
            let until = UnixMillis(if order == ReminderOrder::Due { now.0 + AHEAD_MS } else { u64::MAX });
            // The last fetch stopped at a skipped reminder that is not due yet. The next search gets here again.
            if !crowded.is_empty() && after.time > until {
                continue;
            }

            window.is_fetching = true;
            start(Fetch { order, crowded: crowded.to_vec(), checkpoints, after, until });
        }
    }

    pub(crate) fn handle_fetched(&mut self, fetched: Fetched) -> Result<(), TableError> {
        let Fetched { order, crowded, checkpoints, window: fetched } = fetched;
        let is_wanted = crowded.is_empty() || crowded == self.crowded;
        let window = self.window(order, &crowded);
        window.is_fetching = false;
        let fetched = fetched?;
        // A checkpoint in between may have replaced these records.
        if is_wanted && fetched.checkpoints == checkpoints && window.checkpoints == checkpoints {
            window.records.extend(fetched.records);
            window.last = fetched.last;
            window.is_complete = fetched.is_complete;
        }
        Ok(())
    }

    fn window(&mut self, order: ReminderOrder, crowded: &[&str]) -> &mut Window {
        match order {
            ReminderOrder::Due if crowded.is_empty() => &mut self.due,
            ReminderOrder::Due => &mut self.behind_crowded,
            ReminderOrder::Scheduled => &mut self.late,
        }
    }
}
