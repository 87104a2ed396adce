//! Gathers the messages for one actor in batches. A message in ractor's mailbox costs more than a short handler, so that
//! mailbox holds only one [`Ticket`] for each batch.
//!
//! ```text
//!  put ─┬─ the last batch has room ─▶ joins it
//!       └─ otherwise ─▶ a new batch, and a ticket to the actor ─┬─ take ────▶ the oldest batch
//!                                                               └─ dropped ─▶ so is that batch
//! ```

use std::cell::Cell;
use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use ractor::{ActorRef, MessagingErr};
use tokio::runtime::Handle;
use tokio::time::Instant;
use tumen_core::Moment;

use crate::task;

/// Maximum number of messages in a batch. The actor's timers and commands run between batches.
const BATCH_LEN_MAX: usize = 64;

/// Once this many casts are waiting, the sender starts timing its burst. It reads the clock again each time the number
/// doubles.
const BURST_FROM: u64 = 16;
/// A shorter burst is handled afterwards on the sender's thread, which is faster than passing each cast to another
/// core.
const RELEASE_AFTER: Duration = Duration::from_micros(200);

thread_local! {
    static BURST_SINCE: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Limits for one *step*: a group of casts that uses one unit of tokio's cooperative budget.
const STEP_LEN_MAX: u32 = 8;
const STEP_WITHIN: Duration = Duration::from_micros(5);

type Batches<T> = Mutex<VecDeque<Vec<T>>>;

/// Sends items `T` to an actor with messages `M`. Clones share the batches.
pub(crate) struct Inbox<T, M> {
    batches: Arc<Batches<T>>,
    actor: ActorRef<M>,
    wrap: fn(Ticket<T>) -> M,
}

/// The right to take one batch.
pub struct Ticket<T>(Option<Arc<Batches<T>>>);

/// A view of the batches that still wait.
pub(crate) struct Waiting<T>(Arc<Batches<T>>);

/// A ticket that could not be sent because the actor has exited. Dropping it drops a batch, whose messages then respond
/// to their senders, so don't drop it while holding a lock.
#[must_use = "drop it where no lock is held"]
pub(crate) struct Refused<M> {
    _error: Option<MessagingErr<M>>,
}

/// Groups fast casts into steps, each of which uses one unit of the task's cooperative budget. Exhausting that budget
/// costs system calls.
#[derive(Default)]
pub(crate) struct CastSteps {
    len: u32,
    ends_at: Moment,
}

impl CastSteps {
    /// Counts a cast that has just finished. Returns whether it completes a step.
    #[inline]
    pub(crate) fn count(&mut self, now: Moment) -> bool {
        self.len += 1;
        if self.len < STEP_LEN_MAX && now < self.ends_at {
            return false;
        }
        *self = Self { len: 0, ends_at: now + STEP_WITHIN };
        true
    }
}

/// [Releases](release_receiver) the actor to another thread if the sender has occupied this thread for a long time.
/// `waiting` is the number of casts that wait for the actor.
#[inline]
pub(crate) fn release_in_long_burst(runtime: &Handle, waiting: u64) {
    if waiting < BURST_FROM || !waiting.is_power_of_two() {
        return;
    }
    if waiting == BURST_FROM {
        BURST_SINCE.set(Some(Instant::now()));
    } else if BURST_SINCE.get().is_none_or(|since| since.elapsed() >= RELEASE_AFTER) {
        release_receiver(runtime);
    }
}

/// Lets another thread run the actor that this task has just woken. tokio keeps the most recently woken task in the
/// current thread's LIFO slot, where it would wait until the sender's loop finishes. Spawning a new task pushes the
/// actor out of that slot.
pub(crate) fn release_receiver(runtime: &Handle) {
    task::spawn_on(runtime, async {});
}

impl<T, M: ractor::Message> Inbox<T, M> {
    pub(crate) fn new(actor: ActorRef<M>, wrap: fn(Ticket<T>) -> M) -> Self {
        Self { batches: Arc::default(), actor, wrap }
    }

    /// Adds items behind all earlier ones.
    pub(crate) fn put(&self, mut items: Vec<T>) -> Refused<M> {
        let mut batches = self.batches.lock();
        match batches.back_mut() {
            Some(last) if last.len() + items.len() <= BATCH_LEN_MAX => {
                last.append(&mut items);
                Refused { _error: None }
            }
            _ => self.begin_batch(&mut batches, items),
        }
    }

    /// Adds one item behind all earlier ones.
    #[inline(always)]
    pub(crate) fn put_one(&self, item: T) -> Refused<M> {
        self.push(&mut self.batches.lock(), item)
    }

    /// Adds the item that `make` returns. `make` receives the last waiting item, and may extend that item instead.
    #[inline]
    pub(crate) fn put_with(&self, make: impl FnOnce(Option<&mut T>) -> Option<T>) -> Refused<M> {
        let mut batches = self.batches.lock();
        match make(batches.back_mut().and_then(|last| last.last_mut())) {
            Some(item) => self.push(&mut batches, item),
            None => Refused { _error: None },
        }
    }

    /// Items are large, so this reserves capacity first and then copies the item only once.
    #[inline(always)]
    fn push(&self, batches: &mut VecDeque<Vec<T>>, item: T) -> Refused<M> {
        let refused = self.make_room(batches);
        batches.back_mut().expect("the last batch has room").push(item);
        refused
    }

    fn make_room(&self, batches: &mut VecDeque<Vec<T>>) -> Refused<M> {
        match batches.back_mut() {
            Some(last) if last.len() < BATCH_LEN_MAX => {
                if last.len() == last.capacity() {
                    // Grow in one step, so that the batch isn't copied at each doubling.
                    last.reserve(BATCH_LEN_MAX / 4);
                }
                Refused { _error: None }
            }
            _ => self.begin_batch(batches, Vec::with_capacity(1)),
        }
    }

    fn begin_batch(&self, batches: &mut VecDeque<Vec<T>>, items: Vec<T>) -> Refused<M> {
        batches.push_back(items);
        // Send the ticket under the lock. A sender that joins this batch and then stops the actor relies on the ticket
        // being in the mailbox already.
        let ticket = Ticket(Some(Arc::clone(&self.batches)));
        Refused { _error: self.actor.cast((self.wrap)(ticket)).err() }
    }
}

impl<T> Ticket<T> {
    /// Returns the oldest batch.
    pub(crate) fn take(mut self) -> Vec<T> {
        self.take_once()
    }

    /// Returns the oldest batch, and a view of the later ones.
    pub(crate) fn take_with_later(mut self) -> (Vec<T>, Waiting<T>) {
        let batches = self.0.take().unwrap_or_default();
        let oldest = batches.lock().pop_front().unwrap_or_default();
        (oldest, Waiting(batches))
    }

    fn take_once(&mut self) -> Vec<T> {
        self.0.take().and_then(|batches| batches.lock().pop_front()).unwrap_or_default()
    }
}

impl<T> Waiting<T> {
    /// Adds up the time that the items need.
    pub(crate) fn sum(&self, cost: impl Fn(&T) -> Duration) -> Duration {
        self.0.lock().iter().flatten().map(cost).sum()
    }
}

impl<T> Drop for Ticket<T> {
    fn drop(&mut self) {
        self.take_once();
    }
}

impl<T, M> Clone for Inbox<T, M> {
    fn clone(&self) -> Self {
        Self { batches: Arc::clone(&self.batches), actor: self.actor.clone(), wrap: self.wrap }
    }
}

impl<T, M> fmt::Debug for Inbox<T, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Inbox")
    }
}

impl<T> fmt::Debug for Ticket<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ticket")
    }
}
