//! Finds and counts the stored entities of a partition that this program can't read.
//!
//! A new primary checks all its entities, a few at a time. Later it checks those that are restored, or whose calls fail.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tumen_actors::table::Table;
use tumen_core::entities::{EntityRecord, split_id};
use tumen_core::wire::stable_hash;

use crate::kind::EntityKinds;
use crate::kind::state_errors::ReadStateError;

/// Delay between two rounds of checks. The partition handles messages in between.
const CHECK_EVERY: Duration = Duration::from_millis(50);
/// Number of entities in one round.
const CHECKED_AT_ONCE: usize = 128;
/// A round stops once its states reach this total length, in bytes.
const CHECKED_LEN_MAX: usize = 128 << 10;
/// Number of unreadable entities in one partition that are logged. A bad deploy can make all of them unreadable.
const LOGGED_MAX: usize = 3;
/// Number of unreadable entities in one partition that are counted. Their ids stay in memory.
const FOUND_MAX: usize = 65_536;

pub(crate) struct UnreadableEntities {
    kinds: EntityKinds,
    /// Number of slots in the table that are still to be checked.
    unchecked: usize,
    /// If the table has files: the unchecked entities that were not in the files yet. They are checked before the
    /// files.
    unsaved: Vec<EntityRecord>,
    /// If the table has files: the id after which the check continues. `None` while a reader thread is reading the next
    /// round.
    after: Option<String>,
    next_round: Instant,
    /// The ids of the unreadable entities, each with a hash of its state.
    found: Mutex<foldhash::HashMap<Box<str>, u64>>,
}

impl UnreadableEntities {
    pub(crate) fn new(kinds: EntityKinds, table: &Table) -> Self {
        let reader = table.read();
        let next_round = Instant::now() + CHECK_EVERY;
        let unchecked = reader.entity_places().max(reader.has_files().into());
        Self { kinds, unchecked, unsaved: Vec::new(), after: None, next_round, found: Mutex::default() }
    }

    /// Returns the id after which the next entities have to be read from a table with files, if a round is due.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<String> {
        if self.unsaved.is_empty() && now >= self.next_round { self.after.take() } else { None }
    }

    /// Reads the entities of one round from the files.
    pub(crate) fn read_round(table: &Table, after: &str) -> Vec<EntityRecord> {
        one_round(table.stored_entities(after).map_while(Result::ok))
    }

    /// Checks the records of one round, and continues after the last of them.
    pub(crate) fn handle_round(&mut self, table: &Table, now: Instant, records: &[EntityRecord]) {
        self.check_present(table, records);
        self.after = records.last().map(|last| last.id().to_owned());
        self.next_round = now + CHECK_EVERY;
    }

    /// Checks the current version of each record that seems unreadable, because it may have been replaced since it was
    /// read.
    fn check_present(&self, table: &Table, records: &[EntityRecord]) {
        for record in records.iter().filter(|record| !record.is_deletion() && self.error_of(record).is_some())
        {
            table.entity(record.id()).into_iter().flatten().for_each(|present| self.check(&present));
        }
    }

    /// Runs a round of checks if one is due. Returns the time of the next one.
    pub(super) fn check_next(&mut self, table: &Table, now: Instant) -> Option<Instant> {
        if self.unchecked > 0 && now >= self.next_round && table.read().has_files() {
            self.unchecked = 0;
            self.unsaved = table.read().unsaved_entities();
            self.after = Some(String::new());
        }

        if !self.unsaved.is_empty() && now >= self.next_round {
            let records = one_round(self.unsaved.iter().rev().cloned());
            self.unsaved.truncate(self.unsaved.len() - records.len());
            if self.unsaved.is_empty() {
                self.unsaved = Vec::new();
            }
            self.check_present(table, &records);
            self.next_round = now + CHECK_EVERY;
        }

        if self.unchecked == 0 {
            return self.after.as_ref().map(|_| self.next_round);
        }
        if now >= self.next_round {
            let mut len = 0;
            for _ in 0..CHECKED_AT_ONCE {
                if len >= CHECKED_LEN_MAX {
                    break;
                }
                let Some(slot) = self.unchecked.checked_sub(1) else { break };
                self.unchecked = slot;
                // The record is cloned, because the check runs the application's code and must not hold the table's lock.
                let Some(stored) = table.read().entity_at(slot).cloned() else { continue };
                len += stored.state().len();
                self.check(&stored);
            }
            self.next_round = now + CHECK_EVERY;
        }
        Some(self.next_round)
    }

    /// Counts a stored entity if its state can't be read. Entities of a kind that isn't registered don't count.
    pub(crate) fn check(&self, stored: &EntityRecord) {
        let Ok(kind) = self.kinds.get(stored.kind_and_key().0) else { return };
        let mut found = self.found();
        if found.contains_key(stored.id()) || found.len() >= FOUND_MAX {
            return;
        }
        let Some(reason) = self.error_of(stored) else { return };
        if found.len() < LOGGED_MAX {
            tracing::error!(
                entity = ?stored.id(), error = reason,
                "entity cannot be read, its calls fail: deploy a version that reads it, or use `tumen entity`"
            );
        }
        found.insert(stored.id().into(), hash_of(stored));
        kind.counters.unreadable.fetch_add(1, Ordering::Relaxed);
    }

    fn error_of(&self, stored: &EntityRecord) -> Option<String> {
        let kind = self.kinds.get(stored.kind_and_key().0).ok()?;
        let checked = catch_unwind(AssertUnwindSafe(|| kind.code.check(stored)));
        checked.unwrap_or(Err(ReadStateError::Panicked)).err().map(|reason| reason.to_string())
    }

    /// Called when an entity was changed or deleted. If only its reminders have changed, it stays unreadable.
    pub(crate) fn handle_replaced(&mut self, record: &EntityRecord) {
        let found = self.found.get_mut();
        if !found.is_empty() && found.get(record.id()).is_some_and(|previous| *previous != hash_of(record)) {
            found.remove(record.id());
            self.uncount(record.id());
        }
    }

    fn uncount(&self, id: &str) {
        if let Ok(kind) = self.kinds.get(split_id(id).unwrap_or_default().0) {
            kind.counters.unreadable.fetch_sub(1, Ordering::Relaxed);
        }
    }

    fn found(&self) -> MutexGuard<'_, foldhash::HashMap<Box<str>, u64>> {
        self.found.lock()
    }
}

impl Drop for UnreadableEntities {
    fn drop(&mut self) {
        self.found().keys().for_each(|id| self.uncount(id));
    }
}

fn one_round(records: impl Iterator<Item = EntityRecord>) -> Vec<EntityRecord> {
    let mut len = 0;
    let fits = |record: &EntityRecord| {
        let fits = len < CHECKED_LEN_MAX;
        len += record.as_bytes().len();
        fits
    };
    records.take(CHECKED_AT_ONCE).take_while(fits).collect()
}

fn hash_of(record: &EntityRecord) -> u64 {
    stable_hash(record.state()) ^ u64::from(record.version())
}
