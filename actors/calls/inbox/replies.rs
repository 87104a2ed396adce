//! The replies of an actor to callers on its own node. Each open call has a slot in the actor's inbox.
//!
//! ```text
//!  Waiting ─┬─ the actor replies ─▶ Ready ─ the caller takes the reply ─▶ removed
//!           └─ the caller is dropped ─▶ Abandoned ─ the actor replies ──▶ removed
//! ```
//!
//! The side that finishes last removes the slot, so a slot is never reused while either side still has its number.

use std::sync::Arc;
use std::task::{Poll, Waker};

use parking_lot::Mutex;
use slab::Slab;

use super::InboxState;
use crate::calls::delivery::LocalOutcome;

/// The reply slots of one inbox.
#[derive(Default)]
pub(super) struct ReplySlots {
    slots: Slab<Slot>,
    /// True while the node's shared timer is going to call [`Replies::wake_callers`].
    has_timer: bool,
}

enum Slot {
    Waiting {
        /// Woken by the reply. `None` until the caller's first poll.
        caller: Option<Waker>,
        /// Woken if the caller is dropped. Only a reply that is kept for later has one.
        observer: Option<Waker>,
    },
    Ready(LocalOutcome),
    Abandoned,
}

/// An inbox without the type of its entries, for access to its reply slots.
#[derive(Clone)]
pub(crate) struct Replies(Arc<Mutex<InboxState<dyn Send>>>);

/// The actor's side of a slot. Its [`Delivery`](crate::calls::delivery::Delivery) always sends exactly one outcome.
pub(crate) struct ReplySender {
    replies: Replies,
    slot: usize,
}

/// The caller's side of a slot. Dropping it abandons the call.
pub(crate) struct ReplyReceiver {
    replies: Replies,
    /// `None` once the caller has taken the reply. A `usize` would enlarge the future of every call.
    slot: Option<u32>,
}

impl ReplySlots {
    #[inline]
    pub(super) fn open(&mut self) -> usize {
        self.slots.insert(Slot::Waiting { caller: None, observer: None })
    }

    #[inline]
    fn remove(&mut self, slot: usize) -> Slot {
        let removed = self.slots.remove(slot);
        self.free_if_idle();
        removed
    }

    /// A busy actor keeps the memory until the timer expires, and an idle one keeps none.
    #[inline]
    fn free_if_idle(&mut self) {
        if !self.has_timer && self.slots.is_empty() {
            self.slots = Slab::new();
        }
    }
}

impl Replies {
    #[inline]
    pub(super) fn new<Q: Send + 'static>(inbox: Arc<Mutex<InboxState<Q>>>) -> Self {
        Self(inbox)
    }

    /// The shared timer has expired. Wakes the callers that still wait, each of which then sets a timer of its own.
    pub(crate) fn wake_callers(&self) {
        let mut state = self.0.lock();
        state.replies.has_timer = false;
        state.replies.free_if_idle();

        let waiting = state.replies.slots.iter().filter_map(|(_, slot)| match slot {
            Slot::Waiting { caller, .. } => caller.clone(),
            Slot::Ready(_) | Slot::Abandoned => None,
        });
        let callers: Vec<Waker> = waiting.collect();
        drop(state);
        callers.into_iter().for_each(Waker::wake);
    }
}

impl ReplySender {
    #[inline]
    pub(super) const fn new(replies: Replies, slot: usize) -> Self {
        Self { replies, slot }
    }

    /// Stores the outcome, and wakes the caller.
    #[inline]
    pub(crate) fn send(self, outcome: LocalOutcome) {
        let mut state = self.replies.0.lock();
        let slot = &mut state.replies.slots[self.slot];
        let Slot::Waiting { caller, .. } = slot else {
            state.replies.remove(self.slot);
            return;
        };

        let caller = caller.take();
        *slot = Slot::Ready(outcome);
        drop(state);
        if let Some(caller) = caller {
            caller.wake();
        }
    }

    /// Returns whether the caller was dropped.
    pub(crate) fn is_abandoned(&self) -> bool {
        matches!(self.replies.0.lock().replies.slots[self.slot], Slot::Abandoned)
    }

    /// Completes when the caller is dropped.
    pub(crate) fn poll_abandoned(&self, waker: &Waker) -> Poll<()> {
        match &mut self.replies.0.lock().replies.slots[self.slot] {
            Slot::Waiting { observer, .. } => {
                *observer = Some(waker.clone());
                Poll::Pending
            }
            Slot::Ready(_) | Slot::Abandoned => Poll::Ready(()),
        }
    }
}

impl ReplyReceiver {
    #[inline]
    pub(super) const fn new(replies: Replies, slot: usize) -> Self {
        Self { replies, slot: Some(slot as u32) }
    }

    /// Takes the outcome if it has arrived.
    ///
    /// If the call has to wait and the inbox has no timer yet, `start_timer` receives the inbox. Pass `None` for a call
    /// that doesn't rely on the shared timer.
    #[inline]
    pub(crate) fn poll(
        &mut self,
        waker: &Waker,
        start_timer: Option<impl FnOnce(Replies)>,
    ) -> Poll<LocalOutcome> {
        let slot = self.slot.expect("a reply is not polled after it has arrived") as usize;
        let mut state = self.replies.0.lock();
        let Slot::Waiting { caller, .. } = &mut state.replies.slots[slot] else {
            self.slot = None;
            let Slot::Ready(outcome) = state.replies.remove(slot) else {
                unreachable!("only the drop of this receiver abandons its slot")
            };
            return Poll::Ready(outcome);
        };

        // The waker and the flag change under one lock, so a timer that expires now either sees this caller or is started again.
        *caller = Some(waker.clone());
        if let Some(start_timer) = start_timer
            && !std::mem::replace(&mut state.replies.has_timer, true)
        {
            drop(state);
            start_timer(self.replies.clone());
        }
        Poll::Pending
    }

    #[cold]
    fn abandon(&self, slot: usize) {
        let mut state = self.replies.0.lock();
        let previous = std::mem::replace(&mut state.replies.slots[slot], Slot::Abandoned);
        if matches!(previous, Slot::Ready(_)) {
            state.replies.remove(slot);
        }

        drop(state);
        if let Slot::Waiting { observer: Some(observer), .. } = previous {
            observer.wake();
        }
    }
}

impl Drop for ReplyReceiver {
    #[inline]
    fn drop(&mut self) {
        if let Some(slot) = self.slot {
            self.abandon(slot as usize);
        }
    }
}
