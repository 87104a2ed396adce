//! The effects that a running handler starts and cancels. They enter the inbox of its own partition.

use bytes::Bytes;
use tumen_actors::call_chain;
use tumen_actors::codec;
use tumen_core::entities::effects::{
    Cancellation, EffectProgress, Emission, History, STARTER_DELETED, id_of,
};
use tumen_core::entities::messages::requests::Posted;
use tumen_core::entities::messages::{DurableMessage, MessageLocation};
use tumen_core::partitions::reject_reason::{BACKLOG_FULL, RejectReason, invalid, runtime_rejection};
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::table::CollectionId;

use super::EntityScope;
use super::outgoing::{backlog_full, seal};
use crate::replies::malformed;

/// An effect that a handler has cancelled.
#[derive(Clone, Copy, Debug)]
pub struct CancelledEffect {
    /// Its id.
    pub id: u128,
    /// True if an attempt may have begun.
    pub may_have_run: bool,
}

impl EntityScope {
    /// Prepares for the result of an effect, and returns the incarnation to which it belongs.
    ///
    /// # Errors
    /// The entity's own backlog is full.
    pub fn prepare_for_result(&mut self) -> Result<CollectionId, CallError> {
        // The result enters the entity's inbox without a check, so the limit has to apply here.
        if self
            .outgoing
            .messages
            .full_inboxes()
            .get(&*self.id)
            .is_some_and(|fill| *fill > self.outgoing.allowed())
        {
            return Err(backlog_full(&self.id));
        }
        Ok(self.outgoing.incarnate())
    }

    /// Adds an effect.
    ///
    /// # Errors
    /// It exceeds a limit, or the entity's share. It was not added.
    pub fn start_effect(&mut self, posted: &Posted<'_>) -> Result<(), CallError> {
        let progress = EffectProgress { history: History::Complete, ..EffectProgress::default() }.encode();
        let trace = call_chain::current_trace();
        let (_, message) = seal(posted, None, &self.id, self.clock.unix(), trace.as_ref(), &progress)?;

        let count = self.outgoing.produced.as_ref().map_or(0, |produced| produced.sent_messages.len()) + 1;
        let len = self.outgoing.produced_len() + message.len();
        if !self.outgoing.messages.effects().has_capacity(&self.id, posted.name, count, len) {
            return Err(RejectReason::BacklogFull.error(format!(
                "{BACKLOG_FULL}: {:?} has used up its share of the effects {}; nothing changed; retry later, and see `tumen effects list`",
                self.id, posted.name
            )));
        }
        self.outgoing.check_budget(&self.id, posted.name)?;
        self.outgoing.add_durable_message(MessageLocation::Inbox, message)
    }

    /// Records that the handler has started an effect whose result goes to the entity. The handler may then not delete
    /// the entity.
    pub fn await_result(&mut self) {
        self.outgoing.produced.get_or_insert_default().awaits_result = true;
    }

    /// Cancels the unfinished effects that a [`Cancellation::target`] names, and returns them.
    ///
    /// # Errors
    /// The handler has reached its limit of messages. Nothing was cancelled.
    pub fn cancel_effects(&mut self, target: &str) -> Result<Vec<CancelledEffect>, CallError> {
        let cancellation = Cancellation { entity: &self.id, target, drops_results: false };
        let claim = self.outgoing.produced.get_or_insert_default().claim.get_or_insert_default();
        let claimed = self.outgoing.messages.effects().claim(&cancellation, claim);

        let stored = claimed.iter().map(|effect| (effect.sent_message().to, effect.progress.may_have_run()));
        let new = self.new_effects().filter(|it| cancellation.covers(it)).map(|it| (it.to, false));
        let cancelled: Vec<_> = stored
            .chain(new)
            .filter_map(|(to, may_have_run)| Some(CancelledEffect { id: id_of(to)?, may_have_run }))
            .collect();

        if !cancelled.is_empty() {
            self.outgoing
                .add_durable_message(MessageLocation::Inbox, cancellation.encode(self.clock.unix()))?;
        }
        Ok(cancelled)
    }

    /// Handles an encoded [`Emission`] in place of a handler.
    ///
    /// # Errors
    /// Its attempt no longer runs, its entity was deleted, or the event exceeds a limit. It was not added.
    pub fn emit_for_attempt(&mut self, body: &[u8]) -> Reply {
        let Emission { from, incarnation, kept, event } =
            codec::decode_body(body).map_err(|_| malformed())?;
        if self.outgoing.messages.effects().running(from).is_none() {
            return Err(runtime_rejection("this attempt of the effect was replaced; nothing was emitted"));
        }
        if incarnation.is_some() && incarnation != self.incarnation().map(|present| present.to_string()) {
            return Err(invalid(STARTER_DELETED));
        }
        self.emit(event, kept).map(|()| Bytes::new())
    }

    /// Id of the last effect that the running handler has started.
    pub fn last_effect(&self) -> Option<u128> {
        id_of(self.new_effects().next_back()?.to)
    }

    fn new_effects(&self) -> impl DoubleEndedIterator<Item = DurableMessage<'_>> {
        let messages = self.outgoing.produced.iter().flat_map(|produced| &produced.sent_messages);
        let effects = messages
            .filter(|(location, _)| *location == MessageLocation::Inbox)
            .filter_map(|(_, bytes)| DurableMessage::decode(bytes));
        effects.filter(|message| Cancellation::of(message).is_none())
    }
}

/// Marks the cancellations of a handler that deletes its entity, so that the effects' results are dropped. Each result
/// would otherwise become a dead letter.
pub(crate) fn drop_cancelled_results(messages: &mut [(MessageLocation, Bytes)]) {
    for (_, bytes) in messages.iter_mut().filter(|(location, _)| *location == MessageLocation::Inbox) {
        if let Some(message) = DurableMessage::decode(bytes)
            && let Some(cancellation) = Cancellation::of(&message)
        {
            *bytes = Cancellation { drops_results: true, ..cancellation }.encode(message.since);
        }
    }
}
