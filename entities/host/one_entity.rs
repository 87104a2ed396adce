//! A partition's part in the [restore of one entity](tumen_core::entities::backup::one_entity).

mod search;

use std::collections::BTreeSet;

use bytes::Bytes;
use tumen_actors::calls::delivery::{Delivery, PendingReply};
use tumen_actors::codec;
use tumen_actors::replication::NewKeys;
use tumen_core::entities::backup::one_entity::{EntityRestore, Fate, Found, InBackup, Listing, Step};
use tumen_core::entities::effects::{self, Cancellation};
use tumen_core::entities::messages::{DurableMessage, MessageLocation, Moves};
use tumen_core::entities::split_id;
use tumen_core::partitions::request::CallError;
use tumen_core::partitions::session::key_rows::{CopiedKey, has_owner, is_open, message_of_row};
use tumen_core::partitions::session::keys::owners_of_entity;
use tumen_core::table::Row;

use super::EntityHost;
use super::restores::{Restoring, replaced_records};
use crate::handlers::activations::Cause;
use crate::kind::index_functions;
use crate::messages::store::MessageEntry;
use crate::partition::slot::ActivationSlot;
use crate::replies::{encode_reply, malformed};

/// Maximum total length of the messages that a partition lists, in bytes. It leaves space for the rest of the reply.
const LISTED_LEN_MAX: usize = 6 << 20;
/// Upper bound on what a listing adds to a message and its addresses, in bytes.
const LISTED_OVERHEAD: usize = 80;

/// A sent message with its stored bytes.
type Stored = (Found, Bytes);

impl EntityHost {
    /// Reads the rows that a request needs, and test-runs the index functions. Both happen on other threads, because
    /// either could hang the worker.
    pub(super) fn prepare_entity_restore(&self, delivery: Delivery) {
        let Ok(EntityRestore { backup, step }) = codec::decode_body(&delivery.body) else {
            return delivery.reply(Err(malformed()));
        };
        let table = self.partition.records.table().clone();
        let kinds = self.partition.records.kinds().clone();
        self.reads.prefetch_with(delivery, async move {
            let read = table.run(move |table| {
                drop(search::sent_messages(table, &backup.entity, &step));
                drop(table.entity(&backup.entity));
                replaced_records(table, if let Step::Replace { parts, .. } = &step { parts } else { &[] })
            });
            index_functions::try_all(&kinds, &read.await).await;
        });
    }

    /// Lets a request wait for its turn among the entity's calls, if its step needs one.
    pub(super) fn queue_entity_restore(&mut self, delivery: Delivery) {
        let Ok(EntityRestore { backup: InBackup { entity, .. }, step }) = codec::decode_body(&delivery.body)
        else {
            return delivery.reply(Err(malformed()));
        };
        let needs_turn = match step {
            Step::Hold { token, .. } => !self.is_held(&entity, token),
            Step::Replace { hold, .. } => hold.is_none() && self.active.is_busy(&entity),
            Step::Search | Step::Drop(_) | Step::DropAll(_) | Step::Release(_) => false,
        };
        if !needs_turn {
            return self.restore_entity(delivery);
        }

        match self.activate(&entity, split_id(&entity).unwrap_or_default().0) {
            Ok(slot) => {
                self.mailboxes.push_unlimited(&mut self.active[slot], delivery);
                self.advance(slot, true);
            }
            Err(err) => delivery.reply(Err(err)),
        }
    }

    /// Handles a request whose turn has come.
    #[cold]
    pub(super) fn restore_entity(&mut self, mut delivery: Delivery) {
        if let Err(rejection) = self.admit(&delivery) {
            return delivery.reply(Err(rejection));
        }
        let begun = self.partition.lock_log().begin(&mut delivery);
        if let Err(outcome) = begun {
            return delivery.send_outcome(outcome);
        }

        let mut dropped = Vec::new();
        let reply = self.take_step(&delivery.body, &mut dropped).and_then(|listing| encode_reply(&listing));
        if reply.is_err() {
            self.partition.lock_log().abandon(&delivery);
            return delivery.reply(reply);
        }

        let response = Some(PendingReply { delivery, reply });
        if dropped.is_empty() {
            // The reply waits until the entries before it are committed.
            return drop(self.partition.lock_log().finish(response, Default::default()));
        }

        // The reply shares its entry with the deletions, so a retry after a failover learns what was dropped.
        let entry =
            MessageEntry { answer: response, moves: self.dropping(&dropped), ..MessageEntry::default() };
        let logged = self.messages.log(&mut self.partition.lock_log(), entry);
        if logged.is_ok() {
            self.handle_dropped(&dropped);
        }
    }

    /// Performs one step of the restore, and returns the reply. The messages that the reply lists as dropped are added
    /// to `dropped`.
    fn take_step(&mut self, body: &[u8], dropped: &mut Vec<Stored>) -> Result<Option<Listing>, CallError> {
        let EntityRestore { backup, step } = codec::decode_body(body).map_err(|_| malformed())?;
        let slot = self.active.find(&backup.entity);
        if let Step::Release(token) = step {
            if let Some(slot) = slot.filter(|_| self.is_held(&backup.entity, token)) {
                self.active[slot].running = None;
                self.advance(slot, true);
            }
            return Ok(None);
        }

        // The search comes first, so that its errors leave the entity unchanged.
        let mut found = self.find_messages(&backup, &step)?;
        match step {
            Step::Search | Step::Release(_) => {}
            Step::Hold { token, within } => {
                if let Some(slot) = slot {
                    let until = self.partition.now.instant + within;
                    self.active[slot].running = Some(Cause::Held { token, until });
                }
            }
            Step::Replace { hold: Some(token), .. } if !self.is_held(&backup.entity, token) => {
                return Ok(None);
            }
            Step::Replace { parts, keys, .. } => {
                // Only a free entity can be replaced.
                let hold = slot.and_then(|slot| self.active[slot].running.take());
                let replaced = self.replace_entity(&backup, &parts, keys, &found);
                if let Some(slot) = slot {
                    self.active[slot].running = hold;
                }
                replaced?;
            }
            Step::Drop(_) | Step::DropAll(_) => {
                found.retain(|(it, _)| it.fate == Fate::RolledBack);
                for (it, _) in &mut found {
                    it.fate = if self.may_have_run(it) { Fate::DroppedAfterAttempt } else { Fate::Dropped };
                }
                dropped.clone_from(&found);
            }
        }
        self.listing(&backup, found).map(Some)
    }

    /// Returns whether the entity is still paused under this token, so that no handler has started since.
    fn is_held(&self, entity: &str, token: u64) -> bool {
        match self.active.get(entity) {
            Some(it) => matches!(it.running, Some(Cause::Held { token: held, .. }) if held == token),
            // This program has no handlers for it.
            None => self.partition.records.kinds().get(split_id(entity).unwrap_or_default().0).is_err(),
        }
    }

    /// Frees a busy entity if it is only paused for a restore, and that pause has expired. Returns whether the entity
    /// is free.
    #[inline]
    pub(super) fn expire_hold(&mut self, slot: ActivationSlot) -> bool {
        let Some(Cause::Held { until, .. }) = self.active[slot].running else { return false };
        if self.partition.now.instant < until && self.active[slot].stop.is_none() {
            self.schedule.set_check(&mut self.active, slot, Some(until));
            return false;
        }
        self.active[slot].running = None;
        true
    }

    fn replace_entity(
        &mut self,
        backup: &InBackup,
        parts: &[Bytes],
        mut keys: Option<Vec<CopiedKey>>,
        found: &[Stored],
    ) -> Result<(), CallError> {
        // Keep the idempotency key of a client's message while the message is waiting. Otherwise a retry would store
        // the message a second time.
        let posted = posted_in(found);
        let mut deleted = Vec::new();
        if let Some(keys) = &mut keys {
            let [of_calls, mut of_messages] = self.keys_of(&backup.entity);
            of_messages.retain(|row| match message_of_row(row) {
                Some(id) => !posted.contains(&Some(id)),
                None => posted.is_empty(),
            });
            deleted = [of_calls, of_messages].concat();

            // A message that has been handled since the backup is rolled back, so its client must be able to send it again.
            let is_rolled_back = |id| backup.ids.contains(&id) && !posted.contains(&Some(id));
            keys.retain(|key| !key.message().is_some_and(is_rolled_back));
        }
        let keys = keys.as_deref().map(|keys| NewKeys { deleted: &deleted, keys });

        let Restoring { changes, moves, replaced } = self.plan_parts(parts)?;
        let entry = MessageEntry { answer: None, changes, moves, receiver: effects::PREFIX, keys };
        self.messages.log(&mut self.partition.lock_log(), entry)?;
        self.handle_replaced(&replaced);
        Ok(())
    }

    /// The rows of an entity's idempotency keys: those of its calls, and those of the messages that clients have sent it.
    /// An open key has nothing to roll back.
    fn keys_of(&self, entity: &str) -> [Vec<Row>; 2] {
        let (kind, key) = split_id(entity).unwrap_or_default();
        let reader = self.partition.records.table().read();
        owners_of_entity(kind, key).map(|owner| {
            reader.keys_at_end().filter(|row| has_owner(row, owner) && !is_open(row)).cloned().collect()
        })
    }

    fn find_messages(&self, backup: &InBackup, step: &Step) -> Result<Vec<Stored>, CallError> {
        let table = self.partition.records.table();
        let index = self.partition.slot.fence().partition.index;
        let mut all = Vec::new();
        for (location, number, bytes) in search::sent_messages(table, &backup.entity, step)? {
            let Some(message) = DurableMessage::decode(&bytes) else { continue };
            let Some(mut found) = Found::of(&backup.entity, location, number, &message) else { continue };
            found.partition = Some(index);

            let is_discarded = self.messages.shared.effects().get(number).is_some_and(|it| it.drops_result);
            let has_arrived = location == MessageLocation::Outbox(index)
                && found.is_accepted(&self.messages.marks().accepted);
            if is_discarded || has_arrived {
                continue;
            }

            let running = self.active.get(message.to).and_then(|receiver| receiver.running.as_ref());
            let is_taken = matches!(running, Some(Cause::SentMessage(taken)) if taken.number == number);
            found.fate = if matches!(step, Step::DropAll(_)) {
                found.fate_if_unwanted(is_taken)
            } else {
                backup.judge(&found, is_taken)
            };
            all.push((found, bytes));
        }
        Ok(all)
    }

    fn listing(&self, backup: &InBackup, found: Vec<Stored>) -> Result<Listing, CallError> {
        let record = self.partition.records.table().entity(&backup.entity)?;
        let mut has_unknown_keys = false;
        if record.is_some() && (backup.has_posted || !posted_in(&found).is_empty()) {
            let [_, of_messages] = self.keys_of(&backup.entity);
            has_unknown_keys = of_messages.iter().any(|row| message_of_row(row).is_none());
        }

        // List the rolled-back messages first. If the list is too long, each further restore can then drop more of
        // them.
        let (mut found, others): (Vec<_>, Vec<_>) =
            found.into_iter().map(|(it, _)| it).partition(|it| it.fate == Fate::RolledBack);
        found.extend(others);
        let mut len = 0;
        found.retain(|it| {
            len += LISTED_OVERHEAD + it.sent_message.len() + it.sender.len() + it.receiver.len();
            len <= LISTED_LEN_MAX
        });

        Ok(Listing {
            found,
            is_truncated: len > LISTED_LEN_MAX,
            accepted: self.messages.marks().accepted.clone(),
            reminders: record.map(|record| record.reminders()).unwrap_or_default(),
            has_unknown_keys,
        })
    }

    /// Returns whether a message belongs to an effect that may already have acted.
    fn may_have_run(&self, found: &Found) -> bool {
        let effects = self.messages.shared.effects();
        found.receiver.is_empty() && effects.get(found.number).is_none_or(|it| it.progress.may_have_run())
    }

    fn dropping(&self, dropped: &[Stored]) -> Moves {
        let mut moves = Moves::default();
        for (Found { location, number, id, sender, .. }, bytes) in dropped {
            if *location == MessageLocation::Inbox && DurableMessage::is_effect(bytes) {
                let target = &format!("{:x}", id.unwrap_or_default());
                let cancellation = Cancellation { entity: sender, target, drops_results: true };
                moves.added.push((MessageLocation::Inbox, cancellation.encode(self.partition.unix())));
            } else {
                moves.removed.push((*location, *number));
            }
        }
        moves
    }

    /// Updates the in-memory state after the deletion of these messages was logged.
    fn handle_dropped(&mut self, dropped: &[Stored]) {
        for (Found { location, number, .. }, bytes) in dropped {
            if let MessageLocation::Delayed(_) = location {
                self.messages.shared.delayed().remove(bytes);
            } else if let Some(message) =
                DurableMessage::decode(bytes).filter(|_| *location == MessageLocation::Inbox)
            {
                self.messages.inboxes.remove(message.to, *number);
                // No handler finishes here, so nothing else would start the receiver's next message.
                self.messages.inboxes.defer(message.to);
            }
        }
    }
}

/// The identities of the messages that clients have sent.
fn posted_in(found: &[Stored]) -> BTreeSet<Option<u128>> {
    found.iter().filter(|(it, _)| it.sender.is_empty()).map(|(it, _)| it.id).collect()
}
