//! Runs one attempt of an effect under the watchdog. Logs, health reports and injected faults refer to the effect's
//! entity.

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tumen_actors::call_chain;
use tumen_actors::cluster::LeaseGuard;
use tumen_actors::crashes::Noting;
use tumen_actors::overload::limits::Permit;
use tumen_actors::supervision::{Interrupted, StopSignal, SupervisedInstance};
use tumen_actors::trace::{self, Outcome, Step};
use tumen_core::call_chain::CallChain;
use tumen_core::crashes::Suspension;
use tumen_core::entities::effects::{AttemptId, id_of};
use tumen_core::entities::messages::DurableMessage;
use tumen_core::entities::projections::{Cursor, Delivered};

use super::queue::Turn;
use crate::decisions::ledger::Effect;
use crate::kind::effect::Batch;
use crate::partition::Partition;
use crate::partition::oversight::Oversight;
use crate::partition::suspects::work_of;
use crate::projections::reader::Reader;
use crate::scope::outgoing::SharedMessages;
use crate::{AttemptInfo, EffectError};

/// Receives the instance that supervises an attempt after its partition has moved.
pub(super) type Successor = oneshot::Receiver<SupervisedInstance>;

pub(super) struct Attempt {
    pub(crate) turn: Turn,
    /// The effect before this attempt.
    pub(crate) effect: Effect,
    pub(crate) cancelled: StopSignal,
}

pub(crate) struct Ended {
    pub(super) attempt: Attempt,
    pub(crate) end: End,
}

/// The result of an attempt. It is sent between nodes.
#[derive(Serialize, Deserialize)]
pub(crate) enum End {
    /// The application's code has not run, because this node may no longer be the primary.
    FalseStart,
    /// The attempt was dropped, for example because its partition is leaving this node or the lease has expired.
    Dropped,
    Returned {
        result: Result<Option<Bytes>, EffectError>,
        next_pause: Option<Duration>,
        /// See [`AttemptInfo::details`].
        #[serde(skip)]
        details: Option<String>,
    },
    /// A projection has taken its batch.
    Delivered(Delivered),
}

impl Attempt {
    pub(crate) fn id(&self) -> AttemptId {
        AttemptId {
            number: self.effect.number,
            effect: id_of(self.effect.sent_message().to).unwrap_or_default(),
            attempt: self.effect.progress.attempts + 1,
        }
    }

    /// Runs the attempt once a write quorum has the current log, so that every later primary knows about the attempt
    /// (O17). If `successor` receives an instance, that one supervises the attempt from then on.
    pub(crate) fn run(
        self,
        partition: &Partition,
        supervised: SupervisedInstance,
        successor: Option<Successor>,
    ) -> impl Future<Output = Ended> + Send + use<> {
        let quorum = partition.log.wait_for_quorum(None).ok().flatten();
        let lease_guard = partition.lease_guard.clone();

        async move {
            let may_run = may_run(quorum, &lease_guard, false).await;
            let end = if may_run {
                self.run_traced(supervised, successor, Batch::default()).await
            } else {
                End::FalseStart
            };
            Ended { attempt: self, end }
        }
    }

    /// Like [`Self::run`], for a projection. The host must poll the returned future. `is_counted` means that this
    /// attempt is recorded in the log.
    pub(super) fn project(
        self,
        reader: Reader,
        is_counted: bool,
        partition: &Partition,
        messages: SharedMessages,
    ) -> impl Future<Output = Ended> + Send + use<> {
        let table = partition.records.table().clone();
        let log = Arc::clone(&partition.log);
        let lease_guard = partition.lease_guard.clone();
        let supervised = partition.supervised.clone();

        async move {
            let attempt = self.id().attempt;
            let limit = reader.cursor.limit_of(attempt, reader.info.batch);
            let position = reader.cursor.position;
            let read = table.fetch(move |table| reader.read_batch(table, attempt)).await;

            // After a deletion or a restore, the reader thread may have found the events of another entity with this key.
            let present =
                messages.effects().get(self.effect.number).map(|it| Cursor::of(&it.sent_message()).position);
            // Wait for the quorum after the read, so that no failover can undo an event in the batch.
            let quorum = log.wait_for_quorum(None).ok().flatten();
            let may_run = present == Some(position) && may_run(quorum, &lease_guard, true).await;
            let end = match read {
                _ if !may_run => End::FalseStart,
                // Events are missing, so the projection has to start over, which needs a logged attempt. The outcome
                // logs this attempt, and the next attempt runs (J9).
                Ok(batch) if !is_counted && !batch.has_only_events() => End::Dropped,
                Ok(batch) => self.deliver(supervised, batch, limit).await,
                Err(err) => End::Returned {
                    result: Err(EffectError::Failed(err.to_string())),
                    next_pause: None,
                    details: None,
                },
            };
            Ended { attempt: self, end }
        }
    }

    async fn deliver(&self, supervised: SupervisedInstance, batch: Batch, limit: u32) -> End {
        let delivered = End::Delivered(batch.delivered(limit));
        if batch.changes.is_empty() {
            return delivered;
        }
        match self.run_traced(supervised, None, batch).await {
            End::Returned { result: Ok(_), .. } => delivered,
            other => other,
        }
    }

    async fn run_traced(
        &self,
        supervised: SupervisedInstance,
        successor: Option<Successor>,
        batch: Batch,
    ) -> End {
        let info = Arc::new(AttemptInfo {
            id: self.id(),
            cancelled: self.cancelled.clone(),
            stop_signal: supervised.stop_signal(),
            next_pause: Mutex::new(None),
            details: Mutex::new(None),
            batch,
        });

        let message = self.effect.sent_message();
        let callers =
            message.trace_context().map_or(CallChain::EMPTY, |trace| CallChain::EMPTY.with_trace(trace));
        // The effect has its own label in the call chain, because a call from the effect to its entity is not a cycle.
        let label = format!("effect {}", message.name);
        let scoped = call_chain::scope(
            label.into(),
            callers,
            self.run_watched(message, supervised, successor, Arc::clone(&info)),
        );
        let span = scoped.span().clone();
        // The watchdog catches panics during polls. This catches panics in the destructors of a dropped attempt.
        let result = AssertUnwindSafe(scoped).catch_unwind().await.ok().flatten();
        let outcome = if matches!(result, Some(Ok(_))) { Outcome::Ok } else { Outcome::Failed };
        trace::end(&span, Step::Handle, outcome);

        let next_pause = *info.next_pause.lock();
        let details = info.details.lock().take();
        result.map_or(End::Dropped, |result| End::Returned { result, next_pause, details })
    }

    async fn run_watched(
        &self,
        message: DurableMessage<'_>,
        supervised: SupervisedInstance,
        successor: Option<Successor>,
        info: Arc<AttemptInfo>,
    ) -> Option<Result<Option<Bytes>, EffectError>> {
        let Turn { entity, kind, permits } = &self.turn;
        let crashes = supervised.actor_tracker().crashes();
        let noting = crashes.is_alert().then_some(Noting::Always);
        let work = work_of(&message);
        match noting.and_then(|_| crashes.check(&work).err()) {
            Some(reason @ Suspension::Culprit(_)) => {
                return Some(Err(EffectError::Fatal(reason.to_string())));
            }
            Some(reason) => return Some(Err(EffectError::Denied(reason.to_string()))),
            None => {}
        }

        kind.attempts.fetch_add(1, Ordering::Relaxed);
        #[cfg(not(feature = "testing"))]
        let mut code = kind.code.run(message, info);
        #[cfg(feature = "testing")]
        let mut code = super::explored::code_of(kind, &self.effect, info, supervised.actor_tracker());
        let handler_kind = work.activity;
        let mut noted = poll_fn(move |cx| {
            let _holding = permits.declared.as_ref().map(Permit::hold);
            match noting {
                None => code.poll_unpin(cx),
                Some(noting) => crashes.note(&work, noting, || code.poll_unpin(cx)),
            }
        });

        let oversight = Oversight {
            supervised: supervised.clone(),
            kind: Arc::clone(entity),
            id: message.from.into(),
            arrived_at: None,
            gate: None,
            noting,
            router: None,
        };
        // Nothing is queued behind an effect, so it never counts as stuck before its time limit.
        let policy = entity.supervision.stuck_after(Duration::MAX).restart_after(kind.policy.within);
        let mut kill = pin!(oversight.wait_for_kill());
        let mut supervised = supervised.clone();
        let mut successor = OptionFuture::from(successor.map(FutureExt::fuse));
        let outcome = loop {
            supervised = {
                let run = supervised.run(handler_kind, &mut noted).of_entity(&oversight.id, &policy);
                #[cfg(feature = "testing")]
                let run = run.of_attempt();
                // The successor comes first, because the previous instance may have been replaced since it was sent.
                tokio::select! {
                    biased;
                    Some(Ok(next)) = &mut successor => next,
                    outcome = run => break outcome,
                    () = &mut kill => break Err(Interrupted::Killed),
                }
            };
        };

        match outcome {
            Ok(result) => Some(result),
            Err(Interrupted::Replaced | Interrupted::Killed | Interrupted::LeaseLost) => None,
            Err(reason) => Some(Err(EffectError::Failed(reason.to_string()))),
        }
    }
}

/// Waits for a write quorum, and returns whether the application's code may then run.
async fn may_run(
    quorum: Option<(u64, oneshot::Receiver<()>)>,
    lease_guard: &LeaseGuard,
    is_projection: bool,
) -> bool {
    let Some((_, reached)) = quorum else { return false };
    reached.await.is_ok() && lease_guard.is_open() && !lease_guard.restore_pause().holds_effect(is_projection)
}
