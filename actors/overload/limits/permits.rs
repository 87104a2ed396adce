//! Shares one [`Limit`] between the handlers and effects of a node.

use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_core::MonotonicTime;
use tumen_core::overload::{Limit, Request, Size, TenantLoad, Ticket, Totals};
use tumen_core::sorting::SharedSort;

/// Rates are those of the last one to two windows.
const WINDOW: Duration = Duration::from_secs(5);

/// The permits of one limit on this node.
#[derive(Debug)]
pub struct ConcurrencyLimit {
    origin: Instant,
    state: Mutex<State>,
}

/// The statistics of one limit.
#[derive(Clone, Debug)]
pub struct LimitReport {
    /// Its present size.
    pub size: Size,
    /// Number of permits that are held.
    pub running: u32,
    /// Number of handlers and effects that wait.
    pub waiting: u32,
    /// Since the node's start.
    pub totals: Totals,
    /// The totals for the last 5 to 10 s.
    pub recent: Totals,
    /// The time that `recent` covers.
    pub span: Duration,
}

#[derive(Debug)]
struct State {
    limit: Limit<Arc<Waiter>>,
    /// The totals at the beginning of the last window, and of the present one.
    windows: [(MonotonicTime, Totals); 2],
}

#[derive(Debug, Default)]
struct Waiter {
    /// Set under the limit's lock.
    granted_at: OnceLock<MonotonicTime>,
    waker: AtomicWaker,
}

/// A permit, or the wait for one. Dropping it frees either.
#[derive(Debug)]
pub struct Permit {
    limit: Arc<ConcurrencyLimit>,
    request: Request,
    ticket: Ticket,
    waiter: Arc<Waiter>,
}

impl ConcurrencyLimit {
    /// Creates a limit whose permits are all free.
    pub fn new(size: Size) -> Arc<Self> {
        let state = State { limit: Limit::new(size), windows: [(MonotonicTime::ZERO, Totals::default()); 2] };
        Arc::new(Self { origin: Instant::now(), state: Mutex::new(state) })
    }

    /// See [`Limit::expect_calls`].
    pub fn expect_calls(&self) {
        self.state.lock().limit.expect_calls();
    }

    /// The present size of the limit.
    pub fn size(&self) -> Size {
        self.state.lock().limit.size()
    }

    /// Changes its size.
    pub fn resize(&self, size: Size) {
        self.update(|limit, now| {
            if limit.size() != size {
                limit.resize(now, size);
            }
        });
    }

    /// Returns its figures.
    pub fn report(&self) -> LimitReport {
        let state = self.state.lock();
        let now = self.now();
        let totals = state.limit.totals(now);
        let (since, before) = state.windows[0];
        let recent = Totals {
            granted: totals.granted - before.granted,
            waited: totals.waited - before.waited,
            rejected: totals.rejected - before.rejected,
            busy: totals.busy.saturating_sub(before.busy),
        };

        let limit = &state.limit;
        let span = now.since(since).max(WINDOW);
        LimitReport {
            size: limit.size(),
            running: limit.running(),
            waiting: limit.waiting(),
            totals,
            recent,
            span,
        }
    }

    /// Returns the tenants that hold and await the most permits, the heaviest first.
    pub fn heaviest_tenants(&self, count: usize) -> Vec<TenantLoad> {
        let mut tenants: Vec<_> = self.state.lock().limit.tenants().collect();
        tenants
            .shared_sort_by(|one, other| (other.running + other.waiting).cmp(&(one.running + one.waiting)));
        tenants.truncate(count);
        tenants
    }

    /// Requests a permit.
    pub fn request(self: &Arc<Self>, request: Request) -> Permit {
        let waiter = Arc::<Waiter>::default();
        let ticket = self.update(|limit, now| limit.push(now, &request, Arc::clone(&waiter)));
        Permit { limit: Arc::clone(self), request, ticket, waiter }
    }

    /// Counts a call that has got no permit in time.
    pub(crate) fn count_rejection(&self) {
        self.state.lock().limit.count_rejection();
    }

    /// Begins the next window if that is due, and returns the recent utilisation.
    pub(super) fn end_round(&self) -> f64 {
        let mut state = self.state.lock();
        let now = self.now();
        if now.since(state.windows[1].0) >= WINDOW {
            state.windows = [state.windows[1], (now, state.limit.totals(now))];
        }
        drop(state);
        self.report().utilisation()
    }

    /// Changes the limit, and grants the permits that are free then.
    fn update<T>(&self, change: impl FnOnce(&mut Limit<Arc<Waiter>>, MonotonicTime) -> T) -> T {
        let mut state = self.state.lock();
        let now = self.now();
        let result = change(&mut state.limit, now);

        let mut granted = Vec::new();
        while let Some(waiter) = state.limit.grant_next(now) {
            waiter.granted_at.get_or_init(|| now);
            granted.push(waiter);
        }
        // Unlock before waking, because a waker may drop its task, and with it a permit.
        drop(state);
        granted.iter().for_each(|waiter| waiter.waker.wake());
        result
    }

    fn now(&self) -> MonotonicTime {
        MonotonicTime::ZERO + self.origin.elapsed()
    }
}

impl LimitReport {
    /// The share of its permits that were held in the last 5 to 10 s.
    pub fn utilisation(&self) -> f64 {
        self.recent.busy.div_duration_f64(self.span)
    }
}

impl Permit {
    pub(crate) fn is_granted(&self) -> bool {
        self.waiter.granted_at.get().is_some()
    }

    /// Waits until it is granted.
    pub fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        self.waiter.waker.register(cx.waker());
        if self.is_granted() { Poll::Ready(()) } else { Poll::Pending }
    }

    /// See [`Limit::expected_wait`].
    pub(crate) fn expected_wait(&self) -> Duration {
        self.limit.state.lock().limit.expected_wait(&self.request.tenant, self.ticket)
    }

    /// See [`Limit::usually_held_by`].
    pub(crate) fn usually_held(&self) -> Duration {
        self.limit.state.lock().limit.usually_held_by(&self.request.tenant)
    }

    /// Lets a request that waits count as a nested call of this depth, if that is greater than its own.
    pub(crate) fn deepen(&mut self, depth: u8) {
        if depth <= self.request.depth {
            return;
        }
        self.limit.update(|limit, now| {
            if self.waiter.granted_at.get().is_none() {
                limit.withdraw(&self.request.tenant, self.ticket);
                self.request.depth = depth;
                self.ticket = limit.push(now, &self.request, Arc::clone(&self.waiter));
            }
        });
    }

    pub(super) const fn depth(&self) -> u8 {
        self.request.depth
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.limit.update(|limit, now| match self.waiter.granted_at.get() {
            Some(granted_at) => limit.release(now, &self.request, now.since(*granted_at)),
            None => limit.withdraw(&self.request.tenant, self.ticket),
        });
    }
}
