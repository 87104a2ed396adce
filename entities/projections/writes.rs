//! The [projections](tumen_core::entities::projections) that a partition follows, and what each write means for them.
//!
//! ```text
//!  a write ─┬─ the program has the projection ─▶ the entity gets a cursor ─▶ its effect reads the events
//!           └─ it lacks it, or a restore writes ─▶ the entity is owed ─┐
//!  a new name or version, or a loss ─▶ all entities are owed ──────────┴─▶ a round or a write ─▶ a cursor that starts over
//! ```

use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;
use std::time::Duration;

use tumen_actors::alarm::Alarm;
use tumen_actors::table::{Table, TableError, from_caches};
use tumen_core::entities::EntityRecord;
use tumen_core::entities::messages::{DurableMessage, MARKS, MessageLocation, Moves};
use tumen_core::entities::projections::{
    Cursor, Lag, ProjectionInfo, REGISTRATIONS, REMOVED_KEPT_FOR, Registration, is_projection,
    owed_collection,
};
use tumen_core::entities::watches::events::{collection_of, holds_events};
use tumen_core::ids::{Epoch, Generation};
use tumen_core::partitions::request::CallError;
use tumen_core::table::Row;
use tumen_core::table::collections::{self, ItemChanges};

use super::cursors::{self, Follower};
use super::rebuild::Rounds;
use crate::decisions::ledger::Effect;
use crate::messages::store::{MOVED_AT_ONCE, MessageStore};
use crate::partition::Partition;
use crate::per_node::PerNode;
use crate::scope::outgoing::after;

/// Delay before work that could not be done is retried.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Maximum size of `started_early` in a partition. Any further entity starts over with each write, until its round has
/// come.
const STARTED_EARLY_MAX: usize = 16_384;

pub(crate) struct Projections {
    followed: Vec<Followed>,
    /// The program's projections that the partition has never had, with their kinds. They wait for the upgrade of all nodes.
    new: Vec<(&'static str, ProjectionInfo)>,
    /// True if the current registrations are not in the table yet.
    is_unlogged: bool,
    rounds: Rounds,
    /// Set if a projection has missed deletions.
    report: Option<MissedDeletionsReport>,
}

/// Tells the node's health check about the projections that have missed deletions, until it is dropped.
struct MissedDeletionsReport {
    per_node: Arc<PerNode>,
    reporter: u64,
}

impl Drop for MissedDeletionsReport {
    fn drop(&mut self) {
        self.per_node.backlogs.remove(self.reporter);
    }
}

pub(super) struct Followed {
    pub(super) registration: Registration,
    /// `None` if this program doesn't have the projection.
    pub(super) info: Option<ProjectionInfo>,
    /// Set while some entities may be owed. All owed entities have ids after this one.
    pub(super) owed_after: Option<String>,
    /// The entities that a write has made start over before their round. This isn't stored, because the next primary
    /// would merely start over with them again.
    pub(super) started_early: BTreeSet<String>,
    /// Entities that are starting early, but whose writes the log may still reject.
    starting_early: Vec<String>,
}

/// What projections add to a log entry. The messages that they remove are effects.
pub(crate) struct Additions<'a> {
    pub(crate) items: &'a mut Vec<ItemChanges>,
    pub(crate) moves: &'a mut Moves,
}

impl Projections {
    pub(crate) fn new(partition: &Partition) -> Self {
        let kinds = partition.records.kinds().all.iter();
        let new = kinds.flat_map(|kind| kind.projections.iter().map(|info| (kind.name, *info))).collect();
        let mut all =
            Self { followed: Vec::new(), new, is_unlogged: false, rounds: Rounds::default(), report: None };

        let rows =
            partition.records.table().items(MARKS, (Included(REGISTRATIONS), Unbounded), false).flatten();
        for row in rows.take_while(|row| row.key().starts_with(REGISTRATIONS)) {
            Registration::decode(&row).into_iter().for_each(|stored| all.inherit(partition, stored));
        }
        all.add_new(partition);
        all.report_missed_deletions(partition);
        // This comes before any handler, so that the next primary finds this epoch. `advance` tries again.
        _ = all.log_registrations(partition);
        all
    }

    fn inherit(&mut self, partition: &Partition, mut registration: Registration) {
        let place = self.new.iter().position(|(_, info)| info.name == registration.name);
        let info = place.map(|place| self.new.remove(place).1);

        if registration.missed_deletions_since.is_some() {
            // The row remains only to remind the projection, should it return.
            if info.is_none() {
                return;
            }
            if registration.removed_at.is_some() {
                tracing::warn!(
                    partition = %partition.slot.fence().partition, projection = registration.name,
                    "projection returns after more than 24 hours, and has missed deletions: empty its table, and raise its version"
                );
            }
        }

        if let Some(info) = info.filter(|info| info.version != registration.version) {
            registration.version = info.version;
            registration.missed_deletions_since = None;
            registration.start_over();
        }
        registration.removed_at =
            info.is_none().then(|| registration.removed_at.unwrap_or_else(|| partition.unix()));
        self.follow(partition, registration, info);
    }

    /// Registers the new projections. All finished handlers must be logged first, because
    /// they didn't take these projections into account.
    fn add_new(&mut self, partition: &Partition) {
        if self.new.is_empty() {
            return;
        }
        let fence = partition.slot.fence();
        // A loss may have taken the registration together with the entities.
        let has_lost = fence.generation != Generation::ZERO || partition.log.last_loss() != Epoch::ZERO;
        for (kind, info) in std::mem::take(&mut self.new) {
            let first = from_caches(|| partition.records.table().entities(&format!("{kind}/"), "").next());
            let registration = Registration {
                name: info.name.to_owned(),
                kind: kind.to_owned(),
                version: info.version,
                epoch: fence.epoch,
                started_until: (!matches!(first, Some(None))).then(String::new),
                removed_at: None,
                generation: Some(fence.generation),
                missed_deletions_since: None,
                may_have_orphans: has_lost,
            };
            self.follow(partition, registration, Some(info));
        }
    }

    fn report_missed_deletions(&mut self, partition: &Partition) {
        let registrations = self.followed.iter().map(|followed| &followed.registration);
        let missed: Vec<_> =
            registrations.filter_map(|it| Some((it.name.clone(), it.missed_deletions_since?))).collect();
        if !missed.is_empty() {
            let per_node = Arc::clone(&partition.records.kinds().per_node);
            let reporter = per_node.backlogs.register();
            per_node.backlogs.report_missed_deletions(reporter, missed);
            self.report = Some(MissedDeletionsReport { per_node, reporter });
        }
    }

    fn follow(&mut self, partition: &Partition, registration: Registration, info: Option<ProjectionInfo>) {
        let first =
            from_caches(|| partition.records.table().all_items(owed_collection(&registration.name)).next());
        let owed_after = (!matches!(first, Some(None))).then(String::new);
        self.followed.push(Followed {
            registration,
            info,
            owed_after,
            started_early: BTreeSet::new(),
            starting_early: Vec::new(),
        });
        self.is_unlogged = true;
    }

    /// Logs that this primary follows the projections.
    fn log_registrations(&mut self, partition: &Partition) -> Result<(), CallError> {
        if !self.is_unlogged {
            return Ok(());
        }

        let fence = partition.slot.fence();
        let last_writer = partition.lock_log().previous_epoch()?;
        let last_loss = partition.log.last_loss();
        for Followed { registration, .. } in &mut self.followed {
            if registration.precedes_loss(fence.generation, last_loss) {
                let projection = &registration.name;
                tracing::warn!(
                    partition = %fence.partition, projection,
                    "projection may have read changes that were lost, and starts over; it can't learn of entities that were lost entirely"
                );
                registration.may_have_orphans = true;
                registration.start_over();
            }
            // A version without projections leaves the registration untouched, and deletes unread events (J5).
            if registration.epoch < last_writer {
                let projection = &registration.name;
                tracing::info!(partition = %fence.partition, projection, "projection may have missed writes, and starts over");
                registration.start_over();
            }
            registration.epoch = fence.epoch;
            registration.generation = Some(fence.generation);
        }

        let rows = self.followed.iter().map(|followed| followed.registration.to_row());
        let mut capacity = 0;
        let mut entry = partition.records.begin_entry(&mut capacity);
        entry.write_items(ItemChanges::of(MARKS, rows).into(), 0)?;
        partition.lock_log().finish(None, entry.finish())?;
        self.is_unlogged = false;
        Ok(())
    }

    /// Returns whether the program or the partition has any projections.
    #[inline]
    pub(crate) const fn exist(&self) -> bool {
        !self.followed.is_empty() || !self.new.is_empty()
    }

    /// Updates the cursors for a handler that replaces `stored` with `record`. `entry` has the handler's items so far.
    ///
    /// # Errors
    /// A projection has too much to read. The handler must change nothing.
    pub(crate) fn handle_update(
        &mut self,
        partition: &Partition,
        messages: &MessageStore,
        stored: Option<&EntityRecord>,
        record: &EntityRecord,
        entry: &mut Additions<'_>,
    ) -> Result<(), CallError> {
        let deleted = stored.filter(|_| record.is_deletion());
        if deleted.is_none() && !entry.items.iter().any(|items| holds_events(items.id())) {
            return Ok(());
        }

        let id = record.id();
        for followed in self.followed.iter_mut().filter(|it| it.registration.kind == record.kind_and_key().0)
        {
            let Some(info) = followed.info else {
                entry.items.push(followed.owe(id));
                continue;
            };
            let follower = Follower::find(partition, messages, info.name, id);
            match deleted {
                Some(deleted) => followed.delete(partition, &follower, info, deleted, entry)?,
                // Its cursor finds the new events.
                None if follower.effect.is_some() => follower.hasten(entry.moves),
                None if followed.is_owed(partition.records.table(), id)? => {
                    followed.start_early(&follower, id, entry);
                }
                None if followed.registration.may_have_orphans
                    && stored.and_then(collection_of).is_none() =>
                {
                    follower.begin_owed(entry.moves)?;
                }
                None => follower.begin(stored, entry.moves)?,
            }
        }
        Ok(())
    }

    /// Called when a restore or an operator replaces or deletes an entity. A projection never rejects that.
    pub(crate) fn handle_replaced(
        &mut self,
        partition: &Partition,
        messages: &MessageStore,
        stored: Option<&EntityRecord>,
        record: &EntityRecord,
        entry: &mut Additions<'_>,
    ) {
        if stored.is_none() && record.is_deletion() {
            return;
        }
        // A restore deletes so many entities that cursors for all of them wouldn't fit into memory.
        let is_restoring = partition.lease_guard.restore_pause().blocks_calls();
        let deleted = stored.filter(|_| record.is_deletion() && !is_restoring);

        for followed in self.followed.iter_mut().filter(|it| it.registration.kind == record.kind_and_key().0)
        {
            let name = followed.registration.name.clone();
            let follower = Follower::find(partition, messages, &name, record.id());
            if let Some((info, deleted)) = followed.info.zip(deleted)
                && followed.delete(partition, &follower, info, deleted, entry).is_ok()
            {
                continue;
            }
            follower.abandon(entry.moves);
            entry.items.push(followed.owe(record.id()));
        }
    }

    /// Drops the cursors before a restore drops all sent messages, so that their entities become owed.
    pub(crate) fn abandon_cursors(
        &mut self,
        partition: &Partition,
        messages: &mut MessageStore,
    ) -> Result<(), CallError> {
        let is_cursor = |effect: &&Effect| is_projection(effect.sent_message().name);
        let all: Vec<Effect> =
            messages.shared.effects().after(None, None).filter(is_cursor).cloned().collect();
        for effects in all.chunks(MOVED_AT_ONCE) {
            self.followed.iter_mut().for_each(|followed| followed.owed_after = Some(String::new()));
            cursors::log_abandoned(partition, messages, effects)?;
        }
        Ok(())
    }

    /// Returns how far each projection is behind.
    pub(crate) fn lags(&self, messages: &MessageStore) -> Vec<Lag> {
        let lags = messages.shared.effects().lags();
        let running = self.followed.iter().filter(|followed| followed.info.is_some());
        let lag_of = |followed: &Followed| {
            let has_started =
                !followed.has_rounds() && followed.registration.missed_deletions_since.is_none();
            Lag { started: has_started.into(), ..Lag::total(&followed.registration.name, &lags) }
        };
        running.map(lag_of).collect()
    }

    /// Does the work that is due. All finished handlers must be logged first.
    pub(crate) fn advance(
        &mut self,
        partition: &Partition,
        messages: &mut MessageStore,
        alarm: &mut Alarm,
        may_begin: bool,
    ) {
        self.add_new(partition);
        self.followed.iter_mut().for_each(|followed| followed.confirm_early_starts(partition, messages));
        let logged = self.log_registrations(partition).and_then(|()| self.expire_removed(partition, alarm));
        let has_ended =
            self.rounds.advance(partition, messages, &mut self.followed, alarm, may_begin && logged.is_ok());
        if logged.is_err() || !has_ended || !self.new.is_empty() {
            alarm.set_on_maintenance_timer(RETRY_PAUSE);
        }
    }

    /// Stops following the projections that no primary has had for a long time, so that they don't collect keys for ever.
    fn expire_removed(&mut self, partition: &Partition, alarm: &mut Alarm) -> Result<(), CallError> {
        for place in (0..self.followed.len()).rev() {
            let Registration { name, removed_at: Some(removed_at), .. } = &self.followed[place].registration
            else {
                continue;
            };
            let due = after(*removed_at, REMOVED_KEPT_FOR);
            if due > partition.unix() {
                alarm.set(Some(partition.wake_time(due)));
                continue;
            }

            let mut capacity = 0;
            let mut entry = partition.records.begin_entry(&mut capacity);
            entry.clear([owed_collection(name)])?;
            let mut expired = self.followed[place].registration.clone();
            expired.expire();
            entry.write_items(ItemChanges::of(MARKS, [expired.to_row()]).into(), 0)?;
            partition.lock_log().finish(None, entry.finish())?;
            self.followed.remove(place);
        }
        Ok(())
    }
}

/// If this message from a backup is a cursor, restores it and returns true. The cursor's entity starts over anyway, so
/// only the changes of deleted entities matter.
pub(crate) fn restore_cursor(
    partition: &Partition,
    messages: &MessageStore,
    change: &[u8],
    moves: &mut Moves,
) -> bool {
    let mut found = None;
    collections::decode_items(change, |collection, row| {
        found = (collection == MessageLocation::INBOX).then_some(row);
    });
    let message = found.as_ref().and_then(|row| DurableMessage::decode(row.value()));
    let Some(message) = message.filter(|it| is_projection(it.name) && !it.from.is_empty()) else {
        return false;
    };

    let held = Cursor::of(&message).held;
    let follower = Follower::find(partition, messages, message.name, message.from);
    if !held.is_empty() && follower.effect.is_none() {
        follower.start_over(held, moves);
    }
    true
}

impl Followed {
    pub(super) fn has_rounds(&self) -> bool {
        self.info.is_some() && (self.registration.started_until.is_some() || self.owed_after.is_some())
    }

    /// Returns whether the projection has yet to start over with this entity.
    pub(super) fn is_owed(&self, table: &Table, id: &str) -> Result<bool, TableError> {
        if self.is_ahead_of_rounds(id) && !self.started_early.contains(id) {
            return Ok(true);
        }
        Ok(self.owed_after.is_some()
            && table.item(owed_collection(&self.registration.name), id.as_bytes())?.is_some())
    }

    fn is_ahead_of_rounds(&self, id: &str) -> bool {
        self.registration.started_until.as_deref().is_some_and(|until| id > until)
    }

    /// Starts over immediately with an owed entity that has emitted events, instead of waiting for its round.
    fn start_early(&mut self, follower: &Follower<'_>, id: &str, entry: &mut Additions<'_>) {
        // Without capacity for a cursor, the entity just stays owed. The write can still succeed.
        if follower.begin_owed(entry.moves).is_err() {
            return;
        }
        if self.owed_after.is_some() {
            entry.items.push(self.settle(id));
        }
        if self.is_ahead_of_rounds(id) {
            self.starting_early.push(id.to_owned());
        }
    }

    /// Confirms the early starts whose cursors were logged, because only those entities may be skipped by the rounds
    /// (J8). No attempt has begun since their writes.
    fn confirm_early_starts(&mut self, partition: &Partition, messages: &MessageStore) {
        for id in self.starting_early.drain(..) {
            let cursor = Follower::find(partition, messages, &self.registration.name, &id).cursor();
            if cursor.is_some_and(|cursor| cursor.starts_over) && self.started_early.len() < STARTED_EARLY_MAX
            {
                self.started_early.insert(id);
            }
        }
    }

    /// Returns the change that removes this entity's individual mark as owed.
    fn settle(&self, id: &str) -> ItemChanges {
        ItemChanges::of(owed_collection(&self.registration.name), [Row::deletion(id.as_bytes())])
    }

    pub(super) fn owe(&mut self, id: &str) -> ItemChanges {
        self.owed_after = Some(String::new());
        cursors::owing(&self.registration.name, [id])
    }

    /// After an error, `entry` is unchanged.
    pub(super) fn delete(
        &self,
        partition: &Partition,
        follower: &Follower<'_>,
        info: ProjectionInfo,
        deleted: &EntityRecord,
        entry: &mut Additions<'_>,
    ) -> Result<(), CallError> {
        let is_owed = self.is_owed(partition.records.table(), deleted.id())?;
        follower.delete(info, deleted, is_owed, entry.moves)?;
        if is_owed {
            entry.items.push(self.settle(deleted.id()));
        }
        Ok(())
    }
}
