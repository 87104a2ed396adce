//! Replaces entities by the [parts](tumen_core::entities::backup) of a backup.

use bytes::Bytes;
use tumen_actors::calls::delivery::{Delivery, PendingReply};
use tumen_actors::codec;
use tumen_actors::migrations::message_ids::id_rows;
use tumen_actors::table::Table;
use tumen_core::SortedMap;
use tumen_core::cluster::backup::restore::{Clear, Stage};
use tumen_core::entities::EntityRecord;
use tumen_core::entities::backup::ExportPart;
use tumen_core::entities::effects::PREFIX;
use tumen_core::entities::messages::requests::stamp;
use tumen_core::entities::messages::{IDS_IN_FILES, MARKS, MessageLocation, Moves};
use tumen_core::partitions::entry::Changes;
use tumen_core::partitions::request::CallError;
use tumen_core::partitions::session::keys::owners_of_entity;
use tumen_core::partitions::transaction::Transaction;
use tumen_core::table::collections::ItemChanges;
use tumen_core::table::{Payload, Row, collections};

use super::EntityHost;
use crate::handlers::activations::Activations;
use crate::handlers::batch::HandlerBatch;
use crate::indexes::changes::IndexChanges;
use crate::kind::index_functions;
use crate::messages::store::{MessageEntry, MessageStore};
use crate::partition::Partition;
use crate::projections::writes::{self, Additions, Projections};
use crate::replies::malformed;

const ONLY_IN_RESTORE: &str = "messages are replaced only by a restore that has paused the application and dropped the \
    waiting ones; nothing changed; use `tumen restore` of version 0.1.2 or later";

/// Number of ids that one entry deletes.
const IDS_AT_ONCE: usize = 16_384;

/// The previous and the new record of an entity.
pub(super) struct Replacement {
    previous: Option<EntityRecord>,
    record: EntityRecord,
}

type Replaced = SortedMap<String, Replacement>;

/// The log entry for a list of parts.
pub(super) struct Restoring {
    pub(super) changes: Changes,
    /// The changes to the cursors of projections.
    pub(super) moves: Moves,
    pub(super) replaced: Replaced,
}

impl EntityHost {
    /// Test-runs the index functions on the records of a restore or a [`Clear`] on another thread, because they could
    /// hang the worker.
    pub(super) fn try_indexes(&self, delivery: Delivery) {
        let table = self.partition.records.table().clone();
        let kinds = self.partition.records.kinds().clone();
        let body = delivery.body.clone();
        let read = if Clear::is_id(delivery.message) { cleared_records } else { records_in_body };
        self.reads.prefetch_with(delivery, async move {
            let records = table.run(move |table| read(table, &body)).await;
            index_functions::try_all(&kinds, &records).await;
        });
    }

    /// Handles a [`Clear`].
    pub(super) fn clear_entities(&mut self, delivery: Delivery) {
        // A running handler could store an entity behind the cursor.
        if self.batch.running_len() > 0 {
            return delivery.reply(Err(CallError::Overloaded));
        }
        let records = match next_to_clear(self.partition.records.table(), &delivery.body) {
            Ok(records) => records,
            Err(err) => return delivery.reply(Err(err)),
        };
        // Delete the entities' idempotency keys too. Otherwise a client that sends the same calls again to recreate the
        // entities would only get the stored replies.
        let owners = records
            .iter()
            .map(EntityRecord::kind_and_key)
            .flat_map(|(kind, key)| owners_of_entity(kind, key));
        let forgotten = self.partition.lock_log().forget_keys(owners.collect());
        if let Err(err) = forgotten {
            return delivery.reply(Err(err));
        }

        let deletion = |record: &EntityRecord| Bytes::from_owner(EntityRecord::deletion(record.id()));
        let deletions: Vec<Bytes> = records.iter().map(deletion).collect();
        let last = records.last().map(|record| record.id().to_owned()).unwrap_or_default();
        self.log_parts(delivery, &deletions, last.into());
    }

    pub(super) fn write_parts(&mut self, delivery: Delivery) {
        match codec::decode_body::<Vec<Bytes>>(&delivery.body) {
            Ok(parts) => self.log_parts(delivery, &parts, Bytes::new()),
            Err(_) => delivery.reply(Err(malformed())),
        }
    }

    pub(super) fn plan_parts(&mut self, parts: &[Bytes]) -> Result<Restoring, CallError> {
        let announce = |changes: &mut IndexChanges| self.indexes.handle_changes(changes, &self.alarm);
        restoring(&self.partition, &self.messages, &self.active, &mut self.projections, parts, announce)
    }

    fn log_parts(&mut self, mut delivery: Delivery, parts: &[Bytes], reply: Bytes) {
        let Restoring { changes, moves, replaced } = match self.plan_parts(parts) {
            Ok(restoring) => restoring,
            Err(err) => return delivery.reply(Err(err)),
        };

        let mut log = self.partition.lock_log();
        if let Err(outcome) = log.begin(&mut delivery) {
            return delivery.send_outcome(outcome);
        }
        let response = Some(PendingReply { delivery, reply: Ok(reply) });
        let logged = if moves == Moves::default() {
            log.finish(response, changes)
        } else {
            self.messages.log(
                &mut log,
                MessageEntry { answer: response, changes, moves, receiver: PREFIX, keys: None },
            )
        };
        // Checking the records runs the application's code, which must not hold up the replica.
        drop(log);

        // Sent messages are reloaded only once, after the restore has written all of them.
        if has_dropped_messages(&self.partition, &self.messages) {
            self.messages.mark_stale();
        }
        if logged.is_err() {
            return;
        }

        for id in replaced.keys() {
            self.active.find(id).into_iter().for_each(|slot| self.remove(slot));
        }
        self.handle_replaced(&replaced);
    }

    /// Updates the in-memory state after these entities' new records were logged.
    pub(super) fn handle_replaced(&mut self, replaced: &Replaced) {
        for (id, Replacement { previous, record }) in replaced.iter() {
            let stored = Some(record).filter(|record| !record.is_deletion());
            // An active entity still has its previous state, and its next handler would overwrite the restored state.
            if let Some(slot) = self.active.find(id) {
                self.active[slot].reset(stored.cloned());
            }
            self.partition.records.handle_logged(previous.as_ref(), record);
            self.partition.records.check_readable(stored);
            self.waits.wake(&self.partition, id);
            self.watches.wake(&self.partition, &mut self.messages, id);
        }
    }

    /// Drops all sent messages, so that the backup's messages can replace them.
    pub(super) fn handle_drop_all(&mut self, delivery: Delivery) {
        let changes = match dropping(&self.partition, &self.batch) {
            Ok(changes) => changes,
            Err(err) => return self.partition.reject(delivery, err),
        };
        if let Err(error) = self.projections.abandon_cursors(&self.partition, &mut self.messages) {
            tracing::debug!(%error, "cursors of projections not dropped, the restore retries");
            return self.partition.reject(delivery, CallError::Overloaded);
        }
        if let Err(err) = drop_ids(&self.partition) {
            return self.partition.reject(delivery, err);
        }
        let marks = self.messages.marks().for_restore(restore_stamp(&self.partition).unwrap_or_default());
        let moves = Moves { marks, ..Moves::default() };
        if self.messages.log_request(
            &self.partition,
            delivery,
            MessageEntry { changes, moves, ..MessageEntry::default() },
        ) {
            self.reload_messages();
        }
    }
}

/// Reads the records that an encoded list of parts replaces.
pub(super) fn prefetch_replaced(table: &Table, body: &[u8]) {
    if table.read().has_files() {
        let parts: Vec<Bytes> = codec::decode_body(body).unwrap_or_default();
        let mut parts = parts.iter().filter_map(|bytes| ExportPart::decode(bytes));
        drop(parts.try_for_each(|part| table.entity(part.id()).map(drop)));
    }
}

/// Reads the records that an encoded [`Clear`] deletes.
pub(super) fn prefetch_cleared(table: &Table, body: &[u8]) {
    for record in next_to_clear(table, body).unwrap_or_default() {
        drop(table.entity(record.id()));
    }
}

fn records_in_body(table: &Table, body: &[u8]) -> Vec<EntityRecord> {
    replaced_records(table, &codec::decode_body::<Vec<Bytes>>(body).unwrap_or_default())
}

/// The records in a list of parts, and those that they replace.
pub(super) fn replaced_records(table: &Table, parts: &[Bytes]) -> Vec<EntityRecord> {
    let mut records = Vec::new();
    for part in parts.iter().filter_map(|bytes| ExportPart::decode(bytes)) {
        let stored = table.entity(part.id()).ok().flatten();
        if let ExportPart::Record(record) = part {
            records.extend(stored);
            records.push(record);
        }
    }
    records
}

fn cleared_records(table: &Table, body: &[u8]) -> Vec<EntityRecord> {
    prefetch_cleared(table, body);
    next_to_clear(table, body).unwrap_or_default()
}

fn dropping(partition: &Partition, batch: &HandlerBatch) -> Result<Changes, CallError> {
    restore_stamp(partition).ok_or_else(|| CallError::Rejected(ONLY_IN_RESTORE.into()))?;
    // A running handler could send a message after the drop.
    if batch.running_len() > 0 {
        return Err(CallError::Overloaded);
    }
    let mut capacity = 0;
    let mut changes = partition.records.begin_entry(&mut capacity);
    changes.clear(MessageLocation::COLLECTIONS.into_iter().chain([IDS_IN_FILES]))?;
    Ok(changes.finish())
}

/// Deletes the ids of the messages in the outbox and the inbox. A restored message with the same number would otherwise
/// inherit one of these ids.
fn drop_ids(partition: &Partition) -> Result<(), CallError> {
    let deletions: Vec<Row> =
        id_rows(partition.records.table()).map(|row| Row::deletion(row.key())).collect();
    for rows in deletions.chunks(IDS_AT_ONCE) {
        let mut capacity = 0;
        let mut entry = partition.records.begin_entry(&mut capacity);
        entry.write_items(ItemChanges::of(MARKS, rows.iter().cloned()).into(), 0)?;
        partition.lock_log().finish(None, entry.finish())?;
    }
    Ok(())
}

/// The stamp of the restore that is writing its records.
fn restore_stamp(partition: &Partition) -> Option<u128> {
    let restore = partition.lease_guard.restore_pause().restore().filter(|it| it.stage == Stage::Data)?;
    Some(stamp(partition.slot.fence().generation, restore.id))
}

/// Returns true if the current restore has dropped this partition's messages. A message that the restore writes twice
/// is then stored only once, because no handler consumes it in between.
fn has_dropped_messages(partition: &Partition, messages: &MessageStore) -> bool {
    restore_stamp(partition) == Some(messages.marks().restored)
}

/// Returns the changes for a list of parts, and passes those of indexes to `announce`. After `Overloaded` the sender retries.
fn restoring(
    partition: &Partition,
    messages: &MessageStore,
    active: &Activations,
    projections: &mut Projections,
    parts: &[Bytes],
    announce: impl FnOnce(&mut IndexChanges),
) -> Result<Restoring, CallError> {
    let mut capacity = partition.records.free_capacity();
    let mut replaced = Replaced::new();
    let mut moves = Moves::default();
    let mut changes = partition.records.begin_entry(&mut capacity);

    for bytes in parts {
        let part = ExportPart::decode(bytes).ok_or_else(malformed)?;
        // A running handler would overwrite the record.
        if active.is_busy(part.id()) {
            return Err(CallError::Overloaded);
        }

        let stored = partition.records.table().entity(part.id())?;
        // The table doesn't have the earlier parts of this entry yet.
        let present = replaced.get(part.id()).map(|it| &it.record).or(stored.as_ref());

        match part {
            ExportPart::Record(record) => {
                // A resent record has the same mark, and must not delete the items that were written after it (B4).
                if present.is_some_and(|present| present.mark() != record.mark()) {
                    changes.clear(record.collections())?;
                }
                changes.replace_entity(present, &record)?;
                replaced.insert(record.id().to_owned(), Replacement { previous: stored, record });
            }
            ExportPart::SentMessage { change, .. } => {
                if !has_dropped_messages(partition, messages) {
                    return Err(CallError::Rejected(ONLY_IN_RESTORE.into()));
                }
                if !writes::restore_cursor(partition, messages, change, &mut moves) {
                    write_messages(&mut changes, change)?;
                }
            }
            ExportPart::Items { mark, change, .. } => {
                // If the marks differ, the items' record is still in flight, and the sender must retry (B4).
                let owner = present.filter(|present| present.mark() == mark).ok_or(CallError::Overloaded)?;
                collections::decode_items(change, |_, _| {})
                    .filter(|id| owner.owns(*id))
                    .ok_or_else(malformed)?;
                changes.write_items(Payload::Encoded(bytes.slice_ref(change)), change.len())?;
            }
        }
    }

    let mut indexes = index_changes(partition, &replaced);
    announce(&mut indexes);
    indexes.write(&mut changes)?;

    let mut items = Vec::new();
    for Replacement { previous, record } in replaced.values() {
        let entry = &mut Additions { items: &mut items, moves: &mut moves };
        projections.handle_replaced(partition, messages, previous.as_ref(), record, entry);
    }
    for items in items {
        let growth = items.growth();
        changes.write_items(items.into(), growth)?;
    }
    if moves != Moves::default() {
        changes.reserve(moves.growth())?;
    }

    partition.check_capacity(&changes)?;
    Ok(Restoring { changes: changes.finish(), moves, replaced })
}

/// Writes the messages of a part under their numbers.
fn write_messages(changes: &mut Transaction<'_>, change: &[u8]) -> Result<(), CallError> {
    for (location, number, message) in ExportPart::messages_in(change) {
        let row = Row::put(&location.key(number), &[&message]);
        changes.write_items(ItemChanges::of(location.collection(), [row]).into(), change.len())?;
    }
    Ok(())
}

fn index_changes(partition: &Partition, replaced: &Replaced) -> IndexChanges {
    let mut changes = IndexChanges::default();
    for Replacement { previous, record } in replaced.values() {
        if let Ok(kind) = partition.records.kinds().get(record.kind_and_key().0) {
            changes.add_restored(kind, previous.as_ref(), record);
        }
    }
    changes
}

/// The entities that an encoded [`Clear`] deletes.
fn next_to_clear(table: &Table, request: &[u8]) -> Result<Vec<EntityRecord>, CallError> {
    let Clear { after, .. } = Clear::decode(request).ok_or_else(malformed)?;
    let after = std::str::from_utf8(&after).map_err(|_| malformed())?;
    Ok(Clear::take(table.entities("", after), |record| record.as_bytes().len())?)
}
