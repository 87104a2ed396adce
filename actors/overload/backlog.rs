//! Shares one actor's [`Admission`] state between the actor and its senders. While the actor's handlers are fast, a
//! call only reads a flag here. The actor detects a slow handler from the clock readings that it takes for its lease
//! anyway.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_core::MonotonicTime;
use tumen_core::call_chain::CallChain;
use tumen_core::overload::{Admission, Call};
use tumen_core::partitions::request::{CallError, MessageId};

/// A handler that takes this long may occupy its thread for so long that earlier replies should be sent first.
pub const LONG_FROM: Duration = Duration::from_millis(2);

/// The calls that wait for one actor.
#[derive(Debug, Default)]
pub struct Backlog {
    is_measured: AtomicBool,
    /// `None` until it is first needed.
    state: Mutex<Option<Box<State>>>,
}

#[derive(Debug)]
struct State {
    origin: Instant,
    admission: Admission,
    /// Set while the actor waits for a permit.
    waker: Option<Waker>,
}

/// One call in a measured backlog. Dropping it removes the call.
#[derive(Debug)]
pub struct BacklogEntry {
    backlog: Arc<Backlog>,
    call: Call,
    stage: Stage,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Uncounted,
    Waiting,
    Running { since: MonotonicTime },
}

impl Backlog {
    /// Returns whether the times of this backlog's calls are being measured.
    #[inline]
    pub fn is_measured(&self) -> bool {
        self.is_measured.load(Ordering::Relaxed)
    }

    /// Admits an arriving call. `sheds` returns whether the call may be shed.
    #[cold]
    pub(crate) fn enter(
        self: &Arc<Self>,
        method: MessageId,
        deadline: Instant,
        callers: &CallChain,
        sheds: &dyn Fn() -> bool,
    ) -> Result<Box<BacklogEntry>, CallError> {
        let mut waker = None;
        let admitted = self.update(|state, now| {
            let call = state.call(method, now, deadline, callers);
            waker = state.waker.take_if(|_| call.depth > 0);
            state.admission.handle_arrived(call, sheds).then_some(call)
        });
        waker.into_iter().for_each(Waker::wake);

        let call = admitted.ok_or(CallError::Overloaded)?;
        Ok(Box::new(BacklogEntry { backlog: Arc::clone(self), call, stage: Stage::Waiting }))
    }

    /// Returns the place of a call that arrived before the backlog was measured.
    #[cold]
    pub(crate) fn uncounted(
        self: &Arc<Self>,
        method: MessageId,
        arrived_at: Option<Instant>,
        deadline: Instant,
        callers: &CallChain,
    ) -> Box<BacklogEntry> {
        let call = self.update(|state, now| {
            state.call(method, arrived_at.map_or(now, |at| state.moment_of(at)), deadline, callers)
        });
        Box::new(BacklogEntry { backlog: Arc::clone(self), call, stage: Stage::Uncounted })
    }

    /// Records the duration of a handler.
    #[cold]
    pub fn record(&self, method: MessageId, took: Duration) {
        self.update(|state, _| state.admission.handle_measured(method, took));
    }

    /// Records that a slow cast took `took`, and that the waiting casts need `work` in total.
    pub(crate) fn record_waiting_casts(&self, took: Duration, work: Duration) {
        self.update(|state, now| state.admission.handle_waiting_casts(now, took, work));
    }

    /// Returns the greatest *depth* among the waiting calls: the number of permit holders that are waiting for one
    /// call. The arrival of another call from a permit holder wakes `waker`.
    pub(crate) fn deepest_holder(&self, waker: &Waker) -> u8 {
        self.update(|state, _| {
            state.waker = Some(waker.clone());
            state.admission.deepest_holder()
        })
    }

    fn update<T>(&self, step: impl FnOnce(&mut State, MonotonicTime) -> T) -> T {
        let mut state = self.state.lock();
        let now = Instant::now();
        let state = state.get_or_insert_with(|| {
            Box::new(State { origin: now, admission: Admission::default(), waker: None })
        });

        let now = state.moment_of(now);
        let result = step(state, now);
        self.is_measured.store(state.admission.is_needed(), Ordering::Relaxed);
        result
    }
}

impl State {
    fn call(
        &self,
        method: MessageId,
        arrived_at: MonotonicTime,
        deadline: Instant,
        callers: &CallChain,
    ) -> Call {
        let deadline = self.moment_of(deadline);
        Call { method, arrived_at, deadline, work: callers.work(), depth: callers.holders() }
    }

    /// Converts an `Instant`. The origin is in the middle of the range, because calls may have arrived before it.
    fn moment_of(&self, instant: Instant) -> MonotonicTime {
        let origin = MonotonicTime::from_nanos(u64::MAX / 2);
        origin + instant.saturating_duration_since(self.origin)
            - self.origin.saturating_duration_since(instant)
    }
}

impl BacklogEntry {
    /// Called when the call reaches the front of the queue. Returns the expected duration of its handler.
    pub(crate) fn begin(&mut self, sheds: &dyn Fn() -> bool) -> Result<Duration, CallError> {
        let stage = std::mem::replace(&mut self.stage, Stage::Uncounted);
        self.backlog.update(|state, now| {
            if matches!(stage, Stage::Waiting) {
                state.admission.handle_left(now, self.call);
            }
            if !state.admission.handle_turn(now, self.call, sheds) {
                return Err(CallError::Overloaded);
            }
            self.stage = Stage::Running { since: now };
            Ok(state.admission.cost(self.call.method))
        })
    }

    /// Called when the call's handler has returned, or a later queue has shed the call.
    pub(crate) fn end(&mut self, is_rejected: bool) {
        let Stage::Running { since } = self.stage else { return };
        self.stage = Stage::Uncounted;
        self.backlog.update(|state, now| {
            state.admission.handle_ended(now, self.call, since, is_rejected);
            // Don't measure shed calls, which would make the actor look faster than it is.
            if !is_rejected {
                state.admission.handle_measured(self.call.method, now.since(since));
            }
        });
    }
}

impl Drop for BacklogEntry {
    fn drop(&mut self) {
        match self.stage {
            Stage::Uncounted => {}
            Stage::Waiting => self.backlog.update(|state, now| state.admission.handle_left(now, self.call)),
            Stage::Running { since } => {
                self.backlog.update(|state, now| state.admission.handle_ended(now, self.call, since, false));
            }
        }
    }
}
