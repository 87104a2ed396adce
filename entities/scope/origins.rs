//! Stores the [origins](tumen_core::entities::handlers::origin) of the reminders that a handler sets, as items of the entity.

use tumen_actors::clock::random_u128;
use tumen_actors::table::TableError;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::handlers::origin::{self, Origin};
use tumen_core::table::collections::ItemChanges;
use tumen_core::table::{CollectionId, Row};

use super::EntityScope;

impl EntityScope {
    /// Records that the present handler has set the reminder with this stored name. `subject` returns a fingerprint of the
    /// reminder's purpose.
    pub fn record_reminder(&mut self, name: &str, subject: &dyn Fn() -> Option<u64>) {
        let origin = self.outgoing.origin.as_mut();
        let item =
            origin.and_then(|origin| Some(origin.next_reminder(subject()?, self.reminders.get(name)?)));
        let row = match item {
            Some(item) => Row::put(name.as_bytes(), &[&item]),
            // This reminder has no origin to derive ids from. Delete any origin that is stored under its name, or its
            // handler would repeat the ids of the reminder that it replaces.
            None if self.outgoing.origins.is_some() || self.outgoing.produced.is_some() => {
                Row::deletion(name.as_bytes())
            }
            None => return,
        };
        let origins = &mut self.outgoing.produced.get_or_insert_default().origins;
        origins.retain(|earlier| earlier.key() != row.key());
        origins.push(row);
    }

    /// Gives the handler of this entity's first reminder the origin that was stored with the reminder, if there is one.
    pub(crate) async fn load_origin(&mut self, stored: &EntityRecord) -> Result<(), TableError> {
        let Some(collection) = self.outgoing.origins else { return Ok(()) };
        let reminders = stored.reminders();
        let Some(fired) = reminders.first() else { return Ok(()) };

        let name = fired.name.clone();
        let item = self.table.fetch(move |table| table.item(collection, name.as_bytes())).await?;
        if let Some(origin) = item.and_then(|item| Origin::of_stored(item.value(), fired)) {
            self.outgoing.origin = Some(Box::new(origin));
        }
        Ok(())
    }

    /// Returns the collection of origins after a handler that has written these rows, if the entity needs one. Adds its changes
    /// to `items`.
    pub(crate) fn write_origins(
        &self,
        stored: Option<&EntityRecord>,
        mut rows: Vec<Row>,
        items: &mut Vec<ItemChanges>,
    ) -> Option<CollectionId> {
        self.reminders.first()?;
        let is_set = |name: &[u8]| self.reminders.iter().any(|reminder| reminder.name.as_bytes() == name);
        rows.retain(|row| is_set(row.key()));

        let collection = if let Some(collection) = self.outgoing.origins {
            let previous = stored?.reminders();
            let removed =
                previous.iter().map(|reminder| reminder.name.as_bytes()).filter(|name| !is_set(name));
            rows.extend(removed.map(Row::deletion));
            collection
        } else {
            rows.retain(|row| !row.is_deletion());
            rows.first()?;
            origin::new_collection(random_u128())
        };

        if !rows.is_empty() {
            items.push(ItemChanges::of(collection, rows));
        }
        Some(collection)
    }
}
