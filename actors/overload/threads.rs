//! Makes CPU-bound handlers take turns while the application's threads are saturated.
//!
//! tokio polls its sockets and timers only after every 61 tasks, and each actor's task handles all its queued messages.
//! With handlers of a few milliseconds, the node would be unresponsive for seconds. So under saturation, each *step*
//! (one poll of a handler) waits here, and runs in [`Slices`]:
//!
//! ```text
//!  no thread sleeps, and a new task waits for 50 ms ─▶ full: each step is timed ─▶ long steps use little time ─▶ not full
//!                                                       └─ those of long methods wait ─▶ slice ─▶ sockets ─▶ slice ─▶ …
//! ```

mod handlers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use tumen_core::MonotonicTime;
use tumen_core::overload::{Begun, Slices};
use tumen_core::partitions::request::{CallError, MessageId};

pub(crate) use self::handlers::Handler;
use crate::{maintenance_timer, task};

/// The control threads wake at this interval anyway.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// The threads count as saturated if a new task has to wait longer than this.
const LAG_MAX: Duration = Duration::from_millis(50);
/// The threads stay saturated until long steps use less than a quarter of a period of this length.
const FULL_FOR: Duration = Duration::from_secs(1);
/// Shorter steps never wait, because that would cost about as much as they do. In microseconds.
const LONG_FROM: u32 = 50;
/// Number of scheduler rounds for other tasks between two slices. A reply passes through several tasks that yield, and
/// must not wait for a slice at each of them.
const ROUNDS: usize = 10;
/// No further round begins after this time.
const ROUNDS_WITHIN: Duration = Duration::from_millis(20);
/// Number of run queues. Two methods rarely share one.
const LINES: usize = 2048;

/// The application's threads on one node.
#[derive(Debug)]
pub struct Threads {
    are_full: AtomicBool,
    origin: Instant,
    /// The moving average of the steps in each run queue, in microseconds.
    costs: [AtomicU32; LINES],
    /// Microseconds in long steps since the last check.
    used: AtomicU64,
    waiting: Mutex<Waiting>,
    /// The handlers that have begun, by the run queue of their later steps.
    begun: Mutex<BTreeMap<usize, Begun>>,
}

#[derive(Debug, Default)]
struct Waiting {
    /// Dropping a sender lets its step run.
    slices: Slices<oneshot::Sender<()>>,
    /// Number of tasks that give out slices: one for each thread, and as many again for those that are stuck.
    dispatchers: usize,
}

/// A run queue. Each method has one for the first steps of its handlers, and one for their later steps. So a handler
/// that has begun doesn't wait behind new calls.
#[derive(Clone, Copy, Debug)]
pub struct RunQueueId(usize);

impl RunQueueId {
    /// Returns the run queue of a method. Handlers that have begun wait in another queue than new ones.
    pub const fn of(method: MessageId, has_begun: bool) -> Self {
        Self(method.0 as usize % (LINES / 2) * 2 + has_begun as usize)
    }

    /// The run queue for the same method's later steps.
    const fn later(self) -> Self {
        Self(self.0 | 1)
    }
}

impl Threads {
    pub(crate) fn new() -> Self {
        Self {
            are_full: AtomicBool::new(false),
            origin: Instant::now(),
            costs: [const { AtomicU32::new(0) }; LINES],
            used: AtomicU64::new(0),
            waiting: Mutex::default(),
            begun: Mutex::default(),
        }
    }

    /// Returns whether each step has to [enter](Self::enter), and to be [recorded](Self::record).
    #[inline]
    pub fn are_full(&self) -> bool {
        self.are_full.load(Ordering::Relaxed)
    }

    /// Returns whether the steps in this run queue may have to wait.
    pub fn is_long(&self, line: RunQueueId) -> bool {
        self.are_full() && self.costs[line.0].load(Ordering::Relaxed) >= LONG_FROM
    }

    /// Returns a channel that closes when the step may run, or is overdue. Returns `None` if the step may run now.
    /// `within` is the call's remaining time, if the call may be shed.
    pub(crate) fn enter(
        self: &Arc<Self>,
        line: RunQueueId,
        within: Option<Duration>,
    ) -> Result<Option<oneshot::Receiver<()>>, CallError> {
        if !self.is_long(line) {
            return Ok(None);
        }
        let mut waiting = self.waiting.lock();
        if waiting.slices.take_spare(line.0, self.cost(line.0)) {
            return Ok(None);
        }

        let runtime = Handle::current();
        let threads = runtime.metrics().num_workers();
        if within.is_some_and(|time| waiting.slices.rejects(line.0, time, threads as u32, |it| self.cost(it)))
        {
            return Err(CallError::Overloaded);
        }

        let (turn, wait) = oneshot::channel();
        waiting.slices.push(self.now(), line.0, within, turn);
        if waiting.dispatchers < threads {
            waiting.dispatchers += 1;
            task::spawn_on(&runtime, Arc::clone(self).dispatch());
        }
        Ok(Some(wait))
    }

    /// Records the duration of a step. Fast methods write nothing, so that their threads don't contend for a cache
    /// line.
    pub fn record(&self, line: RunQueueId, took: Duration) {
        let micros = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        let cost = self.costs[line.0].load(Ordering::Relaxed);
        if micros.max(cost) >= LONG_FROM {
            self.costs[line.0].store(cost - cost / 8 + micros / 8, Ordering::Relaxed);
            self.used.fetch_add(micros.into(), Ordering::Relaxed);
        }
    }

    /// Detects when the threads of the `application` runtime are saturated. Runs forever, on another runtime.
    pub(crate) async fn watch(self: Arc<Self>, application: Handle) {
        let metrics = application.metrics();
        let mut counts = vec![0; metrics.num_workers()];
        let mut judged_at = Instant::now();

        loop {
            maintenance_timer::pause(CHECK_EVERY).await;
            let mut has_any_slept = false;
            let mut is_any_asleep = false;
            for (thread, before) in counts.iter_mut().enumerate() {
                // tokio counts each start and each end of a sleep.
                let count = metrics.worker_park_unpark_count(thread);
                is_any_asleep |= !count.is_multiple_of(2);
                has_any_slept |= is_any_asleep || count != *before;
                *before = count;
            }

            if !self.are_full() {
                self.are_full.store(!has_any_slept && lags(&application).await, Ordering::Relaxed);
                judged_at = Instant::now();
                continue;
            }

            let mut waiting = self.waiting.lock();
            if is_any_asleep && counts.len() > 1 && !waiting.slices.is_empty() {
                // The dispatchers may be stuck behind a handler that blocks its thread.
                waiting.dispatchers += 1;
                task::spawn_on(&application, Arc::clone(&self).dispatch());
            }
            if judged_at.elapsed() >= FULL_FOR {
                let used = Duration::from_micros(self.used.swap(0, Ordering::Relaxed));
                let is_busy = used >= FULL_FOR * counts.len() as u32 / 4;
                self.are_full.store(is_busy || !waiting.slices.is_empty(), Ordering::Relaxed);
                judged_at = Instant::now();
            }
        }
    }

    /// Gives out one thread's slices, until no step waits.
    async fn dispatch(self: Arc<Self>) {
        let threads = Handle::current().metrics().num_workers();
        let mut ends_at = Instant::now();
        loop {
            for _ in 0..ROUNDS {
                // This returns after the steps of the last slice, and after tokio has read its sockets and timers.
                tokio::task::yield_now().await;
                if ends_at.elapsed() > ROUNDS_WITHIN {
                    break;
                }
            }

            let mut waiting = self.waiting.lock();
            waiting.slices.remove_void(self.now(), oneshot::Sender::is_closed);
            let (steps, length) = waiting.slices.next_slice(ends_at.elapsed(), |line| self.cost(line));
            if steps.is_empty() || waiting.dispatchers > 2 * threads {
                waiting.dispatchers -= 1;
                return;
            }
            drop(waiting);

            ends_at = Instant::now() + length;
        }
    }

    fn cost(&self, line: usize) -> Duration {
        Duration::from_micros(self.costs[line].load(Ordering::Relaxed).max(LONG_FROM).into())
    }

    fn now(&self) -> MonotonicTime {
        MonotonicTime::ZERO + self.origin.elapsed()
    }
}

/// Returns whether a runtime takes too long to run a new task and then poll its sockets.
async fn lags(application: &Handle) -> bool {
    timeout(LAG_MAX, task::spawn_on(application, tokio::task::yield_now())).await.is_err()
}
