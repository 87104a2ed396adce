//! Shares the threads fairly during a burst of casts: between the sender and its receiver, and between the receiver and
//! other tasks.

use std::cell::Cell;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::Instant;
use tumen_core::Moment;

use crate::task;

/// Number of queued casts from which their sender measures its burst. It reads the clock again at each doubling.
const BURST_FROM: u64 = 16;
/// A shorter burst is handled on its sender's thread afterwards. That is faster than passing each cast to another core.
const RELEASE_AFTER: Duration = Duration::from_micros(200);

/// Limits of the casts that count as one message against a task's budget.
const STEP_LEN_MAX: u32 = 8;
const STEP_WITHIN: Duration = Duration::from_micros(5);

thread_local! {
    static BURST_SINCE: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Counts quick casts together against the budget of their actor's task, because each exhausted budget costs system calls.
#[derive(Default)]
pub(crate) struct CastSteps {
    len: u32,
    ends_at: Moment,
}

impl CastSteps {
    /// Counts a cast that has completed now. Returns whether it completes a step.
    #[inline]
    pub(crate) fn count(&mut self, now: Moment) -> bool {
        self.len += 1;
        if self.len < STEP_LEN_MAX && now < self.ends_at {
            return false;
        }
        *self = Self { len: 0, ends_at: now + STEP_WITHIN };
        true
    }
}

/// Notes that `queued` casts wait for an actor, and [releases](release_receiver) the actor if their sender has kept its
/// thread for long.
#[inline]
pub(crate) fn release_in_long_burst(runtime: &Handle, queued: u64) {
    if queued < BURST_FROM || !queued.is_power_of_two() {
        return;
    }
    if queued == BURST_FROM {
        BURST_SINCE.set(Some(Instant::now()));
    } else if BURST_SINCE.get().is_none_or(|since| since.elapsed() >= RELEASE_AFTER) {
        release_receiver(runtime);
    }
}

/// Lets another thread run the actor that this task has woken. tokio keeps the most recently woken task for the present
/// thread, where it would wait until the sender's loop completes. Spawning an empty task displaces the actor from that slot.
pub(crate) fn release_receiver(runtime: &Handle) {
    task::spawn_on(runtime, async {});
}
