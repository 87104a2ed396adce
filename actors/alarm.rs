//! Sends an actor a message at a given time, or when a future of its own can continue.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use ractor::ActorRef;
use tokio::time::{Instant, Sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::cluster::lease_guard::LeaseGuard;
use crate::{task, upkeep};

/// Interval at which an actor with a due timer checks whether its node has a lease again.
pub(crate) const LEASE_CHECK_EVERY: Duration = Duration::from_millis(50);

/// The alarm of one actor. At most one of its messages is in the mailbox.
pub(crate) struct Alarm {
    sender: Arc<Sender>,
    waker: Waker,
    sleep: Option<Pin<Box<Sleep>>>,
    /// A second wait, and its end in the time of the [`upkeep`].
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
        // An actor that has ended needs no message.
        Self::with(move || drop(actor.cast(message())))
    }

    /// Creates an alarm that calls `send` to wake its actor.
    pub(crate) fn with(send: impl Fn() + Send + Sync + 'static) -> Self {
        let send = Box::new(send);
        let sender = Arc::new(Sender { is_sent: AtomicBool::new(false), send });
        Self { waker: Arc::clone(&sender).into(), sender, sleep: None, upkeep: None }
    }

    /// The context for futures that wake the actor.
    pub(crate) const fn context(&self) -> Context<'_> {
        Context::from_waker(&self.waker)
    }

    /// The actor has received the message. It must set the alarm again if it needs another one.
    pub(crate) fn handle_received(&mut self) {
        self.sender.is_sent.swap(false, Ordering::AcqRel);
        self.sleep = None;
        self.upkeep = None;
    }

    /// Sends the message now, behind those that are in the mailbox.
    pub(crate) fn wake(&self) {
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

    /// The same for work that an operator's hold doesn't concern.
    pub(crate) fn set_for_work(&mut self, due: Option<Instant>, lease_guard: &LeaseGuard) {
        let Some(due) = due else { return };
        if lease_guard.allows_timers_at(lease_guard.now()) || due > Instant::now() + LEASE_CHECK_EVERY {
            self.set(Some(due));
        } else if lease_guard.is_open() {
            self.set(Some(Instant::now() + LEASE_CHECK_EVERY));
        } else {
            self.set_for_upkeep(LEASE_CHECK_EVERY);
        }
    }

    /// Sends the message after this time of the [`upkeep`], or earlier.
    pub(crate) fn set_for_upkeep(&mut self, wait: Duration) {
        let at = upkeep::now() + wait;
        if self.upkeep.as_ref().is_some_and(|(planned, _)| *planned <= at) {
            return;
        }
        // This sleep wakes its task before it has ended, which must not send the message.
        let waker = self.waker.clone();
        let waking = task::spawn(async move {
            upkeep::sleep_until(at).await;
            waker.wake();
        });
        self.upkeep = Some((at, AbortOnDropHandle::new(waking)));
    }

    /// Sends the message at this time or earlier.
    pub(crate) fn set(&mut self, at: Option<Instant>) {
        let is_earlier = |at: &Instant| self.sleep.as_ref().is_none_or(|sleep| *at < sleep.deadline());
        let Some(at) = at.filter(is_earlier) else { return };
        let mut sleep = Box::pin(tokio::time::sleep_until(at));
        if sleep.as_mut().poll(&mut self.context()).is_ready() {
            self.waker.wake_by_ref();
        }
        self.sleep = Some(sleep);
    }
}

/// Returns whether a timer with this due time runs now. Timers pause while their node has no lease, during
/// a restore, and while an operator holds them.
pub(crate) fn is_timer_due(due: Option<Instant>, lease_guard: &LeaseGuard) -> bool {
    due.is_some_and(|due| due <= Instant::now())
        && lease_guard.allows_timers_at(lease_guard.now())
        && !lease_guard.restore_pause().holds_work()
}
