//! One attempt of an effect, under the overseer. Log, health and injected faults name its entity.

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tumen_core::call_chain::CallChain;
use tumen_core::crashes::Suspension;
use tumen_core::entities::mail::Letter;
use tumen_core::entities::mail::effect::{AttemptId, Effect, id_of};

use super::queue::Turn;
use crate::call_chain;
use crate::crashes::Noting;
use crate::entities::host::partition::Partition;
use crate::entities::host::suspects::work_of;
use crate::entities::oversight::Oversight;
use crate::entities::{AttemptInfo, EffectError};
use crate::limits::Permit;
use crate::supervision::{Interrupted, StopSignal, Watched};
use crate::trace::{self, Outcome, Step};

pub(super) struct Attempt {
    pub(super) turn: Turn,
    /// The effect before this attempt.
    pub(super) effect: Effect,
    pub(super) cancelled: StopSignal,
}

pub(super) struct Ended {
    pub(super) attempt: Attempt,
    pub(super) end: End,
}

/// It travels between nodes.
#[derive(Serialize, Deserialize)]
pub(super) enum End {
    /// The application's code has not run, because this node may no longer be the primary.
    FalseStart,
    /// It was dropped, because its partition leaves this node or the lease has ended.
    Dropped,
    Returned {
        result: Result<Option<Bytes>, EffectError>,
        next_pause: Option<Duration>,
        /// See [`AttemptInfo::details`].
        #[serde(skip)]
        details: Option<String>,
    },
}

impl Attempt {
    pub(super) fn id(&self) -> AttemptId {
        AttemptId {
            number: self.effect.number,
            effect: id_of(self.effect.letter().to).unwrap_or_default(),
            attempt: self.effect.progress.attempts + 1,
        }
    }

    /// Runs it once a write quorum has the present log, so that every later primary knows of it (O17).
    pub(super) fn run(
        self,
        partition: &Partition,
        watched: Watched,
    ) -> impl Future<Output = Ended> + Send + use<> {
        let quorum = partition.log.wait_for_quorum(None).ok().flatten();
        let lease_guard = partition.lease_guard.clone();

        async move {
            let is_known = match quorum {
                Some((_, reached)) => reached.await.is_ok(),
                None => false,
            };
            let may_run =
                is_known && lease_guard.is_open() && lease_guard.restore_pause().effects_hold().is_none();
            let end = if may_run { self.run_traced(watched).await } else { End::FalseStart };
            Ended { attempt: self, end }
        }
    }

    async fn run_traced(&self, watched: Watched) -> End {
        let info = Arc::new(AttemptInfo {
            id: self.id(),
            cancelled: self.cancelled.clone(),
            stop_signal: watched.stop_signal(),
            next_pause: Mutex::new(None),
            details: Mutex::new(None),
        });

        let letter = self.effect.letter();
        let callers =
            letter.trace_context().map_or(CallChain::EMPTY, |trace| CallChain::EMPTY.with_trace(trace));
        // The label is not the entity's, because a call to that entity is no cycle.
        let label = format!("effect {}", letter.name);
        let scoped =
            call_chain::scope(label.into(), callers, self.run_watched(letter, watched, Arc::clone(&info)));
        let span = scoped.span().clone();
        // The overseer catches the panics of polls. This is for the destructors of a dropped attempt.
        let result = AssertUnwindSafe(scoped).catch_unwind().await.ok().flatten();
        let outcome = if matches!(result, Some(Ok(_))) { Outcome::Ok } else { Outcome::Failed };
        trace::end(&span, Step::Handle, outcome);

        let next_pause = *info.next_pause.lock();
        let details = info.details.lock().take();
        result.map_or(End::Dropped, |result| End::Returned { result, next_pause, details })
    }

    async fn run_watched(
        &self,
        letter: Letter<'_>,
        watched: Watched,
        info: Arc<AttemptInfo>,
    ) -> Option<Result<Option<Bytes>, EffectError>> {
        let Turn { entity, kind, permits } = &self.turn;
        let crashes = watched.overseer().crashes();
        let noting = crashes.is_alert().then_some(Noting::Always);
        let work = work_of(&letter);
        match noting.and_then(|_| crashes.check(&work).err()) {
            Some(why @ Suspension::Culprit(_)) => return Some(Err(EffectError::Fatal(why.to_string()))),
            Some(why) => return Some(Err(EffectError::Refused(why.to_string()))),
            None => {}
        }

        kind.attempts.fetch_add(1, Ordering::Relaxed);
        let mut code = kind.code.run(letter, info);
        let activity = work.activity;
        let noted = poll_fn(move |cx| {
            let _holding = permits.declared.as_ref().map(Permit::hold);
            match noting {
                None => code.poll_unpin(cx),
                Some(noting) => crashes.note(&work, noting, || code.poll_unpin(cx)),
            }
        });

        let oversight = Oversight {
            watched: watched.clone(),
            kind: Arc::clone(entity),
            id: letter.from.into(),
            arrived_at: None,
            gate: None,
            noting,
        };
        // Nothing waits behind an effect, so it isn't stuck within its limit.
        let policy = entity.supervision.stuck_after(Duration::MAX).restart_after(kind.policy.within);
        let ended = tokio::select! {
            biased;
            ended = watched.run(activity, noted).of_entity(&oversight.id, &policy) => ended,
            () = oversight.wait_for_kill() => Err(Interrupted::Killed),
        };

        match ended {
            Ok(result) => Some(result),
            Err(Interrupted::Replaced | Interrupted::Killed | Interrupted::LeaseLost) => None,
            Err(why) => Some(Err(EffectError::Failed(why.to_string()))),
        }
    }
}
