//! A batch of consecutive casts from one node, which share one entry in a child's inbox.

use std::sync::Arc;
use std::time::Duration;

use tumen_core::names::queue::SendPermit;
use tumen_core::overload::CastPace;
use tumen_core::partitions::request::{CallError, MessageId};

use super::AttemptResult;
use super::arrivals::Inbound;
use super::direct_casts::{DirectCast, Origin};
use crate::calls::body::Body;
use crate::calls::delivery::turns::{CastInput, Casts};
use crate::calls::mailbox::Mailbox;
use crate::names::delivery::queue::NameQueue;
use crate::overload::queue_budget::{SHORT_QUEUE, queued_size};

/// Number of mailbox slots that are freed together. Batching reduces contention with senders on other threads, which
/// write the same counter.
const FREED_TOGETHER: usize = 32;

/// Casts in their order. Dropping this hands the unhandled ones back to their sender.
pub(crate) struct CastBatch {
    source: Source,
    mailbox: Arc<Mailbox>,
    casts: Vec<(Stub, DirectCast)>,
    /// Number of casts whose handlers have begun.
    begun: usize,
    /// Number of begun casts whose mailbox slots were freed.
    freed: usize,
    /// Total size of the begun casts whose slots are not freed yet.
    unfreed_size: usize,
    /// True while the handler of the last begun cast is running.
    is_handling: bool,
}

/// The sender of a batch.
pub(super) enum Source {
    Here(Origin),
    Link(Arc<Inbound>),
}

/// What is needed to report a cast's result to its sender.
pub(super) enum Stub {
    Permit(SendPermit),
    /// The cast's number in its link.
    Number(u64),
    /// The result was already reported.
    Returned,
}

impl CastBatch {
    pub(super) fn new(source: Source, mailbox: &Arc<Mailbox>) -> Self {
        Self {
            source,
            mailbox: Arc::clone(mailbox),
            casts: Vec::new(),
            begun: 0,
            freed: 0,
            unfreed_size: 0,
            is_handling: false,
        }
    }

    /// Adds a cast that already has a slot in the mailbox. Returns the number of casts in the batch.
    #[inline]
    pub(super) fn push(&mut self, stub: Stub, cast: DirectCast) -> usize {
        self.casts.push((stub, cast));
        self.casts.len()
    }

    #[inline]
    pub(super) fn is_from_queue(&self, queue: &Arc<NameQueue>) -> bool {
        matches!(&self.source, Source::Here(origin) if Arc::ptr_eq(&origin.queue, queue))
    }

    #[inline]
    pub(super) fn is_from_link(&self, link: &Arc<Inbound>) -> bool {
        matches!(&self.source, Source::Link(own) if Arc::ptr_eq(own, link))
    }

    /// Returns the type of the next cast that has not begun.
    #[inline]
    pub(crate) fn next_message(&self) -> Option<MessageId> {
        self.casts.get(self.begun).map(|(_, cast)| cast.message)
    }

    /// Expected duration of the casts that have not begun.
    pub(crate) fn cost(&self, pace: &CastPace) -> Duration {
        self.casts[self.begun..].iter().map(|(_, cast)| pace.cost(cast.message)).sum()
    }

    /// Returns the body of the next cast for its handler. [`Self::end`] must follow.
    #[inline]
    pub(crate) fn begin_next(&mut self) -> Body {
        self.unfreed_size += queued_size(self.casts[self.begun].1.body.len());
        self.begun += 1;
        self.is_handling = true;
        if self.begun - self.freed >= FREED_TOGETHER || self.unfreed_size >= SHORT_QUEUE {
            self.free_slots();
        }

        let (_, cast) = &mut self.casts[self.begun - 1];
        if cast.is_idempotent { cast.body.copy() } else { cast.body.take() }
    }

    /// Frees the mailbox slots of the casts that have begun, and the permits of those that have finished. Call this
    /// before waiting.
    pub(crate) fn free_slots(&mut self) {
        if let Source::Here(origin) = &self.source {
            // Start one cast earlier, because the last freed cast may still have been running at that time.
            let ended =
                &mut self.casts[self.freed.saturating_sub(1)..self.begun - usize::from(self.is_handling)];
            origin.queue.complete_casts(ended.iter_mut().filter_map(|(stub, _)| stub.take_permit()));
        }
        self.mailbox.shrink(self.begun - self.freed, std::mem::take(&mut self.unfreed_size));
        self.freed = self.begun;
    }

    /// Records the result of the cast that began last.
    #[inline]
    pub(crate) fn end(&mut self, result: Result<(), CallError>) {
        self.is_handling = false;
        self.end_at(self.begun - 1, result);
    }

    #[inline]
    fn end_at(&mut self, at: usize, result: Result<(), CallError>) {
        let (stub, cast) = &mut self.casts[at];
        match (&self.source, result) {
            (Source::Here(_), Ok(())) => drop(cast.body.take()),
            (Source::Here(origin), Err(failure)) => {
                if let Some(permit) = stub.take_permit() {
                    origin.fail(permit, cast.take_encoded(), AttemptResult::of(Err(failure)));
                }
            }
            (Source::Link(link), result) => {
                if let Stub::Number(number) = *stub {
                    link.end_cast(number, result, &self.mailbox);
                }
            }
        }
    }
}

impl Casts for CastBatch {
    #[inline(always)]
    fn begin_with<T>(&mut self, handle: impl FnOnce(CastInput<'_>) -> T) -> T {
        let (encoded, mut plain) = self.begin_next().into_parts();
        handle(CastInput { encoded, plain: plain.as_mut(), key: None })
    }

    #[inline(always)]
    fn continue_with(&mut self, message: MessageId) -> bool {
        let follows = self.next_message() == Some(message);
        if follows {
            self.end(Ok(()));
        }
        follows
    }
}

impl Drop for CastBatch {
    fn drop(&mut self) {
        if self.is_handling {
            self.end(Err(CallError::Timeout { maybe_applied: true }));
        }
        self.free_slots();

        let unhandled = &self.casts[self.begun..];
        let size = unhandled.iter().map(|(_, cast)| queued_size(cast.body.len())).sum();
        self.mailbox.shrink(unhandled.len(), size);
        for at in self.begun..self.casts.len() {
            self.end_at(at, Err(CallError::NotReady));
        }
    }
}

impl Stub {
    #[inline]
    const fn take_permit(&mut self) -> Option<SendPermit> {
        match std::mem::replace(self, Self::Returned) {
            Self::Permit(permit) => Some(permit),
            Self::Number(_) | Self::Returned => None,
        }
    }
}
