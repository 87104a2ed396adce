//! The table at the end of a primary's log, and the idempotency keys in it.

use std::time::Duration;

use smallvec::SmallVec;
use tumen_core::partitions::entry::{Changes, Entry};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::session::key_rows::{KeyClock, KeyRows};
use tumen_core::table::{Part, Payload, Row};

use crate::replication::leadership::state::{State, TableKinds};
use crate::table::{OverlayWriter, Reader, Table};

/// Maximum length of a partition's idempotency keys with their replies, in bytes.
const KEYS_LEN_MAX: usize = 256 << 20;
/// Number of keys that expire in one entry.
const EXPIRED_IN_ENTRY: usize = 4096;
/// Number of keys that expire in one round. A partition records fewer in that time.
const EXPIRED_AT_ONCE: usize = 32 * EXPIRED_IN_ENTRY;

pub(super) struct LoggedRows {
    overlay: OverlayWriter,
    kinds: TableKinds,
    pub(super) clock: KeyClock,
}

/// The keys of a primary, for one decision.
pub(super) struct Keys<'a> {
    reader: Reader<'a>,
    /// Before the switch of formats: whether the sessions have room for a key.
    room_in_sessions: Option<bool>,
}

impl LoggedRows {
    /// Begins the overlay of an epoch with the entries that the state has not applied yet.
    pub(super) fn begin(state: &State, entries: &[(LogPosition, Entry)]) -> Self {
        let overlay = state.table().begin_overlay();
        let kinds = state.table_kinds().clone();
        entries.iter().for_each(|(position, entry)| overlay.log(*position, kinds.changes_in(entry)));
        let clock = KeyClock::after(overlay.table().read().key_time());
        Self { overlay, kinds, clock }
    }

    pub(super) const fn table(&self) -> &Table {
        self.overlay.table()
    }

    /// See [`OverlayWriter::log`].
    #[inline]
    pub(super) fn handle_logged(&self, position: LogPosition, entry: &Entry) {
        self.overlay.log(position, self.kinds.changes_in(entry));
    }

    pub(super) fn keys(&self, room_in_sessions: Option<bool>) -> Keys<'_> {
        Keys { reader: self.table().read(), room_in_sessions }
    }

    /// Returns the entries that delete expired keys, and that tell the next primary the age of the others.
    pub(super) fn take_expiry(&mut self, retention: Duration) -> Vec<Entry> {
        let reader = self.overlay.table().read();
        let mut keys = reader.keys_by_time().peekable();
        let before = self.clock.expired_before(retention);
        let clock = keys.peek().and_then(|_| self.clock.take_due_row(retention));
        let expired = keys.take_while(|(time, _)| *time < before).take(EXPIRED_AT_ONCE);
        let rows: Vec<_> =
            expired.map(|(_, row)| Row::deletion(row.key())).chain(clock).map(Payload::Runtime).collect();
        let entry =
            |rows: &[Payload]| Entry::Rows { changes: Changes::default(), rows: SmallVec::from(rows) };
        rows.chunks(EXPIRED_IN_ENTRY).map(entry).collect()
    }
}

impl KeyRows for Keys<'_> {
    fn get(&self, key: &[u8]) -> Option<Row> {
        self.reader.runtime_row(key).cloned()
    }

    fn has_room(&self) -> bool {
        self.room_in_sessions.unwrap_or_else(|| self.reader.room(Part::Runtime, KEYS_LEN_MAX) > 0)
    }
}
