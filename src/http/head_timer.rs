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
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::server::Limits;

/// The timer of one connection.
#[derive(Debug)]
pub(super) struct HeadTimer(Arc<Connection>);

#[derive(Debug)]
struct Connection {
    limits: Limits,
    /// Number of bytes received on the connection.
    received: Arc<AtomicU64>,
    /// Permits for further connections.
    slots: Arc<Semaphore>,
    /// The requests take turns with it. Moving a deadline back is cheap, whereas each new timer locks those of all threads.
    sleep: Mutex<Pin<Box<tokio::time::Sleep>>>,
}

impl HeadTimer {
    pub(super) fn new(limits: Limits, received: Arc<AtomicU64>, slots: Arc<Semaphore>) -> Self {
        let sleep = Mutex::new(Box::pin(tokio::time::sleep(limits.head_within)));
        Self(Arc::new(Connection { limits, received, slots, sleep }))
    }
}

impl Connection {
    fn set_deadline(&self, at: Instant) {
        self.sleep.lock().as_mut().reset(at);
    }

    fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    fn is_crowded(&self) -> bool {
        self.limits.connections_max - self.slots.available_permits() > self.limits.connections_allowed() / 2
    }
}

impl Timer for HeadTimer {
    fn sleep(&self, _: Duration) -> Pin<Box<dyn Sleep>> {
        let received = self.0.received();
        let begun = Instant::now();
        let Limits { head_within, idle_within, .. } = self.0.limits;
        let first = if received == 0 { head_within } else { head_within.min(idle_within) };
        self.0.set_deadline(begun + first);
        Box::pin(HeadWait { connection: Arc::clone(&self.0), received, begun, has_begun: false })
    }

    fn sleep_until(&self, _: std::time::Instant) -> Pin<Box<dyn Sleep>> {
        self.sleep(Duration::ZERO)
    }
}

/// The wait for the head of one request. It ends when the connection must be closed.
struct HeadWait {
    connection: Arc<Connection>,
    /// Number of bytes received when the wait began. 0 if the connection has had no request yet.
    received: u64,
    begun: Instant,
    /// `true` once the first bytes of the request have arrived.
    has_begun: bool,
}

impl Sleep for HeadWait {}

impl Future for HeadWait {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Limits { head_within, idle_within, .. } = self.connection.limits;
        if !self.has_begun && self.connection.received() > self.received {
            self.has_begun = true;
            self.connection.set_deadline(Instant::now() + head_within);
        }
        loop {
            ready!(self.connection.sleep.lock().as_mut().poll(cx));
            let idle_until = self.begun + idle_within;
            let is_idle = !self.has_begun && self.received > 0;
            if !is_idle || self.connection.is_crowded() || Instant::now() >= idle_until {
                return Poll::Ready(());
            }
            // The next check finds out whether other clients need the connection's slot.
            self.connection.set_deadline(idle_until.min(Instant::now() + head_within));
        }
    }
}
