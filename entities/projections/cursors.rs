//! Computes the log changes for the effects that store the [cursors](Cursor) of projections.
//!
//! Handlers, rebuild rounds and attempts all change cursors. So each change is computed from the current cursor, and
//! must be logged before the worker computes another change for that entity (J3).

use bytes::Bytes;
use tumen_actors::clock::random_u128;
use tumen_actors::table::TableError;
use tumen_core::encoding::Encoding;
use tumen_core::entities::effects::{EffectProgress, History, PREFIX, receiver};
use tumen_core::entities::messages::{DEAD_LEN_MAX, DurableMessage, MARKS, MessageLocation, Moves};
use tumen_core::entities::projections::{
    CHANGES_LEN_MAX, Change, Cursor, Delivered, ProjectionInfo, Registration, Unread, is_projection,
    next_position, owed_collection,
};
use tumen_core::entities::{EntityRecord, split_id};
use tumen_core::partitions::request::{CallError, MessageId};
use tumen_core::table::Row;
use tumen_core::table::collections::ItemChanges;

use super::reader::{Reader, too_much_unread};
use crate::decisions::ledger::Effect;
use crate::messages::store::{MessageEntry, MessageStore};
use crate::partition::Partition;
use crate::watches::events::last_id;

/// The state of one entity in one projection, as of the end of the log.
pub(crate) struct Follower<'a> {
    partition: &'a Partition,
    messages: &'a MessageStore,
    name: &'a str,
    id: &'a str,
    /// `None`: the entity has no unread changes.
    pub(crate) effect: Option<Effect>,
}

impl<'a> Follower<'a> {
    pub(crate) fn find(
        partition: &'a Partition,
        messages: &'a MessageStore,
        name: &'a str,
        id: &'a str,
    ) -> Self {
        let effect = messages.shared.effects().first_of(id, name).cloned();
        Self { partition, messages, name, id, effect }
    }

    /// Creates the cursor for an entity that has just emitted events. The cursor starts after the events that the
    /// `stored` record has in the table.
    pub(crate) fn begin(&self, stored: Option<&EntityRecord>, moves: &mut Moves) -> Result<(), CallError> {
        let after = last_id(self.partition.records.table(), stored)?.number();
        self.write_within_share(&Cursor::new(self.unused_position(), after, self.partition.unix()), moves)
    }

    /// As [`Self::begin`], for an entity with which the projection has yet to start over.
    pub(super) fn begin_owed(&self, moves: &mut Moves) -> Result<(), CallError> {
        self.write_within_share(&self.new_start(), moves)
    }

    /// Called when an entity that has a cursor emits events. If the cursor belongs to a rebuild, it no longer yields to
    /// other work.
    pub(super) fn hasten(&self, moves: &mut Moves) {
        if self.effect.as_ref().is_some_and(|effect| effect.is_rebuild)
            && let Some(mut cursor) = self.cursor()
        {
            cursor.is_rebuild = false;
            self.put(self.message_with(&cursor), moves);
        }
    }

    /// Gives the entity a cursor that starts over, because a rebuild round has reached it.
    pub(super) fn rebuild(&self, moves: &mut Moves) {
        if self.effect.is_some() {
            return self.start_over(Vec::new(), moves);
        }
        let mut cursor = self.new_start();
        cursor.is_rebuild = true;
        self.put(self.message_with(&cursor), moves);
    }

    /// Makes the projection start over with the entity. If there is no cursor, the new cursor gets `held`: the unread
    /// changes of deleted entities with the same key.
    pub(crate) fn start_over(&self, held: Vec<Unread>, moves: &mut Moves) {
        let above_held = held.last().map_or(0, |last| last.position + 1);
        let mut cursor = self.cursor().unwrap_or_else(|| {
            let mut cursor = Cursor::new(0, 0, self.partition.unix());
            cursor.held = held;
            cursor
        });
        cursor.rewind(self.unused_position().max(above_held), true);
        self.put(self.message_with(&cursor), moves);
    }

    /// Copies the unread events into the cursor, because the entity is being deleted together with its events. Backups
    /// then contain the unread events too. `is_owed` means that the projection has yet to start over with the entity.
    pub(crate) fn delete(
        &self,
        info: ProjectionInfo,
        stored: &EntityRecord,
        is_owed: bool,
        moves: &mut Moves,
    ) -> Result<(), CallError> {
        let table = self.partition.records.table();
        let last = last_id(table, Some(stored))?.number();
        let unused = self.unused_position();
        let mut cursor = self.cursor().unwrap_or_else(|| Cursor::new(unused, last, self.partition.unix()));
        cursor.starts_over |= is_owed;
        cursor.is_rebuild = false;

        let reader = Reader { id: self.id.to_owned(), info, cursor };
        let mut unread = reader.read_stored(table, unused, usize::MAX)?;
        let is_unreadable = reader.cursor.starts_over && !reader.can_read(&unread.changes);
        let mut cursor = reader.cursor;
        let fits = cursor.held.iter().chain(&unread.changes).map(Unread::counted_len).sum::<usize>()
            <= CHANGES_LEN_MAX;
        // A projection that has yet to start over isn't promised any events, so it can skip them instead of rejecting
        // the deletion.
        let has_gap = unread.state.is_some()
            || is_unreadable
            || (!fits && cursor.starts_over && cursor.held.is_empty());
        if has_gap {
            unread.changes.clear();
        } else if !fits {
            return Err(self.reject());
        }

        let position = unused.max(unread.changes.last().map_or(0, |last| last.position)) + 1;
        let change = if has_gap { Change::DeletedAfterGap } else { Change::Deleted };
        cursor.held.extend(unread.changes);
        cursor.held.push(Unread { position, number: 0, change, version: Some(info.version) });
        cursor.rewind(position, false);
        self.write_within_share(&cursor, moves)
    }

    /// Drops the cursor. The entity must become owed in the same entry.
    pub(crate) fn abandon(&self, moves: &mut Moves) {
        if let Some(effect) = &self.effect {
            remove(self.messages, effect, self.unused_position(), moves);
        }
    }

    fn new_start(&self) -> Cursor {
        let mut cursor = Cursor::new(self.unused_position(), 0, self.partition.unix());
        cursor.starts_over = true;
        cursor
    }

    pub(super) fn cursor(&self) -> Option<Cursor> {
        self.effect.as_ref().map(|effect| Cursor::of(&effect.sent_message()))
    }

    /// A position above all that the projection may have seen for this key.
    fn unused_position(&self) -> u64 {
        let own = self.effect.as_ref().map_or(0, ceiling_of);
        next_position(self.messages.marks().position, self.partition.unix()).max(own)
    }

    /// After an error, `moves` is unchanged.
    fn write_within_share(&self, cursor: &Cursor, moves: &mut Moves) -> Result<(), CallError> {
        let message = self.message_with(cursor);
        let count = usize::from(self.effect.is_none());
        let previous_len = self.effect.as_ref().map_or(0, |effect| effect.sent_message().body.len());
        let growth = message.len().saturating_sub(previous_len);
        if !self.messages.shared.effects().has_capacity(self.id, self.name, count, growth) {
            return Err(self.reject());
        }

        let takes_message = !moves.removed.is_empty();
        self.messages.shared.check_budget(self.id, self.name, takes_message)?;
        self.put(message, moves);
        Ok(())
    }

    fn reject(&self) -> CallError {
        self.messages.shared.effects().set_full(self.id, self.name);
        too_much_unread(self.id, self.name)
    }

    fn put(&self, message: Bytes, moves: &mut Moves) {
        match &self.effect {
            Some(effect) => moves.put(MessageLocation::Inbox, effect.number, message),
            None => moves.added.push((MessageLocation::Inbox, message)),
        }
    }

    /// Encodes the effect that stores `cursor`. An existing effect keeps its count of attempts.
    fn message_with(&self, cursor: &Cursor) -> Bytes {
        let body = &cursor.encode();
        if let Some(effect) = &self.effect {
            return DurableMessage { cause: &effect.progress.encode(), body, ..effect.sent_message() }
                .encode();
        }

        let message = DurableMessage {
            id: None,
            attempts: &[],
            to: &receiver(self.name, random_u128(), split_id(self.id).unwrap_or_default().1),
            from: self.id,
            message: MessageId::of(self.name).in_encoding(Encoding::Named),
            name: self.name,
            since: self.partition.unix(),
            trace: "",
            rejection: "",
            cause: &no_attempts(),
            body,
        };
        message.encode()
    }
}

fn no_attempts() -> String {
    EffectProgress { history: History::Complete, ..EffectProgress::default() }.encode()
}

fn ceiling_of(effect: &Effect) -> u64 {
    Cursor::of(&effect.sent_message()).ceiling(effect.progress.attempts)
}

/// Removes an effect. The next cursor of its key begins at `position` or above (J2).
fn remove(messages: &MessageStore, effect: &Effect, position: u64, moves: &mut Moves) {
    moves.removed.push((MessageLocation::Inbox, effect.number));
    if position > messages.marks().position {
        moves.marks.position = moves.marks.position.max(position);
    }
}

/// Moves a cursor past a delivered batch, and removes its effect if nothing is left to read.
pub(crate) fn advancing(
    partition: &Partition,
    messages: &MessageStore,
    effect: &Effect,
    delivered: Delivered,
) -> Moves {
    let message = effect.sent_message();
    let mut cursor = Cursor::of(&message);
    cursor.advance(delivered);

    let table = partition.records.table();
    let read_last =
        || -> Result<u64, TableError> { Ok(last_id(table, table.entity(message.from)?.as_ref())?.number()) };
    // After an error the effect stays, and its next attempt reports it.
    let last = read_last().ok();

    let mut moves = Moves::default();
    if last.is_some_and(|last| cursor.has_read(last)) {
        remove(messages, effect, cursor.position + 1, &mut moves);
        return moves;
    }
    let since = last.and_then(|last| cursor.renew_since(last, partition.unix()));
    let since = since.unwrap_or(message.since);
    let message = DurableMessage { cause: &no_attempts(), body: &cursor.encode(), since, ..message };
    moves.put(MessageLocation::Inbox, effect.number, message.encode());
    moves
}

/// Turns the change on which a projection keeps failing into a dead letter, and moves the cursor past it. Returns
/// `None` if there is no capacity for a dead letter.
pub(crate) fn skipping(
    partition: &Partition,
    messages: &MessageStore,
    effect: &Effect,
) -> Result<Option<Moves>, CallError> {
    let message = effect.sent_message();
    let attempts = effect.progress.attempts;
    // Only a retry has a batch with a single change, which identifies the culprit.
    let reader =
        reader_of(partition, effect).filter(|_| effect.is_failing() && attempts > 1).ok_or_else(|| {
            CallError::Rejected(
                "a projection skips only a change that has failed twice; nothing changed; retry later".into(),
            )
        })?;
    if partition.records.read().messages_len(MessageLocation::DEAD) >= DEAD_LEN_MAX {
        return Ok(None);
    }

    let batch = reader.read_batch(partition.records.table(), attempts)?;
    let body = match batch.changes.first() {
        Some(Unread { change: Change::Event(event), .. }) => event.clone(),
        _ => Bytes::new(),
    };
    let dead =
        DurableMessage { cause: &effect.progress.error, since: partition.unix(), body: &body, ..message };
    let mut moves = advancing(partition, messages, effect, batch.delivered(1));
    moves.added.push((MessageLocation::Dead, dead.encode()));
    Ok(Some(moves))
}

/// Returns whether the log must count the next attempt before it runs (J9).
///
/// Normally it need not: the first attempt at new events uses positions that don't depend on the attempt's number. An
/// attempt on an inherited cursor is counted, because the previous attempt may have crashed the process.
pub(crate) fn needs_count(effect: &Effect, cursor: &Cursor) -> bool {
    effect.progress.attempts > 0 || effect.is_inherited || cursor.starts_over || !cursor.held.is_empty()
}

/// Returns `None` if the effect is not one of this program's projections.
pub(crate) fn reader_of(partition: &Partition, effect: &Effect) -> Option<Reader> {
    let message = effect.sent_message();
    let kind = partition.records.kinds().get(split_id(message.from)?.0).ok()?;
    let info = *kind.projections.iter().find(|info| info.name == message.name)?;
    Some(Reader { id: message.from.to_owned(), info, cursor: Cursor::of(&message) })
}

/// Returns the change that marks these entities as owed, so that the projection will start over with them.
pub(super) fn owing<'a>(name: &str, ids: impl IntoIterator<Item = &'a str>) -> ItemChanges {
    ItemChanges::of(owed_collection(name), ids.into_iter().map(|id| Row::put(id.as_bytes(), &[b"."])))
}

/// Drops these cursors. Each entity becomes owed in the same entry, unless the partition no longer follows the projection (J4).
pub(crate) fn log_abandoned(
    partition: &Partition,
    messages: &mut MessageStore,
    effects: &[Effect],
) -> Result<(), CallError> {
    let mut moves = Moves::default();
    let mut capacity = usize::MAX;
    let mut entry = partition.records.begin_entry(&mut capacity);
    for effect in effects {
        let DurableMessage { name, from, .. } = effect.sent_message();
        remove(messages, effect, ceiling_of(effect), &mut moves);
        let row = partition.records.table().item(MARKS, &Registration::key_of(name))?;
        let is_expired = |it: Registration| it.removed_at.is_some() && it.missed_deletions_since.is_some();
        if row.is_some_and(|row| !Registration::decode(&row).is_some_and(is_expired)) {
            entry.write_items(owing(name, [from]).into(), 0)?;
        }
    }
    let entry = MessageEntry { changes: entry.finish(), moves, receiver: PREFIX, answer: None, keys: None };
    messages.log(&mut partition.lock_log(), entry)
}

/// Updates the rewrites that attempts have planned, so that they carry the current cursors. Drops the rewrites of
/// effects that were removed in the meantime.
pub(crate) fn refresh(messages: &MessageStore, moves: &mut Moves) {
    moves.rewritten.retain_mut(|(_, number, bytes)| {
        let Some(planned) = DurableMessage::decode(bytes).filter(|message| is_projection(message.name))
        else {
            return true;
        };
        let ledger = messages.shared.effects();
        let Some(present) = ledger.get(*number) else { return false };
        *bytes = DurableMessage { cause: planned.cause, ..present.sent_message() }.encode();
        true
    });
}
