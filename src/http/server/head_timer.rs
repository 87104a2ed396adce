//! Timeout for the next request on a connection: long while the connection is idle, and short once the request has begun.
//!
//! ```text
//!  opened ─ no bytes ─ head_within ─▶ closed
//!  answered ─ idle ─ idle_within ─▶ closed       head_within, if more than half of all connections are in use
//!     └─ first bytes of a request ─ head_within ─▶ closed
//! ```
//!
//! The HTTP library has a single limit for all of these. It requests a wait from its timer when it begins to read a request.
//! This timer decides how long the wait is.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::rt::{Sleep, Timer};
use tokio::time::Instant;

use super::connection_slots::Slots;
use super::listener::Limits;

/// The timer of one connection.
#[derive(Clone, Debug)]
pub(crate) struct HeadTimer {
    pub(crate) limits: Limits,
    /// Number of bytes received on the connection.
    pub(crate) received: Arc<AtomicU64>,
    pub(crate) slots: Arc<Slots>,
}

impl HeadTimer {
    fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }
}

impl Timer for HeadTimer {
    fn sleep(&self, _: Duration) -> Pin<Box<dyn Sleep>> {
        let received = self.received();
        let begun = Instant::now();
        let Limits { head_within, idle_within, .. } = self.limits;
        let first = if received == 0 { head_within } else { head_within.min(idle_within) };
        let sleep = Box::pin(tokio::time::sleep_until(begun + first));
        Box::pin(HeadWait { timer: self.clone(), received, begun, has_begun: false, sleep })
    }

    fn sleep_until(&self, _: std::time::Instant) -> Pin<Box<dyn Sleep>> {
        self.sleep(Duration::ZERO)
    }
}

/// The wait for the head of one request. It completes when the connection must be closed.
struct HeadWait {
    timer: HeadTimer,
    /// Number of bytes received when the wait began. 0 if the connection has had no request yet.
    received: u64,
    begun: Instant,
    /// `true` once the first bytes of the request have arrived.
    has_begun: bool,
    sleep: Pin<Box<tokio::time::Sleep>>,
}

impl Sleep for HeadWait {}

impl Future for HeadWait {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Limits { head_within, idle_within, .. } = self.timer.limits;
        if !self.has_begun && self.timer.received() > self.received {
            self.has_begun = true;
            self.sleep.as_mut().reset(Instant::now() + head_within);
        }
        loop {
            ready!(self.sleep.as_mut().poll(cx));
            let idle_until = self.begun + idle_within;
            let is_idle = !self.has_begun && self.received > 0;
            if !is_idle || self.timer.slots.is_crowded() || Instant::now() >= idle_until {
                return Poll::Ready(());
            }
            // The next check finds out whether other clients need the connection's slot.
            self.sleep.as_mut().reset(idle_until.min(Instant::now() + head_within));
        }
    }
}
