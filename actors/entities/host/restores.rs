//! Replaces entities by the [parts](tumen_core::entities::export) of a backup.

use std::collections::BTreeMap;

use bytes::Bytes;
use tumen_core::cluster::format::needs_upgrade;
use tumen_core::cluster::restore::{Clear, Stage};
use tumen_core::entities::EntityRecord;
use tumen_core::entities::export::ExportPart;
use tumen_core::entities::mail::requests::stamp;
use tumen_core::entities::mail::{Moves, Tray};
use tumen_core::partitions::entry::Changes;
use tumen_core::partitions::request::CallError;
use tumen_core::table::collections;

use super::EntityHost;
use crate::calls::delivery::Delivery;
use crate::calls::state_machine::DurableLog;
use crate::codec;
use crate::entities::store::malformed;
use crate::table::Table;

const ONLY_IN_RESTORE: &str = "messages are replaced only by a restore that has paused the application and dropped the \
    waiting ones; nothing changed; use `tumen restore` of version 0.1.2 or later";

/// The former and the new record of each entity.
type Replaced = BTreeMap<String, (Option<EntityRecord>, EntityRecord)>;

impl EntityHost {
    pub(super) fn handle_restore(&mut self, delivery: Delivery) {
        let read_records = |table: &Table, body: &[u8]| {
            if table.read().has_files() {
                let parts: Vec<Bytes> = codec::decode_body(body).unwrap_or_default();
                let mut parts = parts.iter().filter_map(|bytes| ExportPart::decode(bytes));
                drop(parts.try_for_each(|part| table.entity(part.id()).map(drop)));
            }
        };
        self.handle_after_reading(delivery, read_records, Self::write_parts);
    }

    /// Answers a [`Clear`].
    pub(super) fn handle_clear(&mut self, delivery: Delivery) {
        let read_records = |table: &Table, body: &[u8]| {
            for record in next_to_clear(table, body).unwrap_or_default() {
                drop(table.entity(record.id()));
            }
        };
        self.handle_after_reading(delivery, read_records, Self::clear_entities);
    }

    fn clear_entities(&mut self, delivery: Delivery) {
        // A running handler could store an entity behind the cursor.
        if !self.running.is_empty() {
            return delivery.reply(Err(CallError::Overloaded));
        }
        let records = match next_to_clear(self.records.table(), &delivery.body) {
            Ok(records) => records,
            Err(why) => return delivery.reply(Err(why)),
        };
        let deletion = |record: &EntityRecord| Bytes::from_owner(EntityRecord::deletion(record.id()));
        let deletions: Vec<Bytes> = records.iter().map(deletion).collect();
        let last = records.last().map(|record| record.id().to_owned()).unwrap_or_default();
        self.log_parts(delivery, &deletions, last.into());
    }

    fn write_parts(&mut self, delivery: Delivery) {
        match codec::decode_body::<Vec<Bytes>>(&delivery.body) {
            Ok(parts) => self.log_parts(delivery, &parts, Bytes::new()),
            Err(_) => delivery.reply(Err(malformed())),
        }
    }

    fn log_parts(&mut self, mut delivery: Delivery, parts: &[Bytes], reply: Bytes) {
        let (changes, replaced) = match self.check_first_entity().and_then(|()| self.restoring(parts)) {
            Ok(restoring) => restoring,
            Err(why) => return delivery.reply(Err(why)),
        };
        let mut log = self.services.log.lock(self.now.1);
        if let Err(outcome) = log.begin(&mut delivery) {
            return delivery.send_outcome(outcome);
        }
        let logged = log.finish(Some((delivery, Ok(reply))), changes, None);
        drop(log);
        // Letters are read again once, when the restore has written all of them.
        if self.has_dropped_letters() {
            (self.is_mail_stale, self.mail.is_active) = (true, true);
        }
        for (id, (former, record)) in replaced.into_iter().filter(|_| logged.is_ok()) {
            self.active.find(&id).into_iter().for_each(|place| self.remove(place));
            self.records.handle_logged(former.as_ref(), &record);
            self.records.check_readable(Some(&record).filter(|record| !record.is_deletion()));
            self.wake_watches(&id);
        }
    }

    /// Drops all letters, so that those of a backup can take their place.
    pub(super) fn handle_drop_all(&mut self, mut delivery: Delivery) {
        let changes = match self.dropping() {
            Ok(changes) => changes,
            Err(why) => return self.reject(delivery, why),
        };
        let marks = self.mail.marks.for_restore(self.restore_stamp().unwrap_or_default());
        let mut log = self.services.log.lock(self.now.1);
        if let Err(outcome) = log.begin(&mut delivery) {
            return delivery.send_outcome(outcome);
        }
        let request = Some((delivery, Ok(Bytes::new())));
        let moves = Moves { marks, ..Moves::default() };
        let logged = self.mail.log(&mut log, request, (changes, None), (moves, ""));
        drop(log);
        if logged.is_ok() {
            self.reload_mail();
        }
    }

    fn dropping(&self) -> Result<Changes, CallError> {
        self.check_first_entity()?;
        self.restore_stamp().ok_or_else(|| CallError::Rejected(ONLY_IN_RESTORE.into()))?;
        // A running handler would send afterwards.
        if !self.running.is_empty() || !self.services.log.has_tables() {
            return Err(CallError::Overloaded);
        }
        let mut room = 0;
        let mut changes = self.records.begin_entry(&mut room);
        collections::clear(Tray::COLLECTIONS).map_or(Ok(()), |change| changes.push(change.into(), 0))?;
        Ok(changes.finish())
    }

    /// The stamp of the restore that is writing its records.
    fn restore_stamp(&self) -> Option<u128> {
        let restore =
            self.services.lease_guard.restore_pause().restore().filter(|it| it.stage == Stage::Data)?;
        Some(stamp(self.services.slot.fence().generation, restore.id))
    }

    /// True if the present restore has dropped this partition's letters. A letter that it writes twice is then stored once,
    /// because no handler takes it in between.
    fn has_dropped_letters(&self) -> bool {
        self.restore_stamp() == Some(self.mail.marks.restored)
    }

    /// Returns the changes for a list of parts. After `Overloaded` the sender retries.
    fn restoring(&self, parts: &[Bytes]) -> Result<(Changes, Replaced), CallError> {
        let mut room = self.records.room();
        let mut replaced = Replaced::new();
        let mut changes = self.records.begin_entry(&mut room);
        for bytes in parts {
            let part = ExportPart::decode(bytes).ok_or_else(malformed)?;
            // A running handler would overwrite the record.
            if self.is_busy(part.id()) {
                return Err(CallError::Overloaded);
            }
            let stored = self.records.table().entity(part.id())?;
            let present = replaced.get(part.id()).map(|(_, record)| record).or(stored.as_ref());
            match part {
                ExportPart::Record(record) => {
                    if record.has_collections() && !self.services.log.has_tables() {
                        return Err(CallError::Rejected(needs_upgrade("a backup with collections")));
                    }
                    if present.is_some_and(|present| present.mark() != record.mark())
                        && let Some(change) = collections::clear(record.collections())
                    {
                        changes.push(change.into(), 0)?;
                    }
                    changes.replace(present, &record)?;
                    replaced.insert(record.id().to_owned(), (stored, record));
                }
                ExportPart::Letter { change, .. } => {
                    if !self.services.log.has_tables() {
                        return Err(CallError::Rejected(needs_upgrade("a backup with messages")));
                    }
                    if !self.has_dropped_letters() {
                        return Err(CallError::Rejected(ONLY_IN_RESTORE.into()));
                    }
                    changes.push(bytes.slice_ref(change), change.len())?;
                }
                ExportPart::Items { mark, change, .. } => {
                    // Their record is still on its way.
                    let owner =
                        present.filter(|present| present.mark() == mark).ok_or(CallError::Overloaded)?;
                    collections::decode_items(change, |_, _| {})
                        .filter(|id| owner.owns(*id))
                        .ok_or_else(malformed)?;
                    changes.push(bytes.slice_ref(change), change.len())?;
                }
            }
        }
        changes.check_room(&self.services.log)?;
        Ok((changes.finish(), replaced))
    }
}

/// The entities that an encoded [`Clear`] deletes.
fn next_to_clear(table: &Table, request: &[u8]) -> Result<Vec<EntityRecord>, CallError> {
    let Clear { after, .. } = Clear::decode(request).ok_or_else(malformed)?;
    let after = std::str::from_utf8(&after).map_err(|_| malformed())?;
    Ok(Clear::take(table.entities("", after), |record| record.as_bytes().len())?)
}
