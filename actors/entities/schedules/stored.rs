//! The next reminders of the entities that are only in files. A reader thread fetches a few at a time.

use std::collections::VecDeque;

use tumen_core::UnixMillis;
use tumen_core::entities::EntityRecord;

use crate::entities::handlers::activations::Activations;
use crate::entities::partition::Partition;
use crate::table::{Reader, ReminderOrder, Table, TableError};

/// Number of entities that are fetched at a time, and their length without the last one in bytes.
const FETCHED_MAX: usize = 256;
const FETCHED_LEN_MAX: usize = 512 << 10;
/// A fetch ends with the first reminder that is due later than this, in milliseconds.
const AHEAD_MS: u64 = 1000;
/// Number of entities that one fetch passes, so that other jobs get the reader thread.
const PASSED_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct StoredReminders {
    /// By the time of their first reminder.
    due: Window,
    /// Those that a clock scheduled that was ahead of this one.
    late: Window,
    /// Replaces `due` while the lanes of some kinds are full. It passes their entities, which would otherwise fill the memory.
    behind_crowded: Window,
    /// These kinds.
    crowded: Vec<&'static str>,
}

#[derive(Default)]
struct Window {
    /// Its entities count while the table has this many checkpoints, and no newer record of them.
    checkpoints: u64,
    records: VecDeque<(UnixMillis, EntityRecord)>,
    /// The last one that was fetched.
    last: Option<Position>,
    is_complete: bool,
    is_fetching: bool,
}

#[derive(Clone)]
struct Position {
    time: UnixMillis,
    id: String,
}

/// A job for a reader thread.
pub(super) struct Fetch {
    order: ReminderOrder,
    crowded: Vec<&'static str>,
    checkpoints: u64,
    after: Position,
    until: UnixMillis,
}

/// Its result.
pub(crate) struct Fetched {
    order: ReminderOrder,
    crowded: Vec<&'static str>,
    checkpoints: u64,
    window: Result<Window, TableError>,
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

    /// The time of the first reminder in files, if a checkpoint has come since the last look and no fetch is under way.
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
            // `is_fetching` stays, because a second fetch beside the running one could add the same records again.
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
            // The last fetch ended at a passed reminder that is not due yet. The next search comes here again.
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

impl Window {
    fn valid<'a>(&'a self, reader: &'a Reader<'_>) -> impl Iterator<Item = &'a (UnixMillis, EntityRecord)> {
        let valid_len = if self.checkpoints == reader.checkpoints() { self.records.len() } else { 0 };
        self.records.iter().take(valid_len).filter(|(_, record)| !reader.is_unsaved(record.id()))
    }

    /// Drops what no longer counts.
    fn refresh(&mut self, reader: &Reader<'_>) {
        if self.checkpoints != reader.checkpoints() {
            *self =
                Self { checkpoints: reader.checkpoints(), is_fetching: self.is_fetching, ..Self::default() };
        }
        while self.records.pop_front_if(|(_, record)| reader.is_unsaved(record.id())).is_some() {}
    }
}

impl Fetch {
    pub(crate) fn run(self, table: &Table) -> Fetched {
        Fetched {
            order: self.order,
            checkpoints: self.checkpoints,
            window: self.read(table),
            crowded: self.crowded,
        }
    }

    fn read(&self, table: &Table) -> Result<Window, TableError> {
        let (checkpoints, records) = table.stored_reminders(self.order, self.after.time, &self.after.id);
        let mut window = Window { checkpoints, is_complete: true, ..Window::default() };
        let mut len = 0;
        for (nth, found) in records.enumerate() {
            let (time, record) = found?;
            window.last = Some(Position { time, id: record.id().to_owned() });
            let (kind, _) = record.kind_and_key();
            if !self.crowded.contains(&kind) {
                len += record.as_bytes().len();
                window.records.push_back((time, record));
            }
            if time > self.until
                || nth >= PASSED_MAX
                || len >= FETCHED_LEN_MAX
                || window.records.len() >= FETCHED_MAX
            {
                window.is_complete = false;
                break;
            }
        }
        Ok(window)
    }
}
