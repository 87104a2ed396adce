//! The fast path for casts to a running child. They go straight into the child's inbox, or into the link to its node,
//! and need no receipt and no callback. A cast falls back to the general path only if it fails, or its child never
//! handles it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tumen_core::call_header::WITH_HEADER;
use tumen_core::names::queue::SendPermit;
use tumen_core::names::{ActorAddress, FencingToken};
use tumen_core::partitions::request::{BODY_LEN_MAX, MessageId};

use super::cast_batch::{CastBatch, Source, Stub};
use super::dropped::CastReceipt;
use super::{AttemptResult, Messenger, MessengerParts, Recipient};
use crate::calls::body::Body;
use crate::calls::cast_bursts::release_in_long_burst;
use crate::calls::inbox::Undelivered;
use crate::calls::mailbox::Mailbox;
use crate::names::children::child::{Arrival, ChildInbox, ChildMsg};
use crate::names::delivery::queue::{InFlight, NameMessage, NameQueue, Sender, ShardChoice};
use crate::opaque::Erased;
use crate::overload::queue_budget::queued_size;
use crate::partitions::router::CallOptions;
use crate::transport::Deadline;

/// One such cast. Only a cast for a child on this node can have a plain [`Body`].
pub(super) struct DirectCast<B = Body> {
    pub(super) message: MessageId,
    pub(super) body: B,
    pub(super) is_idempotent: bool,
    pub(super) shard: Option<ShardChoice>,
}

/// What is needed to return direct casts to their sender's queue.
pub(super) struct Origin {
    messenger: Arc<Erased<MessengerParts>>,
    pub(super) queue: Arc<NameQueue>,
    within: Duration,
    /// Only idempotent casts need it; see [`NameMessage::may_repeat`].
    deadline: Option<Instant>,
}

/// A running child, borrowed from the name table.
#[derive(Clone, Copy)]
struct Running<'a> {
    number: FencingToken,
    holder: &'a ActorAddress,
    queue: &'a Arc<NameQueue>,
}

/// The remaining work for a cast to a local child, which must wait until no lock is held.
pub(super) struct Delivered {
    _undelivered: Undelivered<ChildMsg>,
    pub(super) batch_len: usize,
}

impl Messenger {
    /// Sends a cast to a running child, if there is capacity and no earlier message is queued. Otherwise returns the
    /// body.
    pub(crate) fn cast_directly(
        &self,
        to: Recipient<'_>,
        message: MessageId,
        body: Bytes,
        options: &CallOptions,
    ) -> Result<(), Bytes> {
        // A cast needs its own `Delivery` to carry a trace.
        if message == WITH_HEADER || body.len() > BODY_LEN_MAX {
            return Err(body);
        }

        let MessengerParts { me, table, sets, runtime, .. }: &MessengerParts = &self.shared;
        let shard = to.shard.map(|target| sets.choose(target));
        let mut cast = DirectCast { message, body, is_idempotent: options.idempotent, shard };
        let mut delivered = None;
        let send = |claim_number: FencingToken, holder: &ActorAddress, queue: &Arc<NameQueue>| {
            let child = Running { number: claim_number, holder, queue };
            if holder.node != *me {
                return self.cast_over_link(child, &mut cast, options.within);
            }
            queue.handle_found_here();
            delivered = Some(self.cast_here(child, &mut cast, options.within)?);
            Some(())
        };
        let sent = match to.shard {
            Some(target) => {
                sets.with_queue(to.name, target, |queue| table.with_running_child(to.name, Some(queue), send))
            }
            None => table.with_running_child(to.name, None, send),
        };

        if let Some(waiting) = delivered.map(|it| it.batch_len) {
            release_in_long_burst(runtime, waiting as u64);
        }
        sent.ok_or(cast.body)
    }

    #[inline]
    fn cast_here(
        &self,
        child: Running<'_>,
        cast: &mut DirectCast<Bytes>,
        within: Duration,
    ) -> Option<Delivered> {
        let MessengerParts { actors, lease_guard, .. }: &MessengerParts = &self.shared;
        if !lease_guard.admits_messages() {
            return None;
        }

        actors.with_inbox(child.holder.actor, |inbox, mailbox| {
            if !mailbox.grow(cast.body.len(), lease_guard.actor_tracker()) {
                return None;
            }
            let Some(permit) = child.queue.enter_cast(child.number, child.holder) else {
                mailbox.shrink(1, queued_size(cast.body.len()));
                return None;
            };

            Some(self.put_cast(child.queue, inbox, mailbox, permit, cast.take().into(), within))
        })
    }

    /// Puts a cast that has its permit and its place into the inbox of a child.
    #[inline(always)]
    pub(super) fn put_cast(
        &self,
        queue: &Arc<NameQueue>,
        inbox: &ChildInbox,
        mailbox: &Arc<Mailbox>,
        permit: SendPermit,
        cast: DirectCast,
        within: Duration,
    ) -> Delivered {
        let mut batch_len = 1;
        let undelivered = inbox.put_with(|last| match last {
            Some(Arrival::Casts(last)) if last.is_from_queue(queue) => {
                batch_len = last.push(Stub::Permit(permit), cast);
                None
            }
            _ => {
                let mut batch = CastBatch::new(Source::Here(Origin::new(self, queue, within, true)), mailbox);
                batch.push(Stub::Permit(permit), cast);
                Some(Arrival::Casts(batch))
            }
        });
        Delivered { _undelivered: undelivered, batch_len }
    }

    #[inline]
    fn cast_over_link(
        &self,
        child: Running<'_>,
        cast: &mut DirectCast<Bytes>,
        within: Duration,
    ) -> Option<()> {
        self.shared.links.send_directly(child.holder, cast.body.len(), || {
            let permit = child.queue.enter_cast(child.number, child.holder)?;
            Some((Origin::new(self, child.queue, within, cast.is_idempotent), permit, cast.take()))
        })
    }
}

impl DirectCast<Bytes> {
    /// Moves the cast out, and leaves one without a body.
    #[inline]
    fn take(&mut self) -> Self {
        Self { body: std::mem::take(&mut self.body), ..*self }
    }
}

impl DirectCast {
    /// Moves the cast out in its encoded form, and leaves one without a body.
    pub(super) fn take_encoded(&mut self) -> DirectCast<Bytes> {
        let Self { message, is_idempotent, shard, .. } = *self;
        DirectCast { message, body: self.body.take().into_bytes(), is_idempotent, shard }
    }
}

impl From<DirectCast<Bytes>> for DirectCast {
    #[inline]
    fn from(DirectCast { message, body, is_idempotent, shard }: DirectCast<Bytes>) -> Self {
        Self { message, body: Body::Encoded(body), is_idempotent, shard }
    }
}

impl Origin {
    #[inline]
    fn new(messenger: &Messenger, queue: &Arc<NameQueue>, within: Duration, may_repeat: bool) -> Self {
        let deadline = may_repeat.then(|| Deadline::after(within).instant());
        Self { messenger: messenger.shared.clone(), queue: Arc::clone(queue), within, deadline }
    }

    /// Lets the messenger queue a cast again, or count it as dropped.
    #[cold]
    pub(super) fn fail(&self, permit: SendPermit, cast: DirectCast<Bytes>, outcome: AttemptResult) {
        let in_flight = InFlight::of_cast(Arc::clone(&self.queue), permit);
        let messenger = Messenger { shared: Arc::clone(&self.messenger).into_opaque() };
        let actor_tracker = messenger.shared.lease_guard.actor_tracker().clone();
        let receipt = CastReceipt::accepted(actor_tracker, messenger.receiver_of(&self.queue));

        let options =
            CallOptions { within: self.within, idempotent: cast.is_idempotent, idempotency_key: None };
        let deadline = self.deadline.unwrap_or_else(Instant::now);
        let mut item = NameMessage::new(cast.message, cast.body, deadline, &options, Sender::Cast(receipt));
        item.shard = cast.shard;
        item.keeps_slot = true;
        messenger.handle_ending(in_flight, item, outcome);
    }
}
