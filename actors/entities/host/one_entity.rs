//! A partition's share of the [restore of one entity](tumen_core::entities::backup::one_entity).

use std::ops::Bound::Unbounded;

use bytes::Bytes;
use tumen_core::entities::backup::one_entity::{EntityRestore, Fate, Pending, Waiting};
use tumen_core::entities::effects::{self, Cancellation};
use tumen_core::entities::messages::{Letter, Moves, Number, Tray};
use tumen_core::entities::split_id;
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::partitions::session::keys::owners_of_entity;

use super::EntityHost;
use super::restores::{Restoring, replaced_records};
use crate::calls::delivery::{Answer, Delivery};
use crate::codec;
use crate::entities::handlers::activations::Cause;
use crate::entities::kind::index_functions;
use crate::entities::messages::store::{MOVED_AT_ONCE, MessageEntry, letters};
use crate::entities::replies::{encode_reply, malformed};
use crate::replication::NewKeys;

/// Number of messages and effects that a partition lists. It drops further ones without listing them.
const LISTED_MAX: usize = 10_000;

/// A message or an effect with its place.
struct Found {
    pending: Pending,
    tray: Tray,
    number: Number,
    bytes: Bytes,
}

impl Found {
    /// The entity in whose inbox it waits. Empty for all others.
    fn inbox(&self) -> &str {
        if self.tray == Tray::Inbox { &self.pending.to } else { "" }
    }
}

impl EntityHost {
    /// Reads the rows that a request needs, and tries the index functions, because the worker must not hang in either.
    pub(super) fn prepare_entity_restore(&self, delivery: Delivery) {
        let Ok(EntityRestore { parts, .. }) = codec::decode_body(&delivery.body) else {
            return delivery.reply(Err(malformed()));
        };
        let table = self.partition.records.table().clone();
        let kinds = self.partition.records.kinds().clone();
        self.reads.prefetch_with(delivery, async move {
            table.run(|table| letters(table, Tray::DELAYED, Unbounded).for_each(drop)).await;
            let records = table.run(move |table| replaced_records(table, &parts)).await;
            index_functions::try_all(&kinds, &records).await;
        });
    }

    /// Lets a request wait for its turn among the entity's calls, if it replaces the entity.
    pub(super) fn queue_entity_restore(&mut self, delivery: Delivery) {
        let request = codec::decode_body::<EntityRestore>(&delivery.body).unwrap_or_default();
        match self.active.find(&request.id) {
            Some(place) if !request.parts.is_empty() => {
                self.mailboxes.push_unlimited(&mut self.active[place], delivery);
                self.advance(place, true);
            }
            _ => self.restore_entity(delivery),
        }
    }

    /// Answers a request whose turn has come.
    #[cold]
    pub(super) fn restore_entity(&mut self, mut delivery: Delivery) {
        if let Err(refusal) = self.admit(&delivery) {
            return delivery.reply(Err(refusal));
        }
        let begun = self.partition.lock_log().begin(&mut delivery);
        if let Err(outcome) = begun {
            return delivery.send_outcome(outcome);
        }

        let reply = self.replace_and_sweep(&delivery.body);
        let mut log = self.partition.lock_log();
        if reply.is_err() {
            log.abandon(&delivery);
            drop(log);
            return delivery.reply(reply);
        }
        // The reply waits until the entries before it are committed. It has no changes, so the log can't reject it for its size.
        drop(log.finish(Some(Answer { delivery, reply }), Default::default()));
    }

    fn replace_and_sweep(&mut self, body: &[u8]) -> Reply {
        let request: EntityRestore = codec::decode_body(body).map_err(|_| malformed())?;
        // The search comes first, so that its errors leave the entity unchanged.
        let mut found = self.find_letters(&request)?;
        if !request.parts.is_empty() {
            self.replace_entity(&request)?;
        }

        if request.drops {
            let mut unwanted: Vec<_> =
                found.iter_mut().filter(|it| it.pending.fate == Fate::RolledBack).collect();
            for same_inbox in unwanted.chunk_by_mut(|one, next| one.inbox() == next.inbox()) {
                same_inbox.chunks_mut(MOVED_AT_ONCE).for_each(|chunk| self.drop_letters(chunk));
            }
        }
        let pending = found.into_iter().map(|it| it.pending).take(LISTED_MAX).collect();
        encode_reply(&Waiting { at: self.partition.unix(), pending })
    }

    fn replace_entity(&mut self, request: &EntityRestore) -> Result<(), CallError> {
        let (kind, key) = split_id(&request.id).ok_or_else(malformed)?;
        let owners = owners_of_entity(kind, key);
        let keys = request.keys.as_deref().map(|keys| NewKeys { owners: &owners, keys });

        let Restoring { changes, moves, replaced } = self.plan_parts(&request.parts)?;
        let entry = MessageEntry { answer: None, changes, moves, receiver: effects::PREFIX, keys };
        self.messages.log(&mut self.partition.lock_log(), entry)?;
        self.handle_replaced(&replaced);
        Ok(())
    }

    fn find_letters(&self, request: &EntityRestore) -> Result<Vec<Found>, CallError> {
        let table = self.partition.records.table();
        let trays = [Tray::OUTBOX, Tray::INBOX, Tray::DELAYED];
        let mut found = Vec::new();
        for stored in trays.into_iter().flat_map(|tray| letters(table, tray, Unbounded)) {
            let (tray, number, bytes) = stored?;
            let Some(letter) = Letter::decode(&bytes) else { continue };
            if self.messages.shared.effects().get(number).is_some_and(|effect| effect.drops_result) {
                continue;
            }

            let running = self.active.get(letter.to).and_then(|receiver| receiver.running.as_ref());
            let is_taken = matches!(running, Some(Cause::Letter(taken)) if taken.number == number);
            if let Some(pending) = request.judge(tray, &letter, is_taken) {
                found.push(Found { pending, tray, number, bytes });
            }
        }
        Ok(found)
    }

    /// Drops letters of one inbox, or of none, in one log entry. If the log rejects the entry, their fates stay as they are.
    fn drop_letters(&mut self, letters: &mut [&mut Found]) {
        let mut moves = Moves::default();
        for Found { tray, number, bytes, .. } in letters.iter().map(|it| &**it) {
            let Some(letter) = Letter::decode(bytes) else { continue };
            if let Some(id) = effects::id_of(letter.to).filter(|_| effects::is_effect(letter.to)) {
                let cancellation =
                    Cancellation { entity: letter.from, target: &format!("{id:x}"), drops_results: true };
                moves.added.push((Tray::Inbox, cancellation.encode(self.partition.unix())));
            } else {
                moves.removed.push((*tray, *number));
            }
        }

        let inbox = letters[0].inbox().to_owned();
        if self.messages.log_moves(&self.partition, moves, &inbox).is_err() {
            return;
        }
        // No handler ends here, so nothing else would let the receiver's next letter begin.
        self.messages.inboxes.defer(&inbox);

        for Found { pending, tray, number, bytes } in letters.iter_mut().map(|it| &mut **it) {
            if let Tray::Delayed(_) = tray {
                self.messages.shared.delayed().remove(bytes);
            }
            let may_have_run =
                self.messages.shared.effects().get(*number).is_some_and(|it| it.progress.may_have_run());
            pending.fate = if may_have_run { Fate::DroppedAfterAttempt } else { Fate::Dropped };
        }
    }
}
