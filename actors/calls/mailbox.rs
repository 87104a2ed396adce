//! Limits the number of messages that wait for a child or a hosted actor. Each message carries a [`MailboxSlot`]
//! guard, so the count stays correct wherever the message waits and however it is disposed of.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_core::names::queue::outbox::MAILBOX_LEN_MAX;
use tumen_core::partitions::request::{CallError, MessageId};
use tumen_core::supervision::ActorName;

use super::delivery::Delivery;
use crate::overload::backlog::Backlog;
use crate::overload::queue_budget::{QueueLoad, QueueStep, queued_size};
use crate::supervision::{ActorTracker, SupervisedInstance};
use crate::usage::Limit;

/// Counts the messages that wait for one actor.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    load: QueueLoad,
    /// Deadline of one call that waits behind other messages. Casts don't expire, so the actor may reach that call only long
    /// after its caller has given up.
    sampled_deadline: Mutex<Option<Instant>>,
    owner: Mutex<Option<ActorName>>,
    backlog: OnceLock<Arc<Backlog>>,
    is_closed: AtomicBool,
}

/// One message's slot in a mailbox. Dropping it frees the slot.
#[derive(Debug)]
pub(crate) struct MailboxSlot {
    pub(crate) mailbox: Arc<Mailbox>,
    size: u32,
    is_sampled: bool,
}

impl Mailbox {
    /// Reports the mailbox's length in this actor's metrics, and any overload in the actor's health.
    pub(crate) fn report_to(self: &Arc<Self>, supervised: &SupervisedInstance) {
        *self.owner.lock() = Some(supervised.actor().clone());
        self.backlog.get_or_init(|| Arc::clone(supervised.backlog()));
        let mailbox = Arc::clone(self);
        supervised.set_mailbox(move || mailbox.load.messages());
    }

    /// Reserves a slot for a call with this deadline, or for a cast. Returns `None` if the mailbox is full.
    #[inline]
    pub(crate) fn reserve(
        self: Arc<Self>,
        deadline: Option<Instant>,
        entry: QueueStep,
        body_len: usize,
        actor_tracker: &ActorTracker,
    ) -> Option<MailboxSlot> {
        let size = queued_size(body_len);
        let Some(ahead) = self.load.add(actor_tracker.queue_budget(), entry, size, MAILBOX_LEN_MAX) else {
            self.record_overload(actor_tracker);
            return None;
        };
        let is_sampled = ahead > 0 && deadline.is_some_and(|deadline| self.sample(deadline, actor_tracker));
        Some(MailboxSlot { mailbox: self, size: size as u32, is_sampled })
    }

    /// Counts a cast that carries no [`MailboxSlot`]. `false`: the mailbox is full.
    #[inline]
    pub(crate) fn grow(&self, body_len: usize, actor_tracker: &ActorTracker) -> bool {
        self.load
            .add(actor_tracker.queue_budget(), QueueStep::Receive, queued_size(body_len), MAILBOX_LEN_MAX)
            .is_some()
    }

    /// Frees the slots of casts that were counted with `grow`. `size` is the sum of their [`queued_size`].
    #[inline]
    pub(crate) fn shrink(&self, count: usize, size: usize) {
        self.load.remove(count, size);
    }

    /// The actor takes no further messages. Senders that keep a route to it must look it up again.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
    }

    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// The actor's backlog, if the actor is supervised.
    #[inline]
    pub(crate) fn backlog(&self) -> Option<&Arc<Backlog>> {
        self.backlog.get()
    }

    /// The actor's name, if the actor is supervised.
    pub(crate) fn owner(&self) -> Option<ActorName> {
        self.owner.lock().clone()
    }

    /// Returns whether the actor may shed a call that would finish too late.
    pub(crate) fn sheds(&self, actor_tracker: &ActorTracker) -> bool {
        self.owner.lock().as_ref().is_some_and(|owner| actor_tracker.sheds(&owner.kind))
    }

    /// Returns true if this call's deadline becomes the sampled one. Otherwise, checks whether the sampled deadline has
    /// passed.
    fn sample(&self, deadline: Instant, actor_tracker: &ActorTracker) -> bool {
        let mut sampled = self.sampled_deadline.lock();
        let Some(earlier) = *sampled else {
            *sampled = Some(deadline);
            return true;
        };
        drop(sampled);
        if Instant::now() >= earlier {
            self.record_overload(actor_tracker);
        }
        false
    }

    pub(crate) fn count_rejection(&self, method: MessageId, actor_tracker: &ActorTracker) {
        if let Some(owner) = self.owner() {
            actor_tracker.usage().count_rejection(&owner, None, method, Limit::Actor);
        }
    }

    pub(crate) fn record_overload(&self, actor_tracker: &ActorTracker) {
        if let Some(owner) = self.owner() {
            actor_tracker.record_overload(&owner);
        }
    }
}

impl MailboxSlot {
    /// Gives this place to its message, or rejects a call to which the actor can't reply in time.
    #[inline(always)]
    pub(crate) fn admit(
        self,
        delivery: &mut Delivery,
        actor_tracker: &ActorTracker,
    ) -> Result<(), CallError> {
        delivery.unwrap_header()?;

        let mailbox = &self.mailbox;
        if let Some(backlog) = mailbox.backlog()
            && let Err(rejection) = delivery.enter(backlog, delivery.message, || mailbox.sheds(actor_tracker))
        {
            mailbox.record_overload(actor_tracker);
            mailbox.count_rejection(delivery.message, actor_tracker);
            return Err(rejection);
        }

        delivery.place = Some(self);
        Ok(())
    }
}

impl Drop for MailboxSlot {
    fn drop(&mut self) {
        if self.is_sampled {
            *self.mailbox.sampled_deadline.lock() = None;
        }
        self.mailbox.shrink(1, self.size as usize);
    }
}
