//! The steps of a call that workers, children and entities share: its arrival, its turn, and the end of its handler.
//! `method` is the type of the application's message, which a call to an entity has in its envelope.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tumen_core::admission::{COUNTED_FROM, SLOW_FROM};
use tumen_core::partitions::request::{CallError, MessageId};

use super::Delivery;
use crate::backlog::{Backlog, LONG_FROM};
use crate::caller::{Caller, Callers};
use crate::calls::inbox::release_receiver;
use crate::supervision::{Overseer, Watched};

impl Delivery {
    /// Returns the caller, if one waits with a deadline.
    #[inline]
    pub(crate) fn caller(&self) -> Option<Caller> {
        let caller =
            Caller { deadline: self.deadline, ends_handler: self.ends_with_caller, id: self.call_id };
        (!self.is_cast && !self.is_from_task).then_some(caller)
    }

    /// The message arrives. An error refuses it.
    #[inline]
    pub(crate) fn enter(&mut self, backlog: &Arc<Backlog>, method: MessageId) -> Result<(), CallError> {
        if backlog.is_measured() && self.caller().is_some() {
            self.turn = Some(backlog.enter(method, self.deadline, self.callers.work())?);
        }
        Ok(())
    }

    /// The message is next at a worker or a child. After an error its handler must not run.
    #[inline]
    pub(crate) fn begin_at(&mut self, watched: &Watched) -> Result<(), CallError> {
        let overseer = watched.overseer();
        if self.turn.is_none()
            && !watched.backlog().is_measured()
            && !overseer.callers().has_ending_methods()
            && !overseer.crowds().may_count(self.message)
        {
            return Ok(());
        }
        self.begin_checked(watched)
    }

    #[inline(never)]
    fn begin_checked(&mut self, watched: &Watched) -> Result<(), CallError> {
        self.check_caller(watched.overseer().callers(), self.message)?;
        self.begin_turn(watched.backlog(), self.message)
            .and_then(|()| self.join_crowd(watched.overseer(), &watched.actor().kind, self.message))
            .inspect_err(|_| watched.record_overload())
    }

    /// The handler of a worker or a child has returned, after about this time.
    #[inline]
    pub(crate) fn end_at(&mut self, watched: &Watched, took: Duration) {
        if self.turn.is_none() && self.permit.is_none() && took < SLOW_FROM {
            return;
        }
        self.leave_crowd(watched.overseer(), &watched.actor().kind, self.message, took);
        if self.end_turn(took) && !watched.actor().is_built_in() {
            watched.backlog().record(self.message, took);
        }
    }

    /// Returns an error if the method ends with its caller, and that has gone.
    #[inline]
    pub(crate) fn check_caller(&mut self, callers: &Callers, method: MessageId) -> Result<(), CallError> {
        self.ends_with_caller = callers.ends_with_caller(method);
        if self.ends_with_caller && self.caller().is_some_and(|it| self.is_abandoned() || callers.is_gone(it))
        {
            return Err(CallError::Timeout { maybe_applied: false });
        }
        Ok(())
    }

    /// Returns an error if the handler would end too late.
    #[inline]
    pub(crate) fn begin_turn(&mut self, backlog: &Arc<Backlog>, method: MessageId) -> Result<(), CallError> {
        if self.turn.is_none() && backlog.is_measured() && self.caller().is_some() {
            self.turn = Some(backlog.uncounted(method));
        }
        if let Some(turn) = &mut self.turn
            && turn.begin(self.deadline, self.callers.work())? >= LONG_FROM
        {
            // The task that passes on the last reply would wait for a handler that computes.
            release_receiver(&Handle::current());
        }
        Ok(())
    }

    /// Returns an error if the node runs as many handlers of this method as can end in time.
    #[inline]
    pub(crate) fn join_crowd(
        &mut self,
        overseer: &Overseer,
        kind: &str,
        method: MessageId,
    ) -> Result<(), CallError> {
        if overseer.crowds().may_count(method) && self.caller().is_some() {
            self.permit = overseer.crowds().enter(kind, method, self.deadline, self.callers.work())?;
        }
        Ok(())
    }

    /// The handler has failed, and its changes are noted. This must come before it leaves its crowd.
    #[cold]
    pub(crate) fn note_failure(&mut self, error: &CallError) {
        if let Some(permit) = &mut self.permit
            && let CallError::Rejected(failure) = error
            && let Some(source) = &failure.source
        {
            permit.is_cut_short = self.has_changed_others && source.code == CallError::Overloaded.code();
        }
    }

    /// The handler has returned, after about this time.
    #[inline]
    pub(crate) fn leave_crowd(&mut self, overseer: &Overseer, kind: &str, method: MessageId, took: Duration) {
        if let Some(permit) = self.permit.take() {
            permit.record();
        } else if took >= COUNTED_FROM && self.caller().is_some() && overseer.is_application_method(method) {
            overseer.crowds().record(kind, method, took, self.deadline);
        }
    }

    /// The handler has returned. Returns true if it was slow and not measured, so that the backlog still has to record it.
    #[inline]
    pub(crate) fn end_turn(&mut self, took: Duration) -> bool {
        let Some(turn) = self.turn.take() else { return took >= SLOW_FROM && self.caller().is_some() };
        turn.record();
        false
    }
}
