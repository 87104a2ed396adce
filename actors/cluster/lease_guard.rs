//! The lease guard blocks replies while this node has no lease. A check only compares one number with the clock. The
//! guard also records whether this node has replied to a client, because a cluster that clients rely on must not be
//! abandoned for another one.
//!
//! ```text
//!  no reply was sent ─┬─ a reply leaves ───────────▶ relied on: the cluster is not dropped
//!          ▲          └─ an older cluster was met ─▶ leaving: no replies ─┐
//!          └──────────── left: the next cluster starts here ◀─────────────┘
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;
use tumen_core::MonotonicTime;
use tumen_core::partitions::request::CallError;

use super::serving_log::ServingLog;
use crate::clock::Clock;
use crate::restore_pause::RestorePause;
use crate::supervision::ActorTracker;

/// After this time without a lease, calls return `NoQuorum` instead of `NotReady`.
const ISOLATED_AFTER: Duration = Duration::from_secs(1);

/// This node has not replied to any client in its cluster.
const NOT_RELIED_ON: u8 = 0;
/// This node has replied to a client, or may have.
const RELIED_ON: u8 = 1;
/// The node is leaving its cluster and sends no replies in it.
const LEAVING: u8 = 2;

/// The lease guard: decides whether this node may reply. Cheap to clone; all clones share the lease.
#[derive(Clone, Debug)]
pub struct LeaseGuard {
    lease_end: Arc<AtomicU64>,
    reliance: Arc<AtomicU8>,
    /// True while the node moves from one cluster to another and has no lease there yet.
    is_moving: Arc<AtomicBool>,
    created_at: MonotonicTime,
    /// Time at which a session was last replaced, in nanoseconds.
    replaced_at: Arc<AtomicU64>,
    clock: Clock,
    serving_log: ServingLog,
    actor_tracker: ActorTracker,
}

impl LeaseGuard {
    /// Creates a guard that blocks replies until [`Self::set_lease_end`] opens it.
    pub fn closed(clock: Clock, serving_log: ServingLog) -> Self {
        let lease_end = Arc::default();
        Self {
            actor_tracker: ActorTracker::new(clock, Arc::clone(&lease_end)),
            lease_end,
            reliance: Arc::default(),
            is_moving: Arc::default(),
            created_at: clock.now(),
            replaced_at: Arc::default(),
            clock,
            serving_log,
        }
    }

    /// Sets the end of the lease, as the lease's state machine computed it.
    pub fn set_lease_end(&self, lease_end: MonotonicTime) {
        self.open_until(lease_end);
        if lease_end > MonotonicTime::ZERO && self.is_moving.load(Ordering::SeqCst) && !self.is_leaving() {
            self.is_moving.store(false, Ordering::SeqCst);
        }
        // Check again: the node may have started to leave in the meantime, and this call may have reopened the guard
        // that `begin_leaving` closed.
        if self.is_leaving() {
            self.open_until(MonotonicTime::ZERO);
        }
    }

    fn open_until(&self, lease_end: MonotonicTime) {
        self.serving_log.log_lease(lease_end);
        self.lease_end.store(lease_end.as_nanos(), Ordering::SeqCst);
        self.actor_tracker.handle_lease_changed();
    }

    /// The watchdog, which lets the application's handlers be polled only while this guard is open.
    pub const fn actor_tracker(&self) -> &ActorTracker {
        &self.actor_tracker
    }

    /// The node's clock.
    pub const fn clock(&self) -> Clock {
        self.clock
    }

    /// The pause for a restore, which is the other reason for a node to run nothing. Every actor that checks the lease
    /// checks this too.
    pub fn restore_pause(&self) -> &RestorePause {
        self.actor_tracker.restore_pause()
    }

    /// Returns whether timers and reminders may run at this time.
    pub fn allows_timers_at(&self, now: MonotonicTime) -> bool {
        self.is_open_at(now) && !self.restore_pause().blocks_timers()
    }

    /// The present time, for [`Self::is_open_at`].
    pub fn now(&self) -> MonotonicTime {
        self.clock.now()
    }

    /// Returns whether the lease is valid at this time.
    #[inline]
    pub fn is_open_at(&self, now: MonotonicTime) -> bool {
        now.as_nanos() < self.lease_end.load(Ordering::SeqCst)
    }

    /// Returns whether the lease is valid now. Call it *after* taking the value that is to leave the node. Then a
    /// process that froze in between finds the guard closed.
    pub fn is_open(&self) -> bool {
        self.is_open_at(self.now())
    }

    /// Returns a time that is not before the present, and at most one tick of the coarse clock ahead. It is much cheaper than
    /// [`Self::now`], and stays the same during that tick.
    #[inline]
    pub(crate) fn horizon(&self) -> MonotonicTime {
        self.clock.upper_bound().map_or_else(|| self.now(), |bound| bound.moment)
    }

    /// Returns whether the lease is valid, and reads the precise clock only if the lease is about to expire. Use it to admit a
    /// message. Before a reply leaves, use [`Self::is_open`].
    #[inline]
    pub(crate) fn admits_messages(&self) -> bool {
        self.is_open_at(self.horizon()) || self.is_open()
    }

    /// Returns whether the coarse clock has not ticked since `horizon` was read, and handlers may run until then.
    #[inline]
    pub(crate) fn is_still_open(&self, horizon: MonotonicTime) -> bool {
        self.horizon() == horizon && self.is_open_at(horizon) && !self.restore_pause().blocks_calls()
    }

    /// Returns whether a deadline has passed, and reads the precise clock only if the deadline is near.
    #[inline]
    pub(crate) fn has_passed(&self, deadline: Instant) -> bool {
        let is_far = self.clock.upper_bound().is_some_and(|bound| bound.instant < deadline);
        !is_far && Instant::now() >= deadline
    }

    /// Records that a session with a reachable node is being replaced. The new session may bring a lease, so calls wait
    /// for it.
    pub(crate) fn handle_session_replaced(&self) {
        self.replaced_at.store(self.now().as_nanos(), Ordering::Relaxed);
    }

    /// Returns the error for a call that arrives while the guard is closed. It is `NoQuorum` if the node is
    /// partitioned, and `NotReady` while a lease may still arrive, as after a start or during an election. In both
    /// cases nothing has changed.
    pub fn rejection(&self) -> CallError {
        if self.is_moving.load(Ordering::SeqCst) {
            return CallError::NotReady;
        }
        let replaced_at = MonotonicTime::from_nanos(self.replaced_at.load(Ordering::Relaxed));
        let since = self.lease_end().max(self.created_at).max(replaced_at);
        if self.clock.now().since(since) > ISOLATED_AFTER { CallError::NoQuorum } else { CallError::NotReady }
    }

    /// Records that a worker on this node is about to reply to a client. The client will rely on the reply, so the node
    /// no longer abandons its cluster for another one. Returns `false` if the node is already leaving, in which case
    /// the reply must not be sent.
    #[must_use = "where the cluster is being dropped nothing is answered"]
    pub fn mark_relied_on(&self) -> bool {
        match self.reliance.load(Ordering::Relaxed) {
            RELIED_ON => true,
            _ => {
                let relied = self.reliance.compare_exchange(
                    NOT_RELIED_ON,
                    RELIED_ON,
                    Ordering::SeqCst,
                    Ordering::SeqCst,
                );
                matches!(relied, Ok(_) | Err(RELIED_ON))
            }
        }
    }

    /// Returns whether a client relies on a reply of this node in its cluster.
    pub fn is_relied_on(&self) -> bool {
        self.reliance.load(Ordering::SeqCst) == RELIED_ON
    }

    /// Starts leaving the cluster, unless a client relies on it. The node sends no replies until [`Self::handle_left`].
    /// `false`: a client relies on the cluster, or the node is already leaving.
    pub fn begin_leaving(&self) -> bool {
        let begun =
            self.reliance.compare_exchange(NOT_RELIED_ON, LEAVING, Ordering::SeqCst, Ordering::SeqCst);
        if begun.is_ok() {
            self.is_moving.store(true, Ordering::SeqCst);
            self.open_until(MonotonicTime::ZERO);
        }
        begun.is_ok()
    }

    /// Starts leaving the cluster even if clients rely on it, as `consistency = "available"` demands. `false`: the node
    /// is already leaving.
    pub fn force_leaving(&self) -> bool {
        let begun = self.reliance.swap(LEAVING, Ordering::SeqCst) != LEAVING;
        if begun {
            self.is_moving.store(true, Ordering::SeqCst);
            self.open_until(MonotonicTime::ZERO);
        }
        begun
    }

    /// Cancels the departure.
    pub fn cancel_leaving(&self) {
        // The exchange fails if the node isn't leaving, and then nothing has to change.
        let _ = self.reliance.compare_exchange(LEAVING, NOT_RELIED_ON, Ordering::SeqCst, Ordering::SeqCst);
    }

    /// Returns whether the node is leaving its cluster.
    pub fn is_leaving(&self) -> bool {
        self.reliance.load(Ordering::SeqCst) == LEAVING
    }

    /// Resets the guard after the node has left its cluster. The node has not replied to any client in its next cluster
    /// yet.
    pub fn handle_left(&self) {
        self.reliance.store(NOT_RELIED_ON, Ordering::SeqCst);
    }

    /// Time since the node lost its lease, or since its start if it never had one. `None` while the lease is valid.
    pub fn closed_for(&self) -> Option<Duration> {
        let now = self.now();
        (!self.is_open_at(now)).then(|| now.since(self.lease_end().max(self.created_at)))
    }

    /// Returns how stale a value may be that a primary on this node read at `read_at`. While the lease is valid, the
    /// value is current. Another primary can have changed it only after the lease expired. Returns `None` if this node
    /// never had a lease in its cluster, or has released it.
    pub fn age_of(&self, read_at: MonotonicTime) -> Option<Duration> {
        let now = self.now();
        let lease_end = self.lease_end();
        if now < lease_end {
            return Some(Duration::ZERO);
        }
        (lease_end > MonotonicTime::ZERO).then(|| now.since(lease_end.min(read_at)))
    }

    /// End of the lease, as published last.
    pub fn lease_end(&self) -> MonotonicTime {
        MonotonicTime::from_nanos(self.lease_end.load(Ordering::SeqCst))
    }
}

#[cfg(test)]
mod tests {
    use tumen_core::ids::{Boot, NodeBoot, NodeName};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_value_is_current_under_the_lease_and_ages_after_it() {
        let clock = Clock::tokio();
        let me = NodeBoot::new(NodeName::new("a").unwrap(), Boot(1));
        let guard = LeaseGuard::closed(clock, ServingLog::new(me, clock));
        let second = Duration::from_secs(1);
        let start = guard.now();
        assert_eq!(guard.age_of(start), None, "somebody else may be primary");
        guard.set_lease_end(start + 2 * second);
        tokio::time::advance(second).await;
        assert_eq!(guard.age_of(start), Some(Duration::ZERO));
        tokio::time::advance(4 * second).await;
        assert_eq!(guard.age_of(guard.now()), Some(3 * second));
        // A process read this under the lease and then froze until now. This node may have changed the value itself
        // since.
        assert_eq!(guard.age_of(start + second), Some(4 * second));
        guard.set_lease_end(MonotonicTime::ZERO);
        assert_eq!(guard.age_of(guard.now()), None);
    }

    #[tokio::test]
    async fn a_node_that_replied_does_not_leave_and_one_that_leaves_does_not_reply() {
        let clock = Clock::tokio();
        let me = NodeBoot::new(NodeName::new("a").unwrap(), Boot(1));
        let guard = LeaseGuard::closed(clock, ServingLog::new(me, clock));
        let later = guard.now() + Duration::from_secs(9);
        guard.set_lease_end(later);
        assert!(guard.is_open() && !guard.is_relied_on());
        assert!(guard.begin_leaving() && !guard.begin_leaving(), "it leaves once");
        assert!(!guard.is_open() && !guard.mark_relied_on() && !guard.is_relied_on());
        assert_eq!(guard.rejection(), CallError::NotReady, "it is soon in another cluster");
        guard.set_lease_end(later);
        assert!(!guard.is_open(), "a late grant of the cluster that is left opens nothing");
        guard.handle_left();
        guard.set_lease_end(later);
        assert!(guard.is_open() && guard.mark_relied_on() && guard.mark_relied_on());
        assert!(guard.is_relied_on() && !guard.begin_leaving() && guard.is_open());
    }
}
