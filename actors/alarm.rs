//! Wakes an actor by sending it a message, either at a given time or when a future that the actor polls is ready to
//! continue.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use ractor::ActorRef;
use tokio::time::{Instant, Sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::cluster::lease_guard::LeaseGuard;
use crate::{maintenance_timer, task};

/// Interval at which an actor with a due timer checks whether its node has a lease again.
pub const LEASE_CHECK_EVERY: Duration = Duration::from_millis(50);

/// The alarm of one actor. At most one of its messages is in the mailbox.
pub struct Alarm {
    sender: Arc<Sender>,
    waker: Waker,
    sleep: Option<Pin<Box<Sleep>>>,
    /// A second sleep, which runs on the [`maintenance_timer`] clock, with its due time on that clock.
    upkeep: Option<(Instant, AbortOnDropHandle<()>)>,
}

struct Sender {
    is_sent: AtomicBool,
    send: Box<dyn Fn() + Send + Sync>,
}

impl Wake for Sender {
    fn wake(self: Arc<Self>) {
        if !self.is_sent.swap(true, Ordering::AcqRel) {
            (self.send)();
        }
    }
}

impl Alarm {
    pub(crate) fn new<M: ractor::Message>(actor: ActorRef<M>, message: fn() -> M) -> Self {
        // If the actor has exited, the message is simply dropped.
        Self::with(move || drop(actor.cast(message())))
    }

    /// Creates an alarm that calls `send` to wake its actor.
    pub(crate) fn with(send: impl Fn() + Send + Sync + 'static) -> Self {
        let send = Box::new(send);
        let sender = Arc::new(Sender { is_sent: AtomicBool::new(false), send });
        Self { waker: Arc::clone(&sender).into(), sender, sleep: None, upkeep: None }
    }

    /// The context for futures that wake the actor.
    pub const fn context(&self) -> Context<'_> {
        Context::from_waker(&self.waker)
    }

    /// Call this when the actor receives the alarm's message. The actor must set the alarm again if it needs another
    /// message.
    pub fn handle_received(&mut self) {
        self.sender.is_sent.swap(false, Ordering::AcqRel);
        self.sleep = None;
        self.upkeep = None;
    }

    /// Sends the message now. It queues behind the messages that are already in the mailbox.
    pub fn wake(&self) {
        self.waker.wake_by_ref();
    }

    /// Sends the message when a timer with this due time may run.
    pub(crate) fn set_for_timer(&mut self, due: Option<Instant>, lease_guard: &LeaseGuard) {
        if lease_guard.restore_pause().holds_work() {
            return self
                .set_for_work(due.map(|due| due.max(Instant::now() + LEASE_CHECK_EVERY)), lease_guard);
        }
        self.set_for_work(due, lease_guard);
    }

    /// Like `set_for_timer`, for work that continues while an operator has paused timers.
    pub fn set_for_work(&mut self, due: Option<Instant>, lease_guard: &LeaseGuard) {
        let Some(due) = due else { return };
        if lease_guard.allows_timers_at(lease_guard.now()) || due > Instant::now() + LEASE_CHECK_EVERY {
            self.set(Some(due));
        } else if lease_guard.is_open() {
            self.set(Some(Instant::now() + LEASE_CHECK_EVERY));
        } else {
            self.set_on_maintenance_timer(LEASE_CHECK_EVERY);
        }
    }

    /// Sends the message after `wait` has passed on the [`maintenance_timer`] clock, or earlier.
    pub fn set_on_maintenance_timer(&mut self, wait: Duration) {
        let at = maintenance_timer::now() + wait;
        if self.upkeep.as_ref().is_some_and(|(planned, _)| *planned <= at) {
            return;
        }
        // This sleep wakes its task before it is due. It runs in a separate task, so that those early wakeups don't
        // send the message.
        let waker = self.waker.clone();
        let waking = task::spawn(async move {
            maintenance_timer::sleep_until(at).await;
            waker.wake();
        });
        self.upkeep = Some((at, AbortOnDropHandle::new(waking)));
    }

    /// Sends the message at this time or earlier.
    pub fn set(&mut self, at: Option<Instant>) {
        let is_earlier = |at: &Instant| self.sleep.as_ref().is_none_or(|sleep| *at < sleep.deadline());
        let Some(at) = at.filter(is_earlier) else { return };
        let mut sleep = Box::pin(tokio::time::sleep_until(at));
        if sleep.as_mut().poll(&mut self.context()).is_ready() {
            self.waker.wake_by_ref();
        }
        self.sleep = Some(sleep);
    }
}

/// Returns whether a timer with this due time may run now. Timers don't run while the node has no lease, during a
/// restore, or while an operator has paused them.
pub(crate) fn is_timer_due(due: Option<Instant>, lease_guard: &LeaseGuard) -> bool {
    due.is_some_and(|due| due <= Instant::now())
        && lease_guard.allows_timers_at(lease_guard.now())
        && !lease_guard.restore_pause().holds_work()
}
