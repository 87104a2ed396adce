//! Keeps a job from running alongside its successor on another node. An instance is *exposed* while another node may be starting
//! that successor.
//!
//! ```text
//!  exposed ─ 1.5 s ─▶ its idle code is dropped ─ 0.6 s ─▶ the process exits if code is still executing ─ 0.4 s ─▶ successor
//! ```
//!
//! The guard must be driven by a thread that the application can't block. It logs nothing, because a log's reader may have stalled.

use std::time::Duration;

use tumen_core::names::Name;

use super::{DROP_AFTER, Instance};
use crate::supervision::actor_tracker::ActorTracker;
use crate::supervision::pause_watch;
use crate::supervision::watchdog::Watchdog;

/// Interval of the checks while an instance is exposed.
const CHECK_EVERY: Duration = Duration::from_millis(50);
/// The most time that one check counts. A process that was frozen may have its lease back in a moment.
const COUNTED_MAX: Duration = Duration::from_millis(250);

/// The times of exposure after which the guard acts.
struct Limits {
    revoke_after: Duration,
    exit_after: Duration,
}

/// A runtime that isn't busy has dropped the futures before the guard does.
const WHILE_RUNNING: Limits = Limits {
    revoke_after: DROP_AFTER.saturating_add(Watchdog::CHECK_EVERY),
    exit_after: Duration::from_millis(2100),
};
/// No election can excuse the missing lease of a node that has stopped.
const AFTER_STOP: Limits = Limits { revoke_after: Duration::ZERO, exit_after: Duration::from_secs(1) };

/// Drops the jobs of an exposed node, and decides when a job has to exit its process.
#[derive(Debug)]
pub struct OverlapGuard {
    actor_tracker: ActorTracker,
    /// True with `consistency = "available"`, where each side of a network partition runs the job.
    allows_overlap: bool,
}

/// The result of a check.
#[derive(Debug, PartialEq, Eq)]
pub enum Overlap {
    /// Check again after this time.
    NotYet(Duration),
    /// The node has stopped, and no job can overlap any more.
    Never,
    /// Code of this job is executing, and a successor is about to start.
    Imminent(Name),
}

impl OverlapGuard {
    /// Creates the guard of a node.
    pub const fn new(actor_tracker: ActorTracker, allows_overlap: bool) -> Self {
        Self { actor_tracker, allows_overlap }
    }

    /// Drops the idle code that is due, `elapsed` after the previous check.
    pub fn check(&self, elapsed: Duration, has_node_stopped: bool) -> Overlap {
        let running = self.actor_tracker.jobs().running();
        if has_node_stopped && (running.is_empty() || self.actor_tracker.is_alone()) {
            return Overlap::Never;
        }

        let limits = if has_node_stopped { AFTER_STOP } else { WHILE_RUNNING };
        let mut delay = COUNTED_MAX;
        let mut due = Vec::new();
        for instance in running {
            let exposed_for = self.count_exposure(&instance, elapsed, has_node_stopped);
            if exposed_for.is_zero() {
                continue;
            }
            if exposed_for >= limits.exit_after && instance.code.is_executing() {
                return Overlap::Imminent(instance.name.clone());
            }

            delay = CHECK_EVERY;
            if exposed_for >= limits.revoke_after {
                due.push(instance);
            }
        }

        // A revoked call never returns, so its instance has to exit even if the lease comes back now.
        if due.iter().any(|instance| !instance.is_replaced()) {
            pause_watch::abort_paused_jobs(&self.actor_tracker);
        }
        due.iter().for_each(Instance::revoke);
        Overlap::NotYet(delay)
    }

    /// Updates the time for which an instance has been exposed, and returns it.
    fn count_exposure(&self, instance: &Instance, elapsed: Duration, has_node_stopped: bool) -> Duration {
        let before = *instance.exposed_for.lock();
        let counted = before + elapsed.min(COUNTED_MAX);

        let exposed_for = if has_node_stopped {
            counted
        } else if self.allows_overlap || self.actor_tracker.is_alone() {
            Duration::ZERO
        } else if instance.is_replaced() {
            counted
        } else {
            counted.min(self.actor_tracker.time_without_lease())
        };
        *instance.exposed_for.lock() = exposed_for;
        exposed_for
    }
}
