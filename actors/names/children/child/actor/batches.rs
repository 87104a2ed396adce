//! Runs the handlers for a child's queued messages, and replies only while the node has a lease.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::task::coop;

use tumen_core::MonotonicTime;
use tumen_core::call_chain::CallChain;
use tumen_core::overload::{CastPace, SLOW_FROM};
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use super::{Arrival, ChildActor, ChildInbox, ChildState, Crash, Next};
use crate::calls::body::Input;
use crate::calls::cast_bursts::CastSteps;
use crate::calls::delivery::Delivery;
use crate::calls::delivery::turns::{Handlers, Permission, Request, Turn};
use crate::calls::kept_reply::KeptReply;
use crate::calls::worker::FunctionIndex;
use crate::names::children::child::ChildHost;
use crate::names::delivery::mailbox;
use crate::names::delivery::messenger::CastBatch;
use crate::supervision::Interrupted;

/// Caches a lease check, so that one clock reading serves both the previous handler's reply and the next handler's
/// admission.
#[derive(Default)]
pub(super) struct Lease {
    /// True if the lease was valid, and the child has neither waited nor run the application's code since.
    is_confirmed: bool,
    /// Time of the last reading.
    pub(super) read_at: MonotonicTime,
}

impl Lease {
    /// Lets other tasks run now and then, as if each message were a batch of its own.
    async fn share_thread(&mut self) {
        self.is_confirmed &= coop::has_budget_remaining();
        coop::consume_budget().await;
    }

    #[inline]
    const fn permission(&self) -> Permission {
        if self.is_confirmed { Permission::Granted } else { Permission::NoLease }
    }
}

/// The messages that are queued behind the current one.
#[derive(Clone, Copy)]
struct Later<'a> {
    in_batch: &'a [Arrival],
    in_inbox: &'a ChildInbox,
}

impl Later<'_> {
    /// Expected duration of the casts among them.
    #[cold]
    fn cost(self, pace: &CastPace) -> Duration {
        let cost = |arrival: &Arrival| match arrival {
            Arrival::Casts(casts) => casts.cost(pace),
            Arrival::Delivery(delivery) if delivery.is_cast() => pace.cost(delivery.message),
            Arrival::Delivery(_) => Duration::ZERO,
        };
        self.in_batch.iter().map(cost).sum::<Duration>() + self.in_inbox.sum(cost)
    }
}

impl ChildActor {
    /// Handles messages until the instance has to stop. The remaining messages are dropped, which returns them to their
    /// senders.
    pub(super) async fn handle_batch(
        &self,
        state: &mut ChildState,
        mut batch: Vec<Arrival>,
    ) -> Result<Next, Crash> {
        let mut rest = batch.as_mut_slice();
        let mut lease = Lease::default();
        while let Some(arrival) = rest.split_off_first_mut() {
            let later = Later { in_batch: rest, in_inbox: &self.inbox };
            let next = match arrival {
                Arrival::Casts(casts) => {
                    lease = Lease::default();
                    Box::pin(self.handle_casts(state, casts, later)).await?
                }
                Arrival::Delivery(delivery) => {
                    if state.deferred.is_some() || (delivery.is_cast() && !self.may_run(&mut lease)) {
                        Box::pin(self.prepare(state, delivery.is_cast())).await?;
                        self.read_lease(&mut lease);
                    }
                    let mut handled = Ok(());
                    if self.may_begin(state) {
                        let begun_at = lease.read_at;
                        handled = self.handle_delivery(state, delivery, &mut lease).await;

                        let took = lease.read_at.since(begun_at);
                        if delivery.is_cast() {
                            self.measure_cast(state, delivery.message, took, |pace| later.cost(pace));
                        }
                    } else {
                        delivery.reply_in_place(Err(CallError::NotReady));
                    }
                    self.end_turn(state, handled, &mut lease).await
                }
            };
            if !matches!(next, Next::Continue) {
                return Ok(next);
            }
            if !rest.is_empty() {
                lease.share_thread().await;
            }
        }
        Ok(Next::Continue)
    }

    /// Handles a batch of consecutive casts.
    async fn handle_casts(
        &self,
        state: &mut ChildState,
        casts: &mut CastBatch,
        later: Later<'_>,
    ) -> Result<Next, Crash> {
        let mut lease = Lease::default();
        let mut steps = CastSteps::default();
        while let Some(message) = casts.next_message() {
            if state.deferred.is_some() || !self.may_run(&mut lease) {
                casts.free_slots();
                Box::pin(self.prepare(state, true)).await?;
                self.read_lease(&mut lease);
            }
            if !self.may_begin(state) {
                break;
            }
            // Don't begin the cast before the child has started. Beginning a cast consumes its body, so it could no
            // longer be returned to its sender.
            if state.deferred.is_some() {
                state.returns_messages = self.control.is_stopping();
                continue;
            }

            let turn = Turn::new(&self.control.supervised, message);
            let mut count = 1;
            let handled = match turn.function(&state.host, &CallChain::EMPTY) {
                Some(function) => {
                    let horizon = self.lease_guard.horizon();
                    turn.call_casts(&mut state.host, function, casts, &mut count, |host, count| {
                        count < steps.shared_len_max()
                            && self.lease_guard.is_still_open(horizon)
                            && self.control.may_begin_handler()
                            && !host.has_exit_request()
                            && !self.tasks.has_news()
                    })
                }
                None => {
                    let gate = turn.gate_without_caller(None);
                    let (encoded, mut plain) = casts.begin_next().into_parts();
                    turn.run_cast(&mut state.host, encoded, plain.as_mut(), gate, || casts.free_slots()).await
                }
            };
            let failure = match handled {
                Ok(failure) => failure,
                Err(err @ Interrupted::Failed(_)) => Some(Box::new(err.call_error())),
                Err(err) => {
                    casts.end(Err(err.call_error()));
                    return Ok(Next::Interrupted(err));
                }
            };
            if state.host.wants_to_stop() {
                Box::pin(self.run_hooks(&mut *state.host, false)).await;
            }

            let begun_at = lease.read_at;
            self.read_lease(&mut lease);
            let ends_step = steps.count(count, lease.read_at);
            let result = failure.map_or(Ok(()), |failure| Err(*failure));
            casts.end(lease.permission().apply(result));

            let took = lease.read_at.since(begun_at);
            self.measure_cast(state, message, took, |pace| casts.cost(pace) + later.cost(pace));

            let next = self.end_turn(state, Ok(()), &mut lease).await;
            if !matches!(next, Next::Continue) {
                return Ok(next);
            }
            if ends_step {
                lease.share_thread().await;
            }
        }
        casts.free_slots();
        Ok(Next::Continue)
    }

    /// Records that a cast took `took`. `work` sums the expected duration of the waiting casts, which is used to admit
    /// calls.
    #[inline]
    fn measure_cast(
        &self,
        state: &mut ChildState,
        message: MessageId,
        took: Duration,
        work: impl FnOnce(&CastPace) -> Duration,
    ) {
        // Recompute the sum if this method has become fast. The previous sum counted its casts as slow, and would still
        // shed calls after they have all finished.
        let has_turned_quick = took < SLOW_FROM && !state.cast_pace.cost(message).is_zero();
        if state.cast_pace.handle_ended(message, took) || has_turned_quick {
            self.control.supervised.backlog().record_waiting_casts(took, work(&state.cast_pace));
        }
    }

    pub(super) async fn handle_delivery(
        &self,
        state: &mut ChildState,
        delivery: &mut Delivery,
        lease: &mut Lease,
    ) -> Result<(), Interrupted> {
        let supervised = &self.control.supervised;
        let turn = Turn::new(supervised, delivery.message);
        if let Err(rejection) = self.admit(delivery, lease).and_then(|()| turn.admit(delivery)) {
            delivery.reply_in_place(Err(rejection));
            return Ok(());
        }

        let begun_at = lease.read_at;
        lease.is_confirmed = false;
        let handled = match turn.function(&state.host, &delivery.callers) {
            Some(function) => turn.call(&mut state.host, function, delivery),
            None => turn.run(&mut state.host, delivery, || ()).await,
        };
        let reply = match handled {
            Ok(reply) => reply,
            Err(err @ (Interrupted::Failed(_) | Interrupted::Rejected)) => Err(err.call_error()),
            Err(err) => {
                turn.measure(delivery, self.lease_guard.now().since(begun_at));
                delivery.reply_in_place(Err(err.call_error()));
                return Err(err);
            }
        };

        let failure = reply.as_ref().err();
        if let Some(kept) = failure.and_then(|failure| turn.handle_failure(&mut state.host, failure)) {
            turn.measure(delivery, self.lease_guard.now().since(begun_at));
            kept.attach(delivery.detach(), supervised, &self.lease_guard);
            self.finish_work(&mut *state.host).await?;
            self.stop_if_requested(&mut *state.host).await;
            return Ok(());
        }
        self.stop_if_requested(&mut *state.host).await;

        // The value is taken first, and the lease is checked afterwards.
        self.read_lease(lease);
        turn.measure(delivery, lease.read_at.since(begun_at));
        delivery.reply_in_place(lease.permission().apply(reply));
        Ok(())
    }

    /// Returns an error if the message must not be handled. A cast has [waited](Self::prepare) instead.
    #[inline]
    fn admit(&self, delivery: &Delivery, lease: &mut Lease) -> Result<(), CallError> {
        if delivery.is_cast() {
            return Ok(());
        }
        if self.lease_guard.has_passed(delivery.deadline) {
            let rejection = CallError::Timeout { maybe_applied: false };
            Turn::new(&self.control.supervised, delivery.message).note_rejection(&rejection);
            return Err(rejection);
        }
        if !self.may_run(lease) {
            return Err(self.rejection().unwrap_or(CallError::NotReady));
        }
        Ok(())
    }

    /// Returns whether the next message may be handled. Once a message was returned to its sender, no later message may
    /// overtake it.
    #[inline]
    fn may_begin(&self, state: &mut ChildState) -> bool {
        state.returns_messages |= !self.control.may_begin_handler();
        !state.returns_messages
    }

    /// Runs a start that was deferred for a restore. Before that, a cast waits until a handler may run. A cast is never
    /// rejected here, because its sender would not find out.
    async fn prepare(&self, state: &mut ChildState, is_cast: bool) -> Result<(), Crash> {
        loop {
            if is_cast && self.rejection().is_some() {
                tokio::select! {
                    biased;
                    () = self.control.supervised.stop_signal().stopping() => state.returns_messages = true,
                    () = mailbox::wait_until_allowed(&self.lease_guard) => {}
                }
            }
            // The lease may expire during a start.
            if !self.start_if_deferred(state).await? {
                return Ok(());
            }
        }
    }

    /// Returns whether a handler may begin on this node now.
    #[inline]
    fn may_run(&self, lease: &mut Lease) -> bool {
        if !lease.is_confirmed {
            self.read_lease(lease);
        }
        lease.is_confirmed && !self.lease_guard.restore_pause().blocks_calls()
    }

    #[inline]
    fn read_lease(&self, lease: &mut Lease) {
        lease.read_at = self.lease_guard.now();
        lease.is_confirmed = self.lease_guard.is_open_at(lease.read_at);
    }

    /// Reason why no handler may begin on this node now.
    fn rejection(&self) -> Option<CallError> {
        if !self.lease_guard.is_open() {
            return Some(self.lease_guard.rejection());
        }
        self.lease_guard.restore_pause().blocks_calls().then_some(CallError::NotReady)
    }
}

impl Handlers for Box<dyn ChildHost> {
    #[inline]
    fn begin<'a>(&'a mut self, request: Request<'_>, input: Input<'a>) -> BoxFuture<'a, Reply> {
        self.handle_input(request.message, input, request.is_cast)
    }

    #[inline]
    fn begin_cast<'a>(&'a mut self, message: MessageId, input: Input<'a>) -> BoxFuture<'a, Reply> {
        self.handle_input(message, input, true)
    }

    #[inline]
    fn function(&self, message: MessageId) -> Option<FunctionIndex> {
        self.function_of(message)
    }

    #[inline]
    fn call(
        &mut self,
        function: FunctionIndex,
        input: Input<'_>,
        _: Option<Box<Bytes>>,
        is_cast: bool,
    ) -> Reply {
        self.call_function(function, input, is_cast)
    }

    fn take_kept(&mut self) -> Option<Arc<KeptReply>> {
        self.take_kept_reply()
    }
}
