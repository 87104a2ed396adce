//! The inbox of a child or a worker. One lock guards its queue and the replies to callers on this node, so a local call
//! needs no channel of its own.
//!
//! ```text
//!  put ─┬─ the last entry is a batch with free capacity ─▶ joins that batch ─┐
//!       └─ otherwise ─▶ a new batch ─────────────────────────────────────────┼─▶ Receiver::next ─▶ the actor
//!  send ─▶ a command, such as an alarm or a stop ────────────────────────────┘
//! ```
//!
//! The inbox has no limit of its own. Each sender reserves capacity before it puts a message here.

mod replies;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::task::coop;

use self::replies::ReplySlots;
pub(crate) use self::replies::{Replies, ReplyReceiver, ReplySender};

/// No message joins a batch of this length. The actor's timers and commands run between batches.
const BATCH_LEN_MAX: usize = 64;
/// Number of entries for which an idle actor keeps memory.
const IDLE_CAPACITY: usize = 4;

/// An entry of an inbox: a batch of messages, or a command for the actor.
pub trait InboxEntry: Send + 'static {
    /// The type of the messages in a batch.
    type Message;

    /// Creates the entry for a batch.
    fn from_batch(batch: Vec<Self::Message>) -> Self;

    /// Returns the messages, or `None` for a command.
    fn as_batch(&mut self) -> Option<&mut Vec<Self::Message>>;
}

/// Sends entries to one actor. All clones share the queue.
pub(crate) struct Inbox<E>(Arc<Mutex<InboxState<VecDeque<E>>>>);

/// The actor's side of an inbox. Dropping it closes the inbox, and drops all queued entries in their order.
pub struct Receiver<E: InboxEntry>(Inbox<E>);

/// The data under the lock. The queue comes last, so that [`Replies`] can erase its type.
struct InboxState<Q: ?Sized> {
    replies: ReplySlots,
    /// Set while the actor waits for an entry.
    receiver: Option<Waker>,
    is_stop_requested: bool,
    is_closed: bool,
    queue: Q,
}

/// An entry that arrived after its actor had exited.
///
/// Dropping a message responds to its sender, which may take other locks. So the caller chooses where it is dropped.
#[must_use = "drop it where no lock is held"]
pub(crate) struct Undelivered<E> {
    entry: Option<Box<E>>,
}

type Locked<'a, E> = MutexGuard<'a, InboxState<VecDeque<E>>>;

/// Creates an empty inbox.
pub(crate) fn channel<E: InboxEntry>() -> (Inbox<E>, Receiver<E>) {
    let state = InboxState {
        replies: ReplySlots::default(),
        receiver: None,
        is_stop_requested: false,
        is_closed: false,
        queue: VecDeque::new(),
    };
    let inbox = Inbox(Arc::new(Mutex::new(state)));
    (inbox.clone(), Receiver(inbox))
}

impl<E: InboxEntry> Inbox<E> {
    /// Adds a command behind all earlier entries. Returns false, and drops the command, if the actor has exited.
    pub(crate) fn send(&self, command: E) -> bool {
        push_entry(self.0.lock(), command).entry.is_none()
    }

    /// Adds messages behind all earlier ones.
    pub(crate) fn put(&self, mut messages: Vec<E::Message>) -> Undelivered<E> {
        let mut state = self.0.lock();
        if let Some(last) = last_batch(&mut state)
            && last.len() + messages.len() <= BATCH_LEN_MAX
        {
            last.append(&mut messages);
            return Undelivered { entry: None };
        }
        push_entry(state, E::from_batch(messages))
    }

    /// Adds one message behind all earlier ones.
    #[inline(always)]
    pub(crate) fn put_one(&self, message: E::Message) -> Undelivered<E> {
        push_message(self.0.lock(), || message)
    }

    /// Adds the message that `create` returns. `create` receives the last queued message, and may extend that one instead.
    #[inline(always)]
    pub(crate) fn put_with(
        &self,
        create: impl FnOnce(Option<&mut E::Message>) -> Option<E::Message>,
    ) -> Undelivered<E> {
        let mut state = self.0.lock();
        match create(last_batch(&mut state).and_then(|last| last.last_mut())) {
            Some(message) => push_message(state, || message),
            None => Undelivered { entry: None },
        }
    }

    /// Adds a call from this node. `create` puts the sender of the reply into the message.
    #[inline(always)]
    pub(crate) fn call(&self, create: impl FnOnce(ReplySender) -> E::Message) -> ReplyReceiver {
        let mut state = self.0.lock();
        let slot = state.replies.open();
        drop(push_message(state, || create(ReplySender::new(self.replies(), slot))));
        ReplyReceiver::new(self.replies(), slot)
    }

    /// Makes [`Receiver::next`] return `None`, even if entries are still queued.
    pub(crate) fn request_stop(&self) {
        let mut state = self.0.lock();
        state.is_stop_requested = true;
        wake_receiver(state);
    }

    /// Adds up the time that the queued messages need.
    pub(crate) fn sum(&self, cost: impl Fn(&E::Message) -> Duration) -> Duration {
        let mut state = self.0.lock();
        state.queue.iter_mut().filter_map(E::as_batch).flat_map(|batch| batch.iter()).map(cost).sum()
    }

    #[inline]
    fn replies(&self) -> Replies {
        Replies::new(Arc::clone(&self.0))
    }
}

impl<E: InboxEntry> Receiver<E> {
    /// Waits for the oldest entry. Returns `None` once a stop has been [requested](Inbox::request_stop).
    #[inline]
    pub fn next(&self) -> impl Future<Output = Option<E>> {
        poll_fn(|cx| self.poll_next(cx))
    }

    /// Returns the sending side.
    #[inline]
    pub(crate) const fn inbox(&self) -> &Inbox<E> {
        &self.0
    }

    #[inline]
    fn poll_next(&self, cx: &mut Context<'_>) -> Poll<Option<E>> {
        // Each entry uses a unit of the task's budget, as a message of a tokio channel does. Otherwise an actor whose
        // inbox is never empty would keep its thread forever.
        let budget = ready!(coop::poll_proceed(cx));

        let mut state = self.0.0.lock();
        if state.is_stop_requested {
            return Poll::Ready(None);
        }
        if let Some(entry) = state.queue.pop_front() {
            budget.made_progress();
            return Poll::Ready(Some(entry));
        }

        if state.queue.capacity() > IDLE_CAPACITY {
            state.queue = VecDeque::new();
        }
        state.receiver = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl<E: InboxEntry> Drop for Receiver<E> {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        state.is_closed = true;
        state.receiver = None;
        let unhandled = std::mem::take(&mut state.queue);

        // A dropped call writes its error into its reply slot, which needs this lock.
        drop(state);
        drop(unhandled);
    }
}

#[inline]
fn last_batch<'a, E: InboxEntry>(state: &'a mut Locked<'_, E>) -> Option<&'a mut Vec<E::Message>> {
    state.queue.back_mut()?.as_batch()
}

/// Messages are large, so this reserves the memory first and then creates the message in its final place.
#[inline(always)]
fn push_message<E: InboxEntry>(
    mut state: Locked<'_, E>,
    create: impl FnOnce() -> E::Message,
) -> Undelivered<E> {
    let mut new_batch = Vec::new();
    let batch = match last_batch(&mut state) {
        Some(last) if last.len() < BATCH_LEN_MAX => {
            if last.len() == last.capacity() {
                // Larger steps avoid a copy of the batch at each doubling.
                last.reserve(BATCH_LEN_MAX / 4);
            }
            last
        }
        _ => {
            new_batch = Vec::with_capacity(1);
            &mut new_batch
        }
    };
    batch.extend(std::iter::once_with(create));

    // An actor doesn't wait while a batch is queued, so only a new batch has to wake it.
    if new_batch.is_empty() {
        return Undelivered { entry: None };
    }
    push_entry(state, E::from_batch(new_batch))
}

#[inline]
fn push_entry<E>(mut state: Locked<'_, E>, entry: E) -> Undelivered<E> {
    if state.is_closed {
        return Undelivered { entry: Some(Box::new(entry)) };
    }
    state.queue.push_back(entry);
    wake_receiver(state);
    Undelivered { entry: None }
}

#[inline]
fn wake_receiver<E>(mut state: Locked<'_, E>) {
    let receiver = state.receiver.take();
    // The actor may start on another thread immediately, and needs the lock there.
    drop(state);
    if let Some(receiver) = receiver {
        receiver.wake();
    }
}

impl<E> Clone for Inbox<E> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<E> fmt::Debug for Inbox<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Inbox")
    }
}

impl<E: InboxEntry> fmt::Debug for Receiver<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Receiver")
    }
}
