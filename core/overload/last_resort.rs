//! Limits the concurrency of a method whose handlers keep finishing long after their deadlines, while none finishes in
//! time. They probably wait for a pool that the application has not declared, and that pool would never catch up
//! without help.
//!
//! The limit begins small. Like TCP's window it then grows with each success, and shrinks with each timeout:
//!
//! ```text
//!  a handler ends far too late ─▶ watched ─ for 10 s none ends in time ─▶ limited ─ a minute without an overload ─▶ over
//!                                    └─ one ends in time ─▶ over
//! ```

use std::time::Duration;

use super::{Size, spare};
use crate::time::MonotonicTime;

/// Time without a success after which the limit begins.
const FAILING_FOR: Duration = Duration::from_secs(10);
/// Time for which the limit outlasts the last sign of an overload.
const LIMITED_FOR: Duration = Duration::from_secs(60);
/// The size with which the limit begins. At least as many calls must have timed out.
const FIRST_SIZE: f64 = 16.0;

/// The recent timeouts of one method on one node.
#[derive(Debug, Default)]
pub struct LastResort {
    /// The end of the first handler that was far too late since the last success, and the number of such handlers.
    failing: Option<(MonotonicTime, u32)>,
    size: Option<f64>,
    until: MonotonicTime,
}

impl LastResort {
    /// Returns whether a handler was far too late. One that gives up at its deadline, as a long poll does, was not.
    pub fn is_far_too_late(took: Duration, late_by: Duration) -> bool {
        late_by > spare(took)
    }

    /// A handler has finished after `took`, and `late_by` after its deadline.
    pub fn handle_ended(&mut self, now: MonotonicTime, took: Duration, late_by: Duration, had_permit: bool) {
        // Handlers that began before the limit prove nothing about its size.
        if had_permit && let Some(size) = &mut self.size {
            // If even a small limit has timeouts, it doesn't help and must be lifted.
            if !late_by.is_zero() && *size > FIRST_SIZE {
                self.until = now + LIMITED_FOR;
            }
            *size = if late_by.is_zero() { *size + 0.125 } else { (*size - 0.5).max(2.0) };
        }

        if late_by.is_zero() {
            self.failing = None;
        } else if Self::is_far_too_late(took, late_by) {
            self.handle_failure(now);
        }
    }

    /// The size of the limit, once it has begun. A tenant gets half, so the tenant that has filled a pool leaves
    /// capacity for others.
    pub fn size(&self) -> Option<Size> {
        self.size.map(|size| Size { concurrent: size as u32, per_tenant: Some(size as u32 / 2) })
    }

    /// Returns whether the method needs neither a limit nor a watch any more.
    pub fn is_over(&self, now: MonotonicTime) -> bool {
        now >= self.until || (self.failing.is_none() && self.size.is_none())
    }

    fn handle_failure(&mut self, now: MonotonicTime) {
        let (since, count) = self.failing.get_or_insert((now, 0));
        *count = count.saturating_add(1);
        if self.size.is_none() {
            self.until = now + FAILING_FOR;
        }

        if now.since(*since) >= FAILING_FOR && f64::from(*count) >= FIRST_SIZE {
            self.size = Some(self.size.map_or(FIRST_SIZE, |size| size.min(FIRST_SIZE)));
            self.until = now + LIMITED_FOR;
        }
    }
}
