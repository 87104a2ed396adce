//! The table at the end of a primary's log, and the idempotency keys in it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;
use tumen_core::entities::EntityRecord;
use tumen_core::partitions::entry::{Changes, LogEntry};
use tumen_core::partitions::identity::KeyDigest;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::reject_reason::runtime_rejection;
use tumen_core::partitions::request::CallError;
use tumen_core::partitions::session::erasure::Erase;
use tumen_core::partitions::session::key_rows;
use tumen_core::partitions::session::key_rows::{CopiedKey, ErasableReply, KeyClock, KeyRows, owner_of_row};
use tumen_core::partitions::session::keys::owner_of;
use tumen_core::table::{Part, Payload, Row};

use crate::replication::leadership::state::{ReplicatedState, TableKinds};
use crate::table::{OverlayWriter, Reader, Table};

/// Maximum length of a partition's idempotency keys with their replies, in bytes.
pub(crate) const KEYS_LEN_MAX: usize = 256 << 20;
/// Number of keys that expire in one entry.
const EXPIRED_IN_ENTRY: usize = 4096;
/// Number of keys that expire in one round. A partition records fewer in that time.
const EXPIRED_AT_ONCE: usize = 32 * EXPIRED_IN_ENTRY;

pub(super) struct LoggedRows {
    overlay: OverlayWriter,
    kinds: TableKinds,
    pub(super) clock: KeyClock,
    /// The keys by their owners, while a restore deletes some. It would otherwise search all for each of its requests.
    pub(super) by_owner: Option<BTreeMap<u64, Vec<Row>>>,
}

/// The keys of a primary, for one decision.
pub(super) struct Keys<'a> {
    reader: Reader<'a>,
}

impl LoggedRows {
    /// Begins the overlay of an epoch with the entries that the state has not applied yet.
    pub(super) fn begin(
        state: &ReplicatedState,
        entries: &[(LogPosition, LogEntry)],
        retention: Duration,
    ) -> Self {
        let overlay = state.table().begin_overlay();
        let kinds = state.table_kinds().clone();
        entries.iter().for_each(|(position, entry)| overlay.log(*position, kinds.changes_in(entry)));
        let reader = overlay.table().read();
        let mut clock = KeyClock::after(reader.key_time());
        // Keys with a short life are dated back.
        if reader.keys_at_end().next().is_none() {
            clock.make_room_for(retention);
        }
        drop(reader);
        Self { overlay, kinds, clock, by_owner: None }
    }

    pub(super) const fn table(&self) -> &Table {
        self.overlay.table()
    }

    /// See [`OverlayWriter::log`].
    #[inline]
    pub(super) fn handle_logged(&self, position: LogPosition, entry: &LogEntry) {
        self.overlay.log(position, self.kinds.changes_in(entry));
    }

    pub(super) fn keys(&self) -> Keys<'_> {
        Keys { reader: self.table().read() }
    }

    /// Returns the entries that delete expired keys, and that tell the next primary the age of the others.
    pub(super) fn take_expiry(&mut self, retention: Duration) -> Vec<LogEntry> {
        self.by_owner = None;
        let reader = self.overlay.table().read();
        let mut keys = reader.keys_by_time().peekable();
        let before = self.clock.expired_before(retention);
        let clock = keys.peek().and_then(|_| self.clock.take_due_row(retention));
        let expired = keys.take_while(|(time, _)| *time < before).take(EXPIRED_AT_ONCE);
        let rows: Vec<_> =
            expired.map(|(_, row)| Row::deletion(row.key())).chain(clock).map(Payload::Runtime).collect();
        entries_with(&rows)
    }

    /// Returns the entries that delete the next keys.
    pub(super) fn clearing_keys(&self) -> Vec<LogEntry> {
        let reader = self.table().read();
        let rows: Vec<_> = reader.keys_at_end().take(EXPIRED_AT_ONCE).map(deletion_of).collect();
        entries_with(&rows)
    }

    /// Returns the entries that [roll back](key_rows::roll_back) the keys of these owners.
    pub(super) fn forgetting(&mut self, owners: &[u64]) -> Vec<LogEntry> {
        let table = self.overlay.table();
        let by_owner = self.by_owner.get_or_insert_with(|| {
            let mut by_owner = BTreeMap::<u64, Vec<Row>>::new();
            for row in table.read().keys_at_end() {
                if let Some(owner) = owner_of_row(row) {
                    by_owner.entry(owner).or_default().push(row.clone());
                }
            }
            by_owner
        });
        let rows = owners.iter().filter_map(|owner| by_owner.get(owner)).flatten();
        entries_with(&rows.map(key_rows::roll_back).map(Payload::Runtime).collect::<Vec<_>>())
    }

    /// Returns the entries that delete these keys.
    pub(super) fn releasing(&self, digests: &[u128], only_unchanged: bool) -> Vec<LogEntry> {
        let reader = self.table().read();
        let rows =
            digests.iter().filter_map(|digest| reader.runtime_row(&key_rows::row_key(KeyDigest(*digest))));
        let released = rows.filter(|row| !only_unchanged || key_rows::is_unchanged(row));
        entries_with(&released.map(deletion_of).collect::<Vec<_>>())
    }

    /// Returns those of these keys whose calls have had an effect, each with its encoded failed attempts.
    pub(super) fn effective(&self, digests: &[u128]) -> Vec<(u128, Bytes)> {
        let reader = self.table().read();
        let find = |digest: &u128| {
            let row = reader.runtime_row(&key_rows::row_key(KeyDigest(*digest)))?;
            Some((*digest, key_rows::attempts_if_effective(row)?.encode()))
        };
        digests.iter().filter_map(find).collect()
    }

    /// Returns the entries with which these keys stay until they are released.
    pub(super) fn keeping(&self, keys: &[(u128, Bytes)]) -> Vec<LogEntry> {
        let reader = self.table().read();
        let rows =
            keys.iter().filter_map(|(digest, _)| reader.runtime_row(&key_rows::row_key(KeyDigest(*digest))));
        entries_with(
            &rows.filter_map(key_rows::keep_until_released).map(Payload::Runtime).collect::<Vec<_>>(),
        )
    }

    /// Returns the entries that store a backup's keys with their remaining lifetimes. The first entry has the position
    /// `at`.
    pub(super) fn restoring(
        &mut self,
        keys: &[CopiedKey],
        at: LogPosition,
        retention: Duration,
    ) -> Result<Vec<LogEntry>, CallError> {
        self.by_owner = None;
        let reader = self.overlay.table().read();
        if reader.free_capacity(Part::Runtime, KEYS_LEN_MAX) == 0 {
            return Err(runtime_rejection(
                "a partition has no room for further idempotency keys; restore --without keys",
            ));
        }
        if reader.keys_at_end().next().is_none() {
            self.clock.make_room_for(retention);
        }

        let mut rows = BTreeMap::<Vec<u8>, Row>::new();
        for key in keys.iter().filter(|key| Duration::from_millis(key.age_ms) < retention) {
            let owner_of = |key: &[u8]| owner_of_row(rows.get(key).or(reader.runtime_row(key))?);
            let row = key.to_row(self.clock.time(), at, owner_of);
            let row = row.ok_or_else(|| runtime_rejection("the record of an idempotency key is damaged"))?;
            rows.insert(row.key().to_vec(), row);
        }
        // The next primary would otherwise count from the youngest key, and so prolong the life of all.
        let rows = [self.clock.take_row()].into_iter().chain(rows.into_values());
        Ok(entries_with(&rows.map(Payload::Runtime).collect::<Vec<_>>()))
    }

    /// Returns the entries that erase the replies of these rows, unless their keys have expired or changed since.
    pub(super) fn erasing(&self, planned: &[Row]) -> Vec<LogEntry> {
        let reader = self.table().read();
        let is_present =
            |row: &&Row| reader.runtime_row(row.key()).is_some_and(|present| present.value() == row.value());
        let replies = planned.iter().filter(is_present).filter_map(ErasableReply::of);
        entries_with(&replies.map(|reply| Payload::Runtime(reply.erase())).collect::<Vec<_>>())
    }

    /// Returns the entries that erase the stored replies of the entities that an entry deletes.
    pub(super) fn erasing_deleted(&self, entry: &LogEntry) -> Vec<LogEntry> {
        let reader = self.table().read();
        let mut rows = Vec::new();
        for (kind, key) in deletions_in(entry).map(EntityRecord::kind_and_key) {
            let replies =
                reader.replies_of(owner_of(kind, key.as_bytes())).into_iter().filter_map(ErasableReply::of);
            rows.extend(replies.map(|reply| Payload::Runtime(reply.erase())));
        }
        entries_with(&rows)
    }
}

/// Returns the rows whose replies a request erases, and the number of replies that stay. This decodes all keys, but
/// holds no lock while it does.
pub(crate) fn plan_erasure(table: &Table, request: Erase) -> (Vec<Row>, u64) {
    if request.through == LogPosition::ZERO {
        return (Vec::new(), 0);
    }

    let mut rows: Vec<Row> = table.read().keys_by_time().map(|(_, row)| row.clone()).collect();
    let mut kept = 0;
    rows.retain(|row| {
        let Some(reply) = ErasableReply::of(row).filter(|reply| reply.at <= request.through) else {
            return false;
        };
        let is_erased = request.has_all_keys || reply.is_of_deletion;
        kept += u64::from(!is_erased);
        is_erased
    });
    (rows, kept)
}

/// The entities that an entry of this primary deletes.
#[inline]
pub(super) fn deletions_in(entry: &LogEntry) -> impl Iterator<Item = &EntityRecord> {
    entry.changes().iter().filter_map(|change| match &change.payload {
        Payload::Entity(record) if record.is_deletion() => Some(record),
        _ => None,
    })
}

fn deletion_of(row: &Row) -> Payload {
    Payload::Runtime(Row::deletion(row.key()))
}

fn entries_with(rows: &[Payload]) -> Vec<LogEntry> {
    let entry = |rows: &[Payload]| LogEntry::Rows { changes: Changes::default(), rows: SmallVec::from(rows) };
    rows.chunks(EXPIRED_IN_ENTRY).map(entry).collect()
}

impl KeyRows for Keys<'_> {
    fn get(&self, key: &[u8]) -> Option<Row> {
        self.reader.runtime_row(key).cloned()
    }

    fn has_capacity(&self) -> bool {
        self.reader.free_capacity(Part::Runtime, KEYS_LEN_MAX) > 0
    }
}
