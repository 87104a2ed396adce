//! Virtual time: its start, wall clocks, and long waits without heartbeats.
//!
//! ```text
//!  tokio's clock, wall clocks   ──────────────────────────────────────────────▶
//!  upkeep, leases               ── until at rest ──┤  standstill  ├── 1.5 s ──▶
//! ```

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tumen_actors::maintenance_timer::Standstills;
use tumen_core::UnixMillis;

use super::{CHECK_EVERY, Member, Stability, TestCluster};

/// Time at the end of an advance in which the upkeep runs, so that replicas are up to date and idempotency keys expire.
const MAINTENANCE_AT_END: Duration = Duration::from_millis(1500);
/// Time that the nodes get to react to a fault that lasts.
const REACT_WITHIN: Duration = Duration::from_secs(10);
/// The same, if the cluster doesn't settle: it may lack a majority or a replica for as long as the fault lasts.
const UNSETTLED_FOR: Duration = Duration::from_secs(30);
/// Resolution of tokio's timers.
const TICK: Duration = Duration::from_millis(1);

/// Lets the upkeep continue when it is dropped, also if the test cancels an advance.
struct Standstill<'a>(&'a TestCluster);

impl TestCluster {
    /// Waits as `tokio::time::sleep` does, but skips the heartbeats of an idle cluster, so that a day passes quickly.
    ///
    /// Reminders, timers, delayed messages, deactivations and the application's own sleeps all fire at their due times,
    /// and periodic ones fire once for each period. Calls work in the meantime. No time passes for leases, elections
    /// and failure detection, so nothing fails over.
    ///
    /// Heartbeats continue until the cluster has [settled](Self::settle), or for 10 to 30 s after a lasting fault.
    /// While heartbeats are skipped, a drain or a change of settings makes no progress, and the timeout for removing a
    /// lost node doesn't advance.
    ///
    /// Every firing costs real time, so a simulated day takes minutes if a timer fires every second. Replicas catch up and
    /// idempotency keys expire only in the last 1.5 s, when heartbeats resume.
    ///
    /// ```no_run
    /// # use {std::time::Duration, tumen::prelude::*, tumen::testing::TestCluster};
    /// # async fn f(cluster: TestCluster) -> Result<()> {
    /// cluster.advance(Duration::from_secs(86_400)).await; // the nightly job runs meanwhile
    /// # Ok(()) }
    /// ```
    pub async fn advance(&self, duration: Duration) {
        self.record(format_args!("advance by {duration:?}"));
        self.skip(duration).await;
    }

    pub(super) async fn skip(&self, duration: Duration) {
        let end = Instant::now() + duration;
        let mut stability = Stability::new();
        while Instant::now() + MAINTENANCE_AT_END < end {
            if self.is_at_rest(stability.check(self).is_ok()) {
                let _standstill = Standstill::begin(self);
                drop(timeout_at(end - MAINTENANCE_AT_END, self.standstill_ended.notified()).await);
                stability = Stability::new();
            } else {
                sleep(CHECK_EVERY).await;
            }
        }
        sleep_until(end).await;
        // Handlers that are due at the last instant begin before the test continues.
        tokio::task::yield_now().await;
    }

    /// Sets the wall clock of one node. This affects [`Node::now`](crate::Node::now), reminders and cron
    /// expressions, but not timers or leases. After a restart, the node uses the cluster's time again.
    pub fn set_clock(&self, number: usize, time: SystemTime) {
        let millis = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        self.note(format_args!("set the clock of {number} to {millis} ms"));
        let clock = self.node(number).runtime().lease_guard().clock();
        clock.set_unix(UnixMillis(u64::try_from(millis).unwrap_or(u64::MAX)));
    }

    pub(super) fn end_standstill(&self) {
        Standstills::of_thread().end();
        self.network.end_standstill();
        self.standstill_ended.notify_waiters();
    }

    /// A cluster looks settled until it has noticed a broken link or a stalled disk.
    fn is_at_rest(&self, is_settled: bool) -> bool {
        // The window has to pass.
        let has_outage = self.arbiter.as_ref().is_some_and(|arbiter| arbiter.has_outage());
        if is_settled && has_outage {
            return false;
        }

        let state = self.state.lock();
        let is_faulty =
            |member: &Member| !member.is_running || member.is_isolated || member.disk.is_stalled();
        let has_fault = state.has_broken_links || has_outage || state.members.iter().any(is_faulty);
        let wait = if is_settled { REACT_WITHIN } else { UNSETTLED_FOR };
        if has_fault { state.last_fault_at.elapsed() >= wait } else { is_settled }
    }
}

impl<'a> Standstill<'a> {
    fn begin(cluster: &'a TestCluster) -> Self {
        Standstills::of_thread().begin();
        cluster.network.begin_standstill();
        Self(cluster)
    }
}

impl Drop for Standstill<'_> {
    fn drop(&mut self) {
        self.0.end_standstill();
    }
}

/// Pauses tokio's clock, unless the test has done so.
pub(super) async fn pause_clock() {
    let has_one_thread = Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread;
    assert!(
        has_one_thread,
        "a TestCluster needs a runtime with one thread: use #[tokio::test] without a flavor"
    );
    let before = Instant::now();
    std::thread::sleep(Duration::from_micros(1));
    if Instant::now() > before {
        tokio::time::pause();
    }

    // Timers round up to the runtime's ticks, so a run depends on the point between two ticks at which the clock stopped.
    // With `start_paused` that is always a tick itself. Since tokio 1.55 each sleep ends on one, which must not happen
    // for the first time during the search.
    sleep(TICK).await;
    let to_tick = time_to_next_tick().await;
    if to_tick != TICK && to_tick != TICK / 2 {
        tokio::time::advance(to_tick + TICK / 2).await;
    }
}

/// Searches for the longest sleep that ends with the next tick. The clock must move by whole ticks.
async fn time_to_next_tick() -> Duration {
    let mut reaches = Duration::ZERO;
    let mut exceeds = TICK + Duration::from_nanos(1);
    while (exceeds - reaches).as_nanos() > 1 {
        let tried = (reaches + exceeds) / 2;
        let begun = Instant::now();
        sleep(tried).await;
        *(if begun.elapsed() <= TICK { &mut reaches } else { &mut exceeds }) = tried;
    }
    reaches
}
