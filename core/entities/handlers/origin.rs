//! Gives work that runs again after a restore the same ids as the first time.
//!
//! A backup has a bill that is due at noon. The original cluster charges it, and the restored one does so again. The payment
//! provider can drop the second charge only if both have one id. So a handler that runs for stored work has an *origin*, and
//! derives the ids of its effects and messages from it:
//!
//! ```text
//!  schedule "bill", due 12:00 ─▶ origin ─┬─▶ id of the first charge(10) ─▶ origin of the handler of its result ─▶ ..
//!                                        ├─▶ id of the second charge(10)
//!                                        ├─▶ id of the first message pay(10) to payer/7 ─▶ origin of that handler ─▶ ..
//!                                        └─▶ origin of the schedule "remind" that the handler sets ─▶ ..
//! ```
//!
//! Each origin commits at most once in the history of a cluster, so no two effects share an id. The origin of a request with an
//! idempotency key is that key and the time of its first use, which the restore of one entity keeps. Any other call has no
//! origin: its ids are random.
//!
//! A reminder that a call has set is identified by its due time. One that stored work has set is due at another time when that
//! work runs again, so its origin is stored. It is an item in a collection of the entity, which a version that doesn't know it
//! deletes with the entity's next change.
//!
//! ```text
//!  key: the reminder's name      value: origin (u128) · first due time (u64)
//! ```

use bytes::Buf;
use twox_hash::XxHash3_128;

use crate::partitions::identity::KeyDigest;
use crate::table::CollectionId;
use crate::table::entities::{EntityRecord, Reminder};
use crate::{SortedMap, UnixMillis};

/// Beginning of the id of each collection of origins.
const PREFIX: [u8; 6] = *b"origin";

/// The stored work for which a handler runs, and the ids that it has derived so far.
#[derive(Clone, Debug)]
pub struct Origin {
    seed: u128,
    /// By the hash of a subject. Equal subjects are numbered, and others may come in any order.
    counts: SortedMap<u128, u32>,
}

impl Origin {
    /// The origin of a reminder of this entity that is due at this time.
    pub fn of_reminder(entity: &str, name: &str, due: UnixMillis) -> Self {
        Self::of(&[b"reminder", entity.as_bytes(), name.as_bytes(), &due.0.to_le_bytes()])
    }

    /// The origin of the next run of a reminder for which [`Self::next_reminder`] has returned this item.
    pub fn of_stored(mut item: &[u8], reminder: &Reminder) -> Option<Self> {
        let seed = item.try_get_u128_le().ok()?;
        let first_due = item.try_get_u64_le().ok()?;
        // Without a plan, the time of a single reminder changes with each retry.
        let offset_ms = if reminder.repeats() { reminder.run_time().0.wrapping_sub(first_due) } else { 0 };
        Some(Self::of(&[b"run", &seed.to_le_bytes(), &offset_ms.to_le_bytes()]))
    }

    /// The origin of a message for this entity.
    pub fn of_durable_message(entity: &str, id: u128) -> Self {
        Self::of(&[b"letter", entity.as_bytes(), &id.to_le_bytes()])
    }

    /// The origin of a request with an idempotency key.
    pub fn of_key(own_key: KeyDigest, first_use: UnixMillis) -> Self {
        Self::of(&[b"key", &own_key.0.to_le_bytes(), &first_use.0.to_le_bytes()])
    }

    fn of(parts: &[&[u8]]) -> Self {
        Self { seed: hash(parts), counts: SortedMap::new() }
    }

    /// Returns the id of the next effect with this name and this fingerprint of its parameters.
    pub fn next_effect(&mut self, name: &str, parameters: u64) -> u128 {
        self.next(hash(&[b"effect", name.as_bytes(), &parameters.to_le_bytes()]))
    }

    /// Returns the id of the next message with this name and this fingerprint of its parameters, for this entity.
    pub fn next_message_id(&mut self, name: &str, to: &str, parameters: u64) -> u128 {
        self.next(hash(&[b"letter", name.as_bytes(), to.as_bytes(), &parameters.to_le_bytes()]))
    }

    /// Returns the item to store for a reminder that was just set. `subject` is the fingerprint of its name and its message.
    pub fn next_reminder(&mut self, subject: u64, reminder: &Reminder) -> Vec<u8> {
        let seed = self.next(hash(&[b"reminder", &subject.to_le_bytes()]));
        [&seed.to_le_bytes()[..], &reminder.due.0.to_le_bytes()].concat()
    }

    fn next(&mut self, subject: u128) -> u128 {
        let count = self.counts.entry(subject).or_default();
        *count += 1;
        hash(&[&self.seed.to_le_bytes(), &subject.to_le_bytes(), &count.to_le_bytes()])
    }
}

/// Returns the id of a new collection of origins.
pub fn new_collection(random: u128) -> CollectionId {
    let mut id = random.to_le_bytes();
    id[..PREFIX.len()].copy_from_slice(&PREFIX);
    CollectionId(id)
}

/// Returns whether this collection has the origins of reminders.
pub fn holds_origins(collection: CollectionId) -> bool {
    collection.0.starts_with(&PREFIX)
}

/// The collection with the origins of an entity's reminders, if it has one.
#[inline]
pub fn collection_of(record: &EntityRecord) -> Option<CollectionId> {
    record.has_collections().then(|| record.collections().find(|id| holds_origins(*id)))?
}

/// Other systems store these ids, so this must never change.
fn hash(parts: &[&[u8]]) -> u128 {
    let mut bytes = Vec::new();
    for part in parts {
        bytes.extend((part.len() as u64).to_le_bytes());
        bytes.extend_from_slice(part);
    }
    XxHash3_128::oneshot(&bytes)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::*;
    use crate::table::entities::{Calendar, Reminders};

    fn noon() -> Origin {
        Origin::of_reminder("customer/7", "bill", UnixMillis(12))
    }

    #[test]
    fn the_order_of_different_effects_changes_no_id() {
        let mut one = noon();
        let small = one.next_effect("charge", 1);
        let large = one.next_effect("charge", 2);

        let mut other = noon();
        assert_eq!(other.next_effect("charge", 2), large);
        assert_eq!(other.next_effect("charge", 1), small);
    }

    /// The id of an effect in each of the first two runs of a reminder that is set at this time.
    fn ids_of_runs(set_at: u64, subject: u64) -> [u128; 2] {
        let mut reminders = Reminders::default();
        reminders.set(UnixMillis(set_at), "bill", Duration::from_secs(60), true).unwrap();
        let item = noon().next_reminder(subject, reminders.first().unwrap());

        std::array::from_fn(|_| {
            let due = Calendar { now: reminders.first().unwrap().due, read_cron: |_| None };
            reminders.handle_failed(due);
            let id = Origin::of_stored(&item, reminders.first().unwrap()).unwrap().next_effect("charge", 1);
            reminders.handle_fired(due);
            id
        })
    }

    #[test]
    fn the_runs_of_a_chained_reminder_keep_their_ids_at_another_time() {
        let [first, second] = ids_of_runs(12, 1);
        assert_ne!(first, second);
        assert_eq!(ids_of_runs(987_654, 1), [first, second]);
        assert_ne!(ids_of_runs(12, 2)[0], first);
    }

    #[test]
    fn different_effects_share_no_id() {
        let mut first = noon();
        let ids = [
            first.next_effect("charge", 1),
            first.next_effect("charge", 1),
            first.next_effect("charge", 2),
            first.next_effect("mail", 1),
            first.next_message_id("charge", "payer/7", 1),
            noon().next_message_id("charge", "payer/7", 2),
            Origin::of_reminder("customer/8", "bill", UnixMillis(12)).next_effect("charge", 1),
            Origin::of_reminder("customer/7", "fee", UnixMillis(12)).next_effect("charge", 1),
            Origin::of_reminder("customer/7", "bill", UnixMillis(13)).next_effect("charge", 1),
            Origin::of_durable_message("customer/7", 12).next_effect("charge", 1),
        ];
        assert_eq!(BTreeSet::from(ids).len(), ids.len());
    }
}
