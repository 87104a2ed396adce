//! Finds and counts the stored entities of a partition that this program can't read.
//!
//! A new primary checks all its entities, a few at a time. Later it checks those that are restored, or whose calls fail.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use tumen_core::entities::EntityRecord;

use super::kind::EntityKinds;
use crate::table::Table;

/// Pause between two rounds of checks. The partition handles messages meanwhile.
const CHECK_EVERY: Duration = Duration::from_millis(50);
/// Number of entities in one round.
const CHECKED_AT_ONCE: usize = 128;
/// Length of the states after which a round ends, in bytes.
const CHECKED_LEN_MAX: usize = 128 << 10;
/// Number of unreadable entities in one partition that are logged.
const LOGGED_MAX: usize = 3;

pub(super) struct UnreadableEntities {
    kinds: EntityKinds,
    /// Number of places in the table that are left.
    unchecked: usize,
    next_round: Instant,
    found: Mutex<foldhash::HashSet<EntityRecord>>,
}

impl UnreadableEntities {
    pub(super) fn new(kinds: EntityKinds, table: &Table) -> Self {
        let (unchecked, next_round) = (table.read().entity_places(), Instant::now() + CHECK_EVERY);
        Self { kinds, unchecked, next_round, found: Mutex::default() }
    }

    /// Runs a round of checks if one is due. Returns the time of the next one.
    pub(super) fn check_next(&mut self, table: &Table, now: Instant) -> Option<Instant> {
        if self.unchecked == 0 {
            return None;
        }
        if now >= self.next_round {
            let mut len = 0;
            for _ in 0..CHECKED_AT_ONCE {
                let Some(place) = self.unchecked.checked_sub(1).filter(|_| len < CHECKED_LEN_MAX) else {
                    break;
                };
                self.unchecked = place;
                let Some(stored) = table.read().entity_at(place).cloned() else { continue };
                len += stored.state().len();
                self.check(&stored);
            }
            self.next_round = now + CHECK_EVERY;
        }
        Some(self.next_round)
    }

    /// Counts a stored entity if its state can't be read. Entities of a kind that isn't registered don't count.
    pub(super) fn check(&self, stored: &EntityRecord) {
        let Ok(kind) = self.kinds.get(stored.kind_and_key().0) else { return };
        let mut found = self.found();
        if found.contains(stored) {
            return;
        }
        let checked = catch_unwind(AssertUnwindSafe(|| kind.code.check(stored)));
        let Err(why) = checked.unwrap_or_else(|_| Err("reading it panicked".into())) else { return };
        if found.len() < LOGGED_MAX {
            tracing::error!(
                entity = ?stored.id(), error = why,
                "entity cannot be read, its calls fail: deploy a version that reads it, or use `tumen entity`"
            );
        }
        found.insert(stored.clone());
        kind.counters.unreadable.fetch_add(1, Ordering::Relaxed);
    }

    /// An entity was changed or deleted. A change of its reminders alone leaves it unreadable.
    pub(super) fn handle_replaced(&mut self, record: &EntityRecord) {
        let found = self.found.get_mut().unwrap_or_else(PoisonError::into_inner);
        let is_new =
            |former: &EntityRecord| (former.version(), former.state()) != (record.version(), record.state());
        if !found.is_empty() && found.get(record).is_some_and(is_new) {
            found.remove(record);
            self.uncount(record);
        }
    }

    fn uncount(&self, record: &EntityRecord) {
        if let Ok(kind) = self.kinds.get(record.kind_and_key().0) {
            kind.counters.unreadable.fetch_sub(1, Ordering::Relaxed);
        }
    }

    fn found(&self) -> MutexGuard<'_, foldhash::HashSet<EntityRecord>> {
        self.found.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for UnreadableEntities {
    fn drop(&mut self) {
        self.found().iter().for_each(|record| self.uncount(record));
    }
}
