//! Shares one actor's [`Admission`] between its senders and itself. While its handlers are quick, a call only reads a flag here.
//! The actor notices a slow handler by the times that it reads for its lease anyway.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_core::Moment;
use tumen_core::admission::{Admission, Admitted, Work};
use tumen_core::partitions::request::{CallError, MessageId};

/// A handler of this length may keep its thread for so long that the replies before it should leave first.
pub(crate) const LONG_FROM: Duration = Duration::from_millis(2);

/// The calls that wait for one actor.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    is_measured: AtomicBool,
    /// `None` until the first slow handler.
    state: Mutex<Option<Box<State>>>,
}

#[derive(Debug)]
struct State {
    origin: Instant,
    admission: Admission,
}

/// One call in a measured backlog. Dropping it takes the call out.
#[derive(Debug)]
pub(crate) struct Place {
    backlog: Arc<Backlog>,
    method: MessageId,
    stage: Stage,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Uncounted,
    Waiting(Admitted),
    Running { since: Instant },
}

impl Backlog {
    #[inline]
    pub(crate) fn is_measured(&self) -> bool {
        self.is_measured.load(Ordering::Relaxed)
    }

    /// Admits a call that arrives.
    #[cold]
    pub(crate) fn enter(
        self: &Arc<Self>,
        method: MessageId,
        deadline: Instant,
        work: Work,
    ) -> Result<Box<Place>, CallError> {
        let admitted = self.update(|state, now| {
            let deadline = state.moment_of(deadline);
            state.admission.handle_arrived(now, method, deadline, work)
        });
        let stage = Stage::Waiting(admitted.ok_or(CallError::Overloaded)?);
        Ok(Box::new(Place { backlog: Arc::clone(self), method, stage }))
    }

    /// Returns the place of a call that arrived before the backlog was measured.
    #[cold]
    pub(crate) fn uncounted(self: &Arc<Self>, method: MessageId) -> Box<Place> {
        Box::new(Place { backlog: Arc::clone(self), method, stage: Stage::Uncounted })
    }

    /// Records the duration of a handler.
    #[cold]
    pub(crate) fn record(&self, method: MessageId, took: Duration) {
        self.update(|state, now| state.admission.handle_measured(now, method, took));
    }

    /// A slow cast has ended after `took`, and those that wait need `work` in all.
    pub(crate) fn record_waiting_casts(&self, took: Duration, work: Duration) {
        self.update(|state, now| state.admission.handle_waiting_casts(now, took, work));
    }

    fn update<T>(&self, step: impl FnOnce(&mut State, Moment) -> T) -> T {
        let mut state = self.state.lock();
        let now = Instant::now();
        let state =
            state.get_or_insert_with(|| Box::new(State { origin: now, admission: Admission::default() }));

        let now = state.moment_of(now);
        let result = step(state, now);
        self.is_measured.store(state.admission.is_needed(), Ordering::Relaxed);
        result
    }
}

impl State {
    fn moment_of(&self, instant: Instant) -> Moment {
        Moment::ZERO + instant.saturating_duration_since(self.origin)
    }
}

impl Place {
    /// The call is next. Returns the expected duration of its handler.
    pub(crate) fn begin(&mut self, deadline: Instant, work: Work) -> Result<Duration, CallError> {
        let admitted = match std::mem::replace(&mut self.stage, Stage::Uncounted) {
            Stage::Waiting(admitted) => Some(admitted),
            Stage::Uncounted | Stage::Running { .. } => None,
        };
        let cost = self.backlog.update(|state, now| {
            let deadline = state.moment_of(deadline);
            let runs = state.admission.handle_turn(now, self.method, deadline, work, admitted);
            if runs { Ok(state.admission.cost(self.method)) } else { Err(CallError::Overloaded) }
        })?;

        self.stage = Stage::Running { since: Instant::now() };
        Ok(cost)
    }

    /// Its handler has returned.
    pub(crate) fn record(&self) {
        if let Stage::Running { since } = self.stage {
            self.backlog.record(self.method, since.elapsed());
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        match self.stage {
            Stage::Uncounted => {}
            Stage::Waiting(admitted) => {
                self.backlog.update(|state, now| state.admission.handle_left(now, self.method, admitted));
            }
            Stage::Running { .. } => self.backlog.update(|state, now| state.admission.handle_ended(now)),
        }
    }
}
