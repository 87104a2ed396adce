//! Shares the threads fairly during a burst of casts: between the sender and its receiver, and between the receiver and
//! other tasks.

use std::cell::Cell;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::Instant;
use tumen_core::MonotonicTime;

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
    ends_at: MonotonicTime,
    /// True if the previous step has reached its number of casts before its time limit.
    are_quick: bool,
}

impl CastSteps {
    /// Returns how many casts of one function may run with a single precise reading of the clock. Only quick casts do,
    /// because each slow one has to be measured.
    #[inline]
    pub(crate) const fn shared_len_max(&self) -> u32 {
        if self.are_quick { STEP_LEN_MAX } else { 1 }
    }

    /// Counts `casts` that have completed by now. Returns whether they complete a step.
    #[inline]
    pub(crate) fn count(&mut self, casts: u32, now: MonotonicTime) -> bool {
        self.len += casts;
        let is_in_time = now < self.ends_at;
        if self.len < STEP_LEN_MAX && is_in_time {
            return false;
        }
        *self = Self { len: 0, ends_at: now + STEP_WITHIN, are_quick: is_in_time };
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
