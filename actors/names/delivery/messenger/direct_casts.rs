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
use super::{Ending, Messenger, MessengerParts, Recipient};
use crate::calls::inbox::{Refused, release_in_long_burst};
use crate::names::children::child::{Arrival, ChildMsg};
use crate::names::delivery::queue::{InFlight, NameMessage, NameQueue, Sender, ShardChoice};
use crate::overload::queue_budget::queued_size;
use crate::partitions::router::CallOptions;
use crate::transport::Deadline;

/// One cast on the fast path.
pub(super) struct DirectCast {
    pub(super) message: MessageId,
    pub(super) body: Bytes,
    pub(super) is_idempotent: bool,
    pub(super) shard: Option<ShardChoice>,
}

/// What is needed to return direct casts to their sender's queue.
pub(super) struct Origin {
    messenger: Messenger,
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
struct Delivered {
    _refused: Refused<ChildMsg>,
    batch_len: usize,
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
        let send = |number: FencingToken, holder: &ActorAddress, queue: &Arc<NameQueue>| {
            let child = Running { number, holder, queue };
            if holder.node != *me {
                return self.cast_over_link(child, &mut cast, options.within);
            }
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
    fn cast_here(&self, child: Running<'_>, cast: &mut DirectCast, within: Duration) -> Option<Delivered> {
        let MessengerParts { actors, lease_guard, .. }: &MessengerParts = &self.shared;
        if !lease_guard.is_open() {
            return None;
        }

        actors.with_inbox(child.holder.actor, |inbox, mailbox| {
            if !mailbox.grow(cast.body.len(), lease_guard.overseer()) {
                return None;
            }
            let Some(permit) = child.queue.enter_cast(child.number, child.holder) else {
                mailbox.shrink(1, queued_size(cast.body.len()));
                return None;
            };

            let mut batch_len = 1;
            let refused = inbox.put_with(|last| match last {
                Some(Arrival::Casts(last)) if last.is_from_queue(child.queue) => {
                    batch_len = last.push(Stub::Permit(permit), cast.take());
                    None
                }
                _ => {
                    let origin = Origin::new(self, child.queue, within, true);
                    let mut batch = CastBatch::new(Source::Here(origin), mailbox);
                    batch.push(Stub::Permit(permit), cast.take());
                    Some(Arrival::Casts(batch))
                }
            });
            Some(Delivered { _refused: refused, batch_len })
        })
    }

    #[inline]
    fn cast_over_link(&self, child: Running<'_>, cast: &mut DirectCast, within: Duration) -> Option<()> {
        self.shared.links.send_directly(child.holder, cast.body.len(), || {
            let permit = child.queue.enter_cast(child.number, child.holder)?;
            Some((Origin::new(self, child.queue, within, cast.is_idempotent), permit, cast.take()))
        })
    }
}

impl DirectCast {
    /// Moves the cast out, and leaves one without a body.
    #[inline]
    pub(super) fn take(&mut self) -> Self {
        Self { body: std::mem::take(&mut self.body), ..*self }
    }
}

impl Origin {
    #[inline]
    fn new(messenger: &Messenger, queue: &Arc<NameQueue>, within: Duration, may_repeat: bool) -> Self {
        let deadline = may_repeat.then(|| Deadline::after(within).instant());
        Self { messenger: messenger.clone(), queue: Arc::clone(queue), within, deadline }
    }

    /// Lets the messenger queue a cast again, or count it as dropped.
    #[cold]
    pub(super) fn fail(&self, permit: SendPermit, cast: DirectCast, ending: Ending) {
        let in_flight = InFlight::of_cast(Arc::clone(&self.queue), permit);
        let overseer = self.messenger.shared.lease_guard.overseer().clone();
        let receipt = CastReceipt::accepted(overseer, self.messenger.receiver_of(&self.queue));

        let options =
            CallOptions { within: self.within, idempotent: cast.is_idempotent, idempotency_key: None };
        let deadline = self.deadline.unwrap_or_else(Instant::now);
        let mut item = NameMessage::new(cast.message, cast.body, deadline, &options, Sender::Cast(receipt));
        item.shard = cast.shard;
        item.keeps_place = true;
        self.messenger.handle_ending(in_flight, item, ending);
    }
}
