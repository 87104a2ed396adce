//! Replaces entities by the [parts](tumen_core::entities::export) of a backup.

use std::collections::BTreeMap;

use bytes::Bytes;
use tumen_core::cluster::format::needs_upgrade;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::export::ExportPart;
use tumen_core::partitions::entry::Changes;
use tumen_core::partitions::request::CallError;
use tumen_core::table::collections;

use super::EntityHost;
use crate::codec;
use crate::entities::store::malformed;
use crate::partitions::delivery::Delivery;
use crate::partitions::state_machine::DurableLog;

/// The former and the new record of each entity.
type Replaced = BTreeMap<String, (Option<EntityRecord>, EntityRecord)>;

impl EntityHost {
    pub(super) fn handle_restore(&mut self, mut delivery: Delivery) {
        let (changes, replaced) =
            match self.check_first_entity().and_then(|()| self.restoring(&delivery.body)) {
                Ok(restoring) => restoring,
                Err(why) => return delivery.reply(Err(why)),
            };
        let mut log = self.services.log.lock(self.now.1);
        if let Err(outcome) = log.begin(&mut delivery) {
            return delivery.send_outcome(outcome);
        }
        let logged = log.finish(Some((delivery, Ok(Bytes::new()))), changes, None);
        drop(log);
        for (id, (former, record)) in replaced.into_iter().filter(|_| logged.is_ok()) {
            self.active.find(&id).into_iter().for_each(|place| self.remove(place));
            self.records.handle_logged(former.as_ref(), &record);
            self.records.check_readable(Some(&record).filter(|record| !record.is_deletion()));
        }
    }

    /// Returns the changes for a list of parts. After `Overloaded` the sender retries.
    fn restoring(&self, body: &[u8]) -> Result<(Changes, Replaced), CallError> {
        let parts: Vec<Bytes> = codec::decode_body(body).map_err(|_| malformed())?;
        let (mut room, mut replaced) = (self.records.room(), Replaced::new());
        let mut changes = self.records.begin_entry(&mut room);
        for bytes in &parts {
            let part = ExportPart::decode(bytes).ok_or_else(malformed)?;
            // A running handler would overwrite the record.
            if self.is_busy(part.id()) {
                return Err(CallError::Overloaded);
            }
            let stored = self.records.read().entity(part.id()).cloned();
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
        Ok((changes.finish(), replaced))
    }
}
