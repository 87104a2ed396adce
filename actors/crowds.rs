//! Shares the [`Crowd`] of each slow method between all actors of its kind on a node. A call of a quick method only reads a number here.

use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_core::admission::{Crowd, Handled, Verdict};
use tumen_core::call_chain::CallChain;
use tumen_core::partitions::request::{CallError, MessageId};
use tumen_core::wire::stable_hash;
use tumen_core::{Moment, SortedMap};

use crate::task;
use crate::threads::Threads;

/// A quick method takes the lock only if it shares one of these with a slow one.
const BUCKETS: usize = 1024;
/// Held calls are checked at this interval too, because no handler may end for a long time.
const CHECK_EVERY: Duration = Duration::from_millis(50);
/// Calls with longer chains share one crowd.
const DEPTH_MAX: usize = 16;

/// The running and the held calls of one node's slow methods.
#[derive(Debug)]
pub(crate) struct Crowds {
    origin: Instant,
    threads: Arc<Threads>,
    /// Number of crowds that count their handlers, by the id of their method.
    counting: [AtomicU16; BUCKETS],
    /// Only registered methods get an entry, which bounds the map.
    by_key: Mutex<SortedMap<CrowdKey, Entry>>,
}

/// Names one crowd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CrowdKey {
    /// Several kinds can handle the same message.
    kind: u64,
    method: MessageId,
    /// Length of the call chain. A call must not be held for handlers that wait for it.
    depth: usize,
}

#[derive(Debug, Default)]
struct Entry {
    crowd: Crowd<Arc<Hold>>,
    /// True while a task checks its held calls.
    is_checked: bool,
}

/// The wait of one held call.
#[derive(Debug, Default)]
pub(crate) struct Hold {
    /// Set under the lock of the crowds. A call that has left counts as refused.
    end: OnceLock<(Verdict, Instant)>,
    waker: AtomicWaker,
}

/// One call in a crowd. Dropping it takes the call out.
#[derive(Debug)]
pub(crate) struct Permit {
    crowds: Arc<Crowds>,
    key: CrowdKey,
    since: Instant,
    deadline: Instant,
    /// Set if its handler may not begin at once.
    pub(crate) hold: Option<Arc<Hold>>,
    /// See [`Handled::is_cut_short`].
    pub(crate) is_cut_short: bool,
}

impl Crowds {
    pub(crate) fn new(threads: Arc<Threads>) -> Self {
        let counting = [const { AtomicU16::new(0) }; BUCKETS];
        Self { origin: Instant::now(), threads, counting, by_key: Mutex::default() }
    }

    /// Returns whether a call of this method has to [enter](Self::enter).
    #[inline]
    pub(crate) fn may_count(&self, method: MessageId) -> bool {
        self.bucket(method).load(Ordering::Relaxed) > 0
    }

    /// Admits a call that is next at its actor. `None`: its method is quick.
    #[cold]
    pub(crate) fn enter(
        self: &Arc<Self>,
        kind: &str,
        method: MessageId,
        deadline: Instant,
        callers: &CallChain,
    ) -> Result<Option<Box<Permit>>, CallError> {
        let key = CrowdKey::new(kind, method, callers);
        let mut by_key = self.by_key.lock();
        let Some(entry) = by_key.get_mut(&key).filter(|entry| entry.crowd.is_needed()) else {
            return Ok(None);
        };
        // A new call must not take the room of a held one.
        let since = self.release(&mut entry.crowd);

        let mut hold = None;
        let new_hold = || Arc::clone(hold.insert(Arc::default()));
        match entry.crowd.handle_turn(
            self.moment_of(since),
            self.moment_of(deadline),
            callers.work(),
            new_hold,
        ) {
            Verdict::Refused => return Err(CallError::Overloaded),
            Verdict::Held if !entry.is_checked => {
                entry.is_checked = true;
                task::spawn(Arc::clone(self).check_held(key));
            }
            Verdict::Held | Verdict::Runs => {}
        }
        Ok(Some(Box::new(Permit {
            crowds: Arc::clone(self),
            key,
            since,
            deadline,
            hold,
            is_cut_short: false,
        })))
    }

    /// Records a slow handler that has just ended, and had no permit.
    pub(crate) fn record(&self, key: CrowdKey, took: Duration, deadline: Instant) {
        let within = (deadline + took).saturating_duration_since(Instant::now());
        let thread_wait = self.threads.wait(key.method);
        self.add_sample(key, Duration::ZERO, Handled { took, within, thread_wait, is_cut_short: false });
    }

    fn add_sample(&self, key: CrowdKey, held_for: Duration, handled: Handled) {
        let mut by_key = self.by_key.lock();
        let crowd = &mut by_key.entry(key).or_default().crowd;
        let was_needed = crowd.is_needed();
        crowd.handle_measured(self.moment_of(Instant::now()), held_for, handled);

        if crowd.is_needed() && !was_needed {
            self.bucket(key.method).fetch_add(1, Ordering::Relaxed);
        } else if was_needed && !crowd.is_needed() {
            self.bucket(key.method).fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Runs until the crowd holds no call.
    async fn check_held(self: Arc<Self>, key: CrowdKey) {
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let mut by_key = self.by_key.lock();
            let entry = by_key.entry(key).or_default();
            self.release(&mut entry.crowd);
            entry.is_checked = entry.crowd.holds_calls();
            if !entry.is_checked {
                return;
            }
        }
    }

    /// Wakes the calls that are held no longer. Returns the present time.
    fn release(&self, crowd: &mut Crowd<Arc<Hold>>) -> Instant {
        let now = Instant::now();
        while let Some((hold, verdict)) = crowd.release(self.moment_of(now)) {
            let has_left = hold.end.set((verdict, now)).is_err();
            if has_left && verdict == Verdict::Runs {
                crowd.handle_left();
            }
            hold.waker.wake();
        }
        now
    }

    fn moment_of(&self, instant: Instant) -> Moment {
        Moment::ZERO + instant.saturating_duration_since(self.origin)
    }

    #[inline]
    const fn bucket(&self, method: MessageId) -> &AtomicU16 {
        &self.counting[method.0 as usize % BUCKETS]
    }
}

impl CrowdKey {
    pub(crate) fn new(kind: &str, method: MessageId, callers: &CallChain) -> Self {
        Self { kind: stable_hash(kind.as_bytes()), method, depth: callers.actors().len().min(DEPTH_MAX) }
    }
}

impl Hold {
    /// Waits for the end. Returns whether the handler may begin.
    pub(crate) fn poll_released(&self, cx: &Context<'_>) -> Poll<bool> {
        self.waker.register(cx.waker());
        self.end.get().map_or(Poll::Pending, |(verdict, _)| Poll::Ready(*verdict == Verdict::Runs))
    }
}

impl Permit {
    /// Its handler has returned.
    pub(crate) fn record(&self) {
        let begun_at = self.hold.as_ref().and_then(|hold| hold.end.get()).map_or(self.since, |(_, at)| *at);
        let handled = Handled {
            took: begun_at.elapsed(),
            within: self.deadline - self.since,
            thread_wait: self.crowds.threads.wait(self.key.method),
            is_cut_short: self.is_cut_short,
        };
        self.crowds.add_sample(self.key, begun_at - self.since, handled);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut by_key = self.crowds.by_key.lock();
        let end = self.hold.as_ref().map(|hold| hold.end.get_or_init(|| (Verdict::Refused, self.since)));
        if end.is_none_or(|(verdict, _)| *verdict == Verdict::Runs) {
            let crowd = &mut by_key.entry(self.key).or_default().crowd;
            crowd.handle_left();
            self.crowds.release(crowd);
        }
    }
}
