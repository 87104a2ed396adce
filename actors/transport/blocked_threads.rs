//! Keeps the application's runtime serving while one of its threads is blocked.
//!
//! Only one of tokio's sleeping threads waits for sockets and timers. If an event wakes it and its task then blocks, the others
//! sleep on. An empty task from outside wakes one of them, which takes over that wait.

use std::time::Duration;

use tokio::runtime::Handle;

use crate::{maintenance_timer, task};

/// The control threads wake at this interval anyway, so an idle node has no further wake-up.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// Code that has blocked once often does so again. So this many checks follow at a shorter interval.
const ALERT_CHECKS: u32 = 400;
const ALERT_EVERY: Duration = Duration::from_millis(25);

/// Runs for ever, on a thread outside the `application`'s runtime.
pub(super) async fn watch(application: Handle) {
    let metrics = application.metrics();
    let mut counts = vec![0; metrics.num_workers()];
    let mut alert_checks: u32 = 0;

    loop {
        maintenance_timer::pause(if alert_checks > 0 { ALERT_EVERY } else { CHECK_EVERY }).await;
        alert_checks = alert_checks.saturating_sub(1);

        let mut is_any_asleep = false;
        let mut is_any_held = false;
        for (thread, before) in counts.iter_mut().enumerate() {
            // tokio counts each start and each end of a sleep.
            let count = metrics.worker_park_unpark_count(thread);
            let is_awake = count.is_multiple_of(2);
            is_any_asleep |= !is_awake;
            is_any_held |= is_awake && count == *before;
            *before = count;
        }

        if is_any_held && is_any_asleep {
            task::spawn_on(&application, async {});
            alert_checks = ALERT_CHECKS;
        }
    }
}
