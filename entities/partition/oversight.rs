//! Runs an entity's activation or handler under the watchdog, with the time limits of its kind.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::Instant;
use tumen_actors::calls::state_machine::DurableLog;
use tumen_actors::crashes::Noting;
use tumen_actors::overload::gate::Gate;
use tumen_actors::partitions::Router;
use tumen_actors::supervision::{Count, Interrupted, SupervisedInstance};
use tumen_core::crashes::{Suspension, Work};
use tumen_core::partitions::entry::Changes;
use tumen_core::partitions::reject_reason::runtime_rejection;
use tumen_core::partitions::request::CallError;
use tumen_core::supervision::{ActorName, HandlerKind, Supervision};

use crate::kind::EntityKind;

/// The entity whose code runs.
pub(crate) struct Oversight {
    pub(crate) supervised: SupervisedInstance,
    pub(crate) kind: Arc<EntityKind>,
    pub(crate) id: Arc<str>,
    /// When the call arrived.
    pub(crate) arrived_at: Option<Instant>,
    /// Set if the handler needs a permit, or may be shed while the threads are saturated.
    pub(crate) gate: Option<Box<Gate>>,
    /// `None` unless the node is looking for code that crashes its process.
    pub(crate) noting: Option<Noting>,
    /// Set if the keys of the handler's calls are [lasting](tumen_core::partitions::session::nested).
    pub(crate) router: Option<Router>,
}

/// Why an entity's code has no result.
pub(crate) struct Failure {
    pub(crate) error: CallError,
    pub(crate) outcome: HandlerOutcome,
}

/// The outcome of a handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandlerOutcome {
    /// The application's handler has returned, panicked or timed out.
    Handled,
    /// The handler has rejected its message, so a retry would be useless.
    Rejected,
    /// The runtime has rejected the message or the handler's result.
    Denied,
    /// The handler must not run again until an operator acts. It is known to crash the process, or it has
    /// [diverged](tumen_core::partitions::session::attempts) from its failed attempts.
    Blocked,
    /// The handler was dropped, because its partition is leaving this node or the lease has expired. The next primary
    /// with a lease runs it again.
    Abandoned,
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        Self { error, outcome: HandlerOutcome::Denied }
    }
}

impl Oversight {
    /// Runs `code`, unless it is known to crash the process. For `content`, see [`Work::content`].
    pub(crate) async fn run<T>(
        &self,
        handler_kind: HandlerKind,
        content: u64,
        mut code: impl Future<Output = T> + Unpin,
    ) -> Result<T, Failure> {
        let crashes = self.supervised.actor_tracker().crashes();
        let work = || Work::of_entity(&self.id, handler_kind, content);
        if self.noting.is_some() {
            crashes.check(&work()).map_err(|err| suspended(handler_kind, &err))?;
        }

        let noted = poll_fn(|cx| match self.noting {
            None => code.poll_unpin(cx),
            Some(noting) => crashes.note(&work(), noting, || code.poll_unpin(cx)),
        });
        let mut run = self
            .supervised
            .run(handler_kind, noted)
            .of_entity(&self.id, &self.kind.supervision)
            .arrived_at(self.arrived_at)
            .behind(self.gate.as_ref().map(|gate| gate.duplicate(handler_kind != HandlerKind::Start)))
            .within(self.limit_of(handler_kind).within);

        let result = match futures_util::poll!(&mut run) {
            Poll::Ready(result) => result,
            Poll::Pending if self.has_own_stop_time(handler_kind) => tokio::select! {
                biased;
                result = &mut run => result,
                () = Box::pin(self.wait_for_kill()) => Err(Interrupted::Killed),
            },
            // Borrowed, because every handler's future would otherwise contain it twice.
            Poll::Pending => (&mut run).await,
        };
        result.map_err(|err| self.interrupted(handler_kind, err))
    }

    /// Waits until the log is durable up to its present end. That wait is no part of a handler, so it counts against none of the
    /// handler's limits, and health doesn't report the handler as stuck.
    pub(crate) async fn wait_until_durable(&self, log: &dyn DurableLog) -> Result<(), Failure> {
        let killed = async {
            self.supervised.stop_signal().stopping().await;
            if !self.supervised.is_replaced() {
                tokio::time::sleep(self.kind.supervision.stop_limit()).await;
            }
        };

        tokio::select! {
            biased;
            durable = log.make_durable(Changes::default()) => Ok(durable?),
            () = killed => Err(self.interrupted(HandlerKind::Timer, Interrupted::Killed)),
        }
    }

    /// Records a failed activation, so that health can report a kind whose activations keep failing.
    pub(crate) fn record_failed_start(&self, reason: &dyn std::fmt::Display) {
        let actor = ActorName::entity(&self.id);
        self.supervised.actor_tracker().count(&actor, Count::FailedStart);
        self.supervised.actor_tracker().record_failure(&actor, &format!("on_activate failed: {reason}"));
    }

    fn limit_of(&self, handler_kind: HandlerKind) -> Limit {
        let policy = &self.kind.supervision;
        // A kind that doesn't set these limits keeps `HANDLE_WITHIN` for its hooks too.
        let has_start_limit = policy.start_limit() != Supervision::new().start_limit();
        match (handler_kind, policy.handler_limit()) {
            (HandlerKind::Start, _) if has_start_limit => {
                Limit { within: policy.start_limit(), name: "Supervision::start_within" }
            }
            (HandlerKind::Stop, _) if self.supervised.stop_signal().is_stopping() => {
                Limit { within: policy.stop_limit(), name: "Supervision::stop_within" }
            }
            (_, Some(within)) => Limit { within, name: "Supervision::restart_after" },
            (_, None) => Limit { within: self.kind.handle_within, name: "Entity::HANDLE_WITHIN" },
        }
    }

    /// Returns whether this activity needs its own stop timeout. The partition aborts handlers only after the longest
    /// stop timeout among its kinds, and that doesn't cover a deactivation that started before the partition's stop.
    fn has_own_stop_time(&self, handler_kind: HandlerKind) -> bool {
        handler_kind == HandlerKind::Stop
            || self.kind.supervision.stop_limit() < self.supervised.policy().stop_limit()
    }

    pub(crate) async fn wait_for_kill(&self) {
        let within = self.kind.supervision.stop_limit();
        self.supervised.stop_signal().stopping().await;
        tokio::time::sleep(within).await;
        let actor = ActorName::entity(&self.id);
        self.supervised.actor_tracker().count(&actor, Count::Kill);
        tracing::warn!(%actor, ?within, "handler killed, it did not stop in time");
    }

    #[cold]
    fn interrupted(&self, handler_kind: HandlerKind, reason: Interrupted) -> Failure {
        let reason = match reason {
            Interrupted::Replaced | Interrupted::Killed => {
                return Failure {
                    error: CallError::Fenced { changed: true },
                    outcome: HandlerOutcome::Abandoned,
                };
            }
            Interrupted::Rejected if self.supervised.stop_signal().is_stopping() => {
                return Failure {
                    error: CallError::Fenced { changed: false },
                    outcome: HandlerOutcome::Abandoned,
                };
            }
            Interrupted::Rejected => return reason.call_error().into(),
            Interrupted::LeaseLost => {
                return Failure { error: reason.call_error(), outcome: HandlerOutcome::Abandoned };
            }
            Interrupted::Failed(reason) if handler_kind == HandlerKind::Start => {
                self.record_failed_start(&reason);
                return CallError::Rejected(reason.into()).into();
            }
            Interrupted::Failed(reason) | Interrupted::PassedOn(reason) => {
                return Failure {
                    error: CallError::Rejected(reason.into()),
                    outcome: HandlerOutcome::Handled,
                };
            }
            Interrupted::TimedOut(_) => format!("{reason} ({})", self.limit_of(handler_kind).name),
            Interrupted::Panicked(_) | Interrupted::Restarted => reason.to_string(),
        };
        Failure::rolled_back(&reason)
    }
}

impl Failure {
    /// Creates the failure for a handler that started but did not return.
    pub(crate) fn rolled_back(reason: &str) -> Self {
        let error = CallError::WorkerFailed(format!("{reason}; the entity's own state is unchanged").into());
        Self { error, outcome: HandlerOutcome::Handled }
    }
}

/// A time limit, and the setting from which it comes.
struct Limit {
    within: Duration,
    name: &'static str,
}

/// Creates the failure for suspended work. A message is blocked only if it is the culprit itself. Other messages wait
/// for a deploy.
#[cold]
fn suspended(handler_kind: HandlerKind, err: &Suspension) -> Failure {
    match (handler_kind, err) {
        (HandlerKind::Start, _) => runtime_rejection(format!("the entity is not activated: {err}")).into(),
        (_, Suspension::SameCode(_)) => runtime_rejection(err.to_string()).into(),
        (_, Suspension::Culprit(_)) => {
            Failure { error: runtime_rejection(err.to_string()), outcome: HandlerOutcome::Blocked }
        }
    }
}
