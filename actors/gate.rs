//! What one handler waits for on a full node.
//!
//! ```text
//!  turn at its actor ─▶ held by its crowd ─▶ waits for a thread ─▶ step ─▶ waits for a thread ─▶ step ─▶ …
//!                         └─ refused           └─ too late: refused
//! ```

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::caller::{Caller, Callers};
use crate::crowds::Hold;
use crate::threads::{Line, Threads};

/// The wait before a handler's next step.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    /// Set until the first step of a call. Casts, timers and later steps are never refused.
    caller: Option<Caller>,
    hold: Option<Arc<Hold>>,
    thread: Option<oneshot::Receiver<()>>,
    since: Option<Instant>,
}

impl Gate {
    /// Creates the gate before the first step of a call.
    pub(crate) fn of_call(caller: Caller, hold: Option<Arc<Hold>>) -> Box<Self> {
        Box::new(Self { caller: Some(caller), hold, ..Self::default() })
    }

    /// Returns a further gate for the same call.
    pub(crate) fn duplicate(&self) -> Box<Self> {
        Box::new(Self { caller: self.caller, hold: self.hold.clone(), ..Self::default() })
    }

    /// Waits until the step may run, after which the gate is used up. `false`: the call is refused.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        threads: &Arc<Threads>,
        callers: &Callers,
        line: Line,
    ) -> Poll<bool> {
        let now = Instant::now();
        let Poll::Ready(may_run) = self.poll_turn(cx, threads, line, now) else {
            self.since.get_or_insert(now);
            return Poll::Pending;
        };
        let (Some(caller), Some(since)) = (self.caller, self.since) else { return Poll::Ready(may_run) };

        let is_too_late = now >= late_at(caller, since);
        let is_unwanted = caller.ends_handler && callers.is_gone(caller);
        Poll::Ready(may_run && !is_too_late && !is_unwanted)
    }

    fn poll_turn(
        &mut self,
        cx: &mut Context<'_>,
        threads: &Arc<Threads>,
        line: Line,
        now: Instant,
    ) -> Poll<bool> {
        if let Some(hold) = &self.hold
            && !ready!(hold.poll_released(cx))
        {
            return Poll::Ready(false);
        }

        if self.thread.is_none() {
            let late_at = self.caller.map(|caller| late_at(caller, self.since.unwrap_or(now)));
            self.thread = threads.enter(line, late_at);
        }
        self.thread.as_mut().map_or(Poll::Ready(true), |turn| turn.poll_unpin(cx).map(|_| true))
    }
}

/// Returns the time from which a call that waits is refused. Such calls came before the node held any. Each would begin just
/// before its deadline, and none would end in time.
fn late_at(caller: Caller, since: Instant) -> Instant {
    caller.deadline - caller.deadline.saturating_duration_since(since) / 9
}
