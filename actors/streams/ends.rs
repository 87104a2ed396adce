//! The handles of a stream. Dropping one never completes it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::task::coop;

use super::pipe::{Peer, Pipe};
use super::{End, StreamAborted, Streams, Ticket};
use crate::tasks::{LinkedStream, STREAM_TASK, Tasks};
use crate::{caller, maintenance_timer};

/// Interval at which a sender outside of its actor's tasks looks for the next lease.
const LEASE_CHECK_EVERY: Duration = Duration::from_millis(100);

/// A stream whose opening handler runs. Dropping this closes it.
pub struct Opening {
    pipe: Arc<Pipe>,
    has_ticket: bool,
}

/// The sending end.
pub struct Sender {
    pipe: Arc<Pipe>,
    owner: Tasks,
    /// End of the last lease under which the owner was found not to be replaced, in nanoseconds.
    checked_lease: AtomicU64,
}

/// The reading end.
pub struct Reader(Result<Arc<Pipe>, StreamAborted>);

impl Opening {
    /// Opens a stream that is aborted when the instance that owns these tasks stops. Returns `None` if the node has no
    /// capacity.
    pub fn begin(streams: &Arc<Streams>, owner: &Tasks) -> Option<(Self, Sender)> {
        let pipe = streams.add(Peer::Opening(tokio::task::try_id()))?;
        owner.link_stream(Arc::<Pipe>::clone(&pipe));
        let sender =
            Sender { pipe: Arc::clone(&pipe), owner: owner.clone(), checked_lease: AtomicU64::new(0) };
        Some((Self { pipe, has_ticket: false }, sender))
    }

    /// Returns the reply for the opening handler, once it has succeeded.
    pub fn into_ticket(mut self) -> Ticket {
        self.has_ticket = true;
        self.pipe.handle_opened(caller::current());
        Ticket { node: self.pipe.streams.transport.local().clone(), pipe: self.pipe.id }
    }
}

impl Drop for Opening {
    fn drop(&mut self) {
        if !self.has_ticket {
            self.pipe.release();
        }
    }
}

impl Sender {
    /// The name for the task that serves this stream. No other stream of this boot has it.
    pub fn task_name(&self) -> String {
        format!("{STREAM_TASK}{}", self.pipe.id)
    }

    /// Waits for capacity and for the lease, and appends an item. Returns false if the stream is closed.
    pub async fn send(&self, item: &[u8]) -> bool {
        coop::consume_budget().await;
        loop {
            // This future exists before the pipe is read, so it misses no change.
            let changed = self.pipe.changed.notified();
            if !self.check_owner() && self.is_open() {
                maintenance_timer::timeout(LEASE_CHECK_EVERY, changed).await;
                continue;
            }
            if let Poll::Ready(is_open) = self.pipe.push(item, true) {
                return is_open;
            }

            // A child can't abort its streams while one of its handlers is waiting here.
            tokio::select! {
                biased;
                () = changed => {}
                () = self.owner.signal().stopping() => {}
            }
        }
    }

    /// Like [`Self::send`], but aborts the stream where `send` would wait too long.
    pub fn send_now(&self, item: &[u8]) -> bool {
        self.require_lease();
        self.pipe.push(item, false) == Poll::Ready(true)
    }

    /// Closes the stream. Returns false if it was already closed.
    pub fn end(&self, end: End) -> bool {
        self.require_lease();
        self.pipe.end(end)
    }

    /// Returns whether the stream accepts items.
    pub fn is_open(&self) -> bool {
        self.pipe.is_open()
    }

    /// Completes once the stream accepts no items.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + use<> {
        let pipe = Arc::clone(&self.pipe);
        async move {
            loop {
                let changed = pipe.changed.notified();
                if !pipe.is_open() {
                    return;
                }
                changed.await;
            }
        }
    }

    fn require_lease(&self) {
        if !self.check_owner() {
            self.pipe.abort(StreamAborted::NoLease);
        }
    }

    /// Aborts the stream if its owner is stopping or was replaced. Returns whether the node has its lease.
    fn check_owner(&self) -> bool {
        let lease_guard = &self.pipe.streams.lease_guard;
        let lease_end = lease_guard.lease_end();
        // An instance is marked as replaced before its node's next lease is valid, so one check for each lease is enough.
        if self.checked_lease.load(Ordering::Acquire) != lease_end.as_nanos() {
            if self.owner.is_replaced() {
                self.pipe.abort(StreamAborted::ActorEnded);
            }
            self.checked_lease.store(lease_end.as_nanos(), Ordering::Release);
        }
        if self.owner.signal().is_stopping() {
            self.pipe.abort(StreamAborted::ActorEnded);
        }
        lease_guard.now() < lease_end
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.pipe.abort(if self.owner.signal().is_stopping() {
            StreamAborted::ActorEnded
        } else {
            StreamAborted::Dropped
        });
    }
}

impl Reader {
    /// Claims a ticket's stream. The handler has already run, so any failure is reported as an aborted stream, and not
    /// as a rejection.
    pub fn claim(streams: &Arc<Streams>, ticket: Ticket) -> Self {
        let pipe = if ticket.node == *streams.transport.local() {
            streams
                .find(ticket.pipe)
                .filter(|pipe| pipe.claim(Peer::LocalReader))
                .ok_or(StreamAborted::Unknown)
        } else {
            streams.add(Peer::Sender(ticket)).ok_or(StreamAborted::TooMany)
        };

        let is_stopping = streams.state.lock().is_stopping;
        match &pipe {
            Ok(pipe) if is_stopping => pipe.abort(StreamAborted::Stopping),
            Ok(pipe) => pipe.send_heartbeat(),
            Err(_) => {}
        }
        Self(pipe)
    }

    /// Returns the next item, or the end.
    pub fn poll_item(&self, cx: &mut Context<'_>) -> Poll<Result<Bytes, End>> {
        let pipe = self.0.as_ref().map_err(|err| End::Aborted(err.to_string()))?;
        let budget = ready!(coop::poll_proceed(cx));
        let item = ready!(pipe.poll_item(cx));
        budget.made_progress();
        Poll::Ready(item)
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        if let Ok(pipe) = &self.0 {
            pipe.release();
        }
    }
}
