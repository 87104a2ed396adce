//! Finds the reminders, timers and deactivations that are due, and the time of the next one.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;
use tumen_actors::alarm::{Alarm, LEASE_CHECK_EVERY};
use tumen_actors::table::Reader;
use tumen_core::UnixMillis;
use tumen_core::entities::EntityRecord;
use tumen_core::table::merge;

use super::stored::StoredReminders;
use crate::handlers::activations::Activations;
use crate::handlers::concurrency::Lanes;
use crate::partition::Partition;
use crate::partition::reads::{Finished, Reads};
use crate::partition::reminder_windows::Fetched;
use crate::partition::slot::ActivationSlot;
use crate::partition::suspects::Suspects;

/// Number of reminders, and of timers, that begin before the worker handles messages again.
const DUE_AT_ONCE: usize = 128;
/// Delay between two searches that skip the reminders of kinds whose lane is full.
const SEARCH_EVERY: Duration = Duration::from_millis(50);
/// The delay grows by this much for each skipped reminder, so that a long backlog takes a bounded share of the worker's
/// time.
const PAUSE_PER_PASSED: Duration = Duration::from_micros(2);

pub(crate) struct Schedule {
    /// Times at which active entities may have a due timer or be idle.
    checks: BTreeSet<Check>,
    stored_reminders: StoredReminders,
    /// No reminder, timer or sent message starts before this time.
    paused_until: Instant,
    /// Time at which the reminders were last compared with the wall clock.
    compared_at: Instant,
    /// Time of the next search that skips full lanes.
    search_at: Instant,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Check {
    at: Instant,
    slot: ActivationSlot,
}

/// Entities whose reminders were set by a wall clock that was ahead of the present one.
pub(crate) struct LateReminders {
    pub(crate) records: Vec<EntityRecord>,
    /// The clock was set back between this time and `now`.
    pub(crate) since: UnixMillis,
    pub(crate) now: UnixMillis,
}

impl Schedule {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            checks: BTreeSet::new(),
            stored_reminders: StoredReminders::default(),
            paused_until: now,
            compared_at: now,
            search_at: now,
        }
    }

    /// Pauses briefly after the log or the disk has rejected work that is still due. Without a pause, the worker would
    /// spin.
    pub(crate) fn pause(&mut self, now: Instant) {
        self.paused_until = now + LEASE_CHECK_EVERY;
    }

    pub(crate) fn is_paused(&self, now: Instant) -> bool {
        now < self.paused_until
    }

    /// Sets when the host next checks an entity.
    pub(crate) fn set_check(&mut self, active: &mut Activations, slot: ActivationSlot, at: Option<Instant>) {
        if let Some(previous) = std::mem::replace(&mut active[slot].check_at, at) {
            self.checks.remove(&Check { at: previous, slot });
        }
        self.checks.extend(at.map(|at| Check { at, slot }));
    }

    pub(crate) fn due_checks(&self, now: Instant) -> Vec<ActivationSlot> {
        self.checks
            .iter()
            .take_while(|check| check.at <= now)
            .take(DUE_AT_ONCE)
            .map(|check| check.slot)
            .collect()
    }

    /// The entities whose first reminder may begin. They are copied, because logging needs the table's lock.
    pub(crate) fn due_reminders(
        &mut self,
        partition: &Partition,
        active: &Activations,
        suspects: &Suspects,
        lanes: &Lanes,
    ) -> Vec<EntityRecord> {
        let crowded = lanes.crowded_kinds();
        if !crowded.is_empty() && partition.now.instant < self.search_at {
            return Vec::new();
        }

        let now = partition.unix();
        let reader = partition.records.read();
        let due = self.free_reminders(&reader, active, &crowded).take_while(|(due, _)| *due <= now);
        let mut passed = 0;
        let due = due.map(|(_, record)| record).filter(|record| {
            let (kind, _) = record.kind_and_key();
            let may_begin = !crowded.contains(&kind) && !suspects.holds_reminder_of(record);
            passed += u32::from(!may_begin);
            may_begin
        });
        let due: Vec<_> = due.take(DUE_AT_ONCE).cloned().collect();

        if !crowded.is_empty() && due.len() < DUE_AT_ONCE {
            self.search_at = partition.now.instant + SEARCH_EVERY + PAUSE_PER_PASSED * passed;
        }
        due
    }

    /// Time of the next reminder or check.
    pub(crate) fn next_at(
        &self,
        partition: &Partition,
        active: &Activations,
        suspects: &Suspects,
        lanes: &Lanes,
    ) -> Option<Instant> {
        let check = self.checks.first().map(|check| check.at);
        if !lanes.crowded_kinds().is_empty() {
            return check.into_iter().chain([self.search_at]).min();
        }
        let reader = partition.records.read();
        let known = suspects.next_reminder_check(self.free_reminders(&reader, active, &[]));
        let reminder = known.into_iter().chain(self.stored_reminders.unfetched(&reader)).min();
        reminder.map(|due| partition.wake_time(due)).into_iter().chain(check).min()
    }

    /// The next reminders of the entities without a running handler.
    fn free_reminders<'a>(
        &'a self,
        reader: &'a Reader<'_>,
        active: &'a Activations,
        crowded: &'a [&'static str],
    ) -> impl Iterator<Item = &'a (UnixMillis, EntityRecord)> {
        merge(self.stored_reminders.due(reader, crowded), reader.reminders(), false)
            .filter(|(_, record)| !active.is_busy(record.id()))
    }

    /// Lets a reader thread fetch the next reminders from files, if they are needed.
    pub(crate) fn fetch(
        &mut self,
        partition: &Partition,
        active: &Activations,
        reads: &Reads,
        lanes: &Lanes,
    ) {
        let is_paused = self.is_paused(partition.now.instant);
        self.stored_reminders.fetch(partition, active, &lanes.crowded_kinds(), is_paused, |fetch| {
            reads.start(move |table| Finished::Reminders(fetch.run(table)));
        });
    }

    pub(crate) fn handle_fetched(&mut self, now: Instant, fetched: Fetched, alarm: &mut Alarm) {
        if self.stored_reminders.handle_fetched(fetched).is_err() {
            self.pause(now);
            alarm.set(Some(self.paused_until));
        }
    }

    /// Compares the reminders with the wall clock.
    pub(crate) fn late_reminders(
        &mut self,
        partition: &Partition,
        active: &Activations,
    ) -> Option<LateReminders> {
        let checked_at = std::mem::replace(&mut self.compared_at, partition.now.instant);
        let reader = partition.records.read();
        reader.scheduled_after(UnixMillis(0)).chain(self.stored_reminders.late(&reader)).next()?;
        let now = partition.unix();
        // The clock may have jumped at any time since the last check. A period that has elapsed since then is not
        // skipped.
        let unchecked_ms =
            u64::try_from((partition.now.instant - checked_at).as_millis()).unwrap_or(u64::MAX);
        let since = UnixMillis(now.0.saturating_sub(unchecked_ms));
        // Skip busy entities, because a running handler would overwrite the record. They are corrected once the handler
        // has finished.
        let late = reader
            .scheduled_after(now)
            .chain(self.stored_reminders.late(&reader))
            .filter(|record| !active.is_busy(record.id()));
        let late = late.filter(|record| record.reminder_times()[1] > Some(now));
        let late: Vec<EntityRecord> = late.take(DUE_AT_ONCE).cloned().collect();
        (!late.is_empty()).then_some(LateReminders { records: late, since, now })
    }
}
