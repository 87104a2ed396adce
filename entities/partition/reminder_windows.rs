//! Reads ahead the next few reminders of entities that are only on disk.

use std::collections::VecDeque;

use tumen_actors::table::{Reader, ReminderOrder, Table, TableError};
use tumen_core::UnixMillis;
use tumen_core::entities::EntityRecord;

/// Number of entities that are fetched at a time, and their length without the last one in bytes.
const FETCHED_MAX: usize = 256;

const FETCHED_LEN_MAX: usize = 512 << 10;

/// Maximum number of entities that one fetch scans, so that other jobs get the reader thread too.
const PASSED_MAX: usize = 4096;

#[derive(Default)]
pub(crate) struct Window {
    /// The window's entities are valid while the table has this number of checkpoints, and no newer record for them.
    pub(crate) checkpoints: u64,
    pub(crate) records: VecDeque<(UnixMillis, EntityRecord)>,
    /// The last one that was fetched.
    pub(crate) last: Option<Position>,
    pub(crate) is_complete: bool,
    pub(crate) is_fetching: bool,
}

#[derive(Clone)]
pub(crate) struct Position {
    pub(crate) time: UnixMillis,
    pub(crate) id: String,
}

/// A job for a reader thread.
pub(crate) struct Fetch {
    pub(crate) order: ReminderOrder,
    pub(crate) crowded: Vec<&'static str>,
    pub(crate) checkpoints: u64,
    pub(crate) after: Position,
    pub(crate) until: UnixMillis,
}

/// Its result.
pub(crate) struct Fetched {
    pub(crate) order: ReminderOrder,
    pub(crate) crowded: Vec<&'static str>,
    pub(crate) checkpoints: u64,
    pub(crate) window: Result<Window, TableError>,
}

impl Window {
    pub(crate) fn valid<'a>(
        &'a self,
        reader: &'a Reader<'_>,
    ) -> impl Iterator<Item = &'a (UnixMillis, EntityRecord)> {
        let valid_len = if self.checkpoints == reader.checkpoints() { self.records.len() } else { 0 };
        self.records.iter().take(valid_len).filter(|(_, record)| !reader.is_unsaved(record.id()))
    }

    /// Drops the entries that are no longer valid.
    pub(crate) fn refresh(&mut self, reader: &Reader<'_>) {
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
