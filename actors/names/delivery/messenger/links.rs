//! A *link* carries casts to another node, and keeps each cast until that node reports its result.
//!
//! ```text
//!  Outbox ─ Offer ───▶ mailboxes, or refused for now        one of each request at a time, so casts that wait
//!         ─ Collect ─▶ the messages that have ended         for a slow actor take no room on the data lane
//! ```
//!
//! Both requests can be retried, so a closed session neither loses nor duplicates a cast.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::{Mutex, RwLock};
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::Instant;
use tumen_core::SortedMap;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::NodeBoot;
use tumen_core::names::ActorAddress;
use tumen_core::names::queue::SendPermit;
use tumen_core::names::queue::outbox::{Outbox, Outgoing, Unfinished};
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use super::counted_outbox::CountedOutbox;
use super::direct_casts::{DirectCast, Origin};
use super::dropped::DropReason;
use super::frames::{EndedRange, LINK_ACTOR, LinkRequest, Offered, REPEAT_FOR, Step};
use super::{ActorHeader, AttemptResult, OnEnd, Parcel};
use crate::clock::Clock;
use crate::overload::queue_budget::{QueueBudget, QueueStep};
use crate::transport::{DATA_LEN_MAX, Deadline, LaneError, Service, Transport};
use crate::{codec, task};

/// Timeout for one request. It is long, because a batch can be large, and a silent session is closed automatically
/// anyway.
const REQUEST_WITHIN: Duration = Duration::from_secs(30);
/// Delay before a failed request is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// Rate at which rejected messages are offered again.
const REJECTED_BYTES_PER_MS: usize = 16 << 10;

/// This node's links. A link opens with the first cast to a member, and closes when that member is lost.
pub(super) struct Links {
    transport: Transport,
    clock: Clock,
    budget: Arc<QueueBudget>,
    runtime: Handle,
    last_link: AtomicU64,
    is_stopped: AtomicBool,
    /// The serving members.
    members: RwLock<SortedMap<NodeBoot, Member>>,
}

struct Member {
    link: Option<Arc<Link>>,
}

pub(super) struct Link {
    to: NodeBoot,
    number: u64,
    transport: Transport,
    clock: Clock,
    /// `None`: the link is closed.
    outbox: Mutex<Option<CountedOutbox<Pending>>>,
    is_member: AtomicBool,
    wake_offers: Notify,
    wake_collection: Notify,
}

enum Pending {
    Parcel(Parcel, OnEnd),
    Direct(Origin, SendPermit, DirectCast<Bytes>),
}

impl Pending {
    #[inline]
    fn end(self, outcome: AttemptResult) {
        match self {
            Self::Parcel(_, on_end) => on_end(outcome),
            Self::Direct(origin, permit, _) if outcome.reply.is_ok() => {
                origin.queue.complete_casts(std::iter::once(permit));
            }
            Self::Direct(origin, permit, cast) => origin.fail(permit, cast, outcome),
        }
    }

    /// Returns the message's type and body, and its deadline if it is a call.
    #[inline]
    fn content(&self) -> (MessageId, &Bytes, Option<Instant>) {
        match self {
            Self::Parcel(parcel, _) => {
                (parcel.message, &parcel.body, (!parcel.is_cast).then_some(parcel.deadline))
            }
            Self::Direct(_, _, cast) => (cast.message, &cast.body, None),
        }
    }

    const fn is_cast(&self) -> bool {
        !matches!(self, Self::Parcel(Parcel { is_cast: false, .. }, _))
    }
}

impl Links {
    pub(super) fn new(transport: Transport, clock: Clock, budget: Arc<QueueBudget>) -> Self {
        Self {
            transport,
            clock,
            budget,
            runtime: Handle::current(),
            last_link: AtomicU64::new(0),
            is_stopped: AtomicBool::new(false),
            members: RwLock::default(),
        }
    }

    pub(super) fn handle_snapshot(&self, snapshot: &Snapshot) {
        let mut members = self.members.write();
        if self.is_stopped.load(Ordering::Relaxed) {
            return;
        }
        let mut previous = std::mem::take(&mut *members);
        for member in &snapshot.members {
            if member.status.may_serve() {
                let link = previous.remove(member.id()).and_then(|known| known.link);
                members.insert(member.id().clone(), Member { link });
            }
        }
        for link in previous.into_values().filter_map(|member| member.link) {
            link.is_member.store(false, Ordering::Relaxed);
            link.wake_collection.notify_one();
        }
    }

    pub(super) fn handle_stopped(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        let members = std::mem::take(&mut *self.members.write());
        members
            .into_values()
            .filter_map(|member| member.link)
            .for_each(|link| link.close(DropReason::SenderStopped));
    }

    /// Returns the link for a cast. Returns `None` if the node doesn't serve.
    pub(super) fn for_cast(&self, node: &NodeBoot) -> Option<Arc<Link>> {
        let open = |link: &Option<Arc<Link>>| link.clone().filter(|link| link.outbox.lock().is_some());
        if let Some(link) = open(&self.members.read().get(node)?.link) {
            return Some(link);
        }
        let mut members = self.members.write();
        let Member { link } = members.get_mut(node)?;
        *link = open(link).or_else(|| Some(self.open(node)));
        link.clone()
    }

    /// Accepts the cast that `take` returns, if the link is open and has capacity. `take` runs under the link's lock.
    #[inline]
    pub(super) fn send_directly(
        &self,
        to: &ActorAddress,
        bytes: usize,
        take: impl FnOnce() -> Option<(Origin, SendPermit, DirectCast<Bytes>)>,
    ) -> Option<()> {
        let members = self.members.read();
        let link = members.get(&to.node)?.link.as_ref()?;
        let mut guard = link.outbox.lock();
        let outbox = guard.as_mut().filter(|outbox| outbox.has_capacity(to.actor, QueueStep::Send, bytes))?;

        let (origin, permit, cast) = take()?;
        let item = Pending::Direct(origin, permit, cast);
        let is_first = outbox.add(Outgoing { actor: to.actor, bytes, is_cast: true, item });
        drop(guard);
        if is_first {
            link.wake_offers.notify_one();
        }
        Some(())
    }

    /// Returns the link for a call, if the call could otherwise overtake a cast.
    pub(super) fn for_call(&self, to: &ActorAddress) -> Option<Arc<Link>> {
        if self.last_link.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let members = self.members.read();
        let link = members.get(&to.node)?.link.as_ref()?;
        link.with_outbox(|outbox| outbox.has_line(to.actor))?.then(|| Arc::clone(link))
    }

    /// Returns whether a cast has not reached its mailbox yet.
    pub(super) fn has_undelivered(&self) -> bool {
        let members = self.members.read();
        members
            .values()
            .filter_map(|member| member.link.as_ref())
            .any(|link| link.with_outbox(|outbox| outbox.next_due()).flatten().is_some())
    }

    /// Returns whether any message is still waiting for its result.
    pub(super) fn has_unfinished(&self) -> bool {
        let members = self.members.read();
        let mut links = members.values().filter_map(|member| member.link.as_ref());
        links.any(|link| link.with_outbox(|outbox| outbox.is_empty()) == Some(false))
    }

    fn open(&self, to: &NodeBoot) -> Arc<Link> {
        let link = Arc::new(Link {
            to: to.clone(),
            number: self.last_link.fetch_add(1, Ordering::Relaxed) + 1,
            transport: self.transport.clone(),
            clock: self.clock,
            outbox: Mutex::new(Some(CountedOutbox::new(Arc::clone(&self.budget)))),
            is_member: AtomicBool::new(true),
            wake_offers: Notify::new(),
            wake_collection: Notify::new(),
        });
        task::spawn_on(&self.runtime, Arc::clone(&link).run());
        link
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        // If the node was killed, the links' tasks are still running.
        self.handle_stopped();
    }
}

impl Link {
    /// Accepts a message, or else calls `on_end` before returning.
    pub(super) fn send(&self, actor: u64, parcel: Parcel, entry: QueueStep, on_end: OnEnd) {
        let bytes = parcel.body.len();
        let is_cast = parcel.is_cast;
        let item = Pending::Parcel(parcel, on_end);
        let mut guard = self.outbox.lock();
        let Some(outbox) = guard.as_mut() else {
            drop(guard);
            return item.end(AttemptResult::lost(CallError::NotReady, DropReason::NodeLost));
        };
        if !outbox.has_capacity(actor, entry, bytes) {
            drop(guard);
            return item.end(AttemptResult::of(Err(CallError::Overloaded)));
        }

        outbox.add(Outgoing { actor, bytes, is_cast, item });
        drop(guard);
        self.wake_offers.notify_one();
    }

    async fn run(self: Arc<Self>) {
        tokio::select! {
            biased;
            _ = self.offer() => {}
            _ = self.collect() => {}
        }
        self.close(DropReason::NodeLost);
    }

    /// Offers batches until the link has to close.
    async fn offer(&self) -> Option<()> {
        for round in 1.. {
            let batch = self.wait_for_batch().await?;
            self.wake_collection.notify_one();
            let rejected = self.offer_batch(round, &batch).await?;
            self.with_outbox(|outbox| {
                let pause = pause_for(outbox, &rejected);
                outbox.handle_response(self.clock.now() + pause, &rejected);
            })?;
        }
        None
    }

    async fn wait_for_batch(&self) -> Option<Vec<u64>> {
        loop {
            if !self.is_member.load(Ordering::Relaxed) {
                // Leave it to `collect` to close the link.
                return std::future::pending().await;
            }
            let batch = self.with_outbox(|outbox| outbox.next_batch(self.clock.now()))?;
            if !batch.is_empty() {
                return Some(batch);
            }
            let woken = self.wake_offers.notified();
            match self.with_outbox(|outbox| outbox.next_due())? {
                Some(due) => drop(tokio::time::timeout(self.clock.until(due), woken).await),
                None => woken.await,
            }
        }
    }

    /// Returns the numbers of the messages that have not reached their mailboxes.
    async fn offer_batch(&self, round: u64, batch: &[u64]) -> Option<Vec<u64>> {
        let begun = Instant::now();
        let mut is_repeated = false;
        loop {
            let frame =
                self.with_outbox(|outbox| self.pack(round, Step::Offer(offers(outbox, batch, is_repeated))))?;
            let response = self.request(&frame);
            self.with_outbox(Outbox::handle_sent)?;
            match response.await {
                Ok(rejected) => return Some(rejected),
                // These stay unsent, so they can go to a successor if the node is lost.
                Err(error) if !is_repeated && !error.maybe_delivered() => return Some(batch.to_vec()),
                Err(_) => self.pause(begun).await?,
            }
            is_repeated = true;
        }
    }

    /// Collects the results from the other node and completes their messages, until the link has to close.
    async fn collect(&self) -> Option<()> {
        for round in 1.. {
            while self.with_outbox(|outbox| outbox.is_empty())? {
                self.check_member()?;
                self.wake_collection.notified().await;
            }
            let begun = Instant::now();
            let ended = loop {
                match self.request_ended(round).await {
                    Ok(ended) => break ended,
                    Err(_) => self.pause(begun).await?,
                }
            };
            // A node that has left may still return the casts of its children.
            if ended.is_empty() {
                self.check_member()?;
            }
            for EndedRange { first, followers } in ended {
                self.end(first.number, first.reply)?;
                for step in 1..=u64::from(followers) {
                    self.end(first.number.wrapping_add(step), Ok(Bytes::new()))?;
                }
            }
        }
        None
    }

    async fn request_ended(&self, round: u64) -> Result<Vec<EndedRange>, LaneError> {
        self.request(&self.pack(round, Step::Collect)).await
    }

    /// `None`: the link is closed.
    fn end(&self, number: u64, reply: Reply) -> Option<()> {
        let ended = self.outbox.lock().as_mut()?.end(number);
        if let Some(pending) = ended {
            pending.end(AttemptResult::of(reply));
        }
        Some(())
    }

    fn pack(&self, round: u64, step: Step<&Bytes>) -> Bytes {
        codec::pack(&LinkRequest { link: self.number, round, step })
    }

    /// Sends a request immediately, and returns a future for the response.
    fn request<T: DeserializeOwned>(&self, frame: &[u8]) -> impl Future<Output = Result<T, LaneError>> {
        let encode = |buffer: &mut BytesMut| {
            ActorHeader { boot: self.to.boot, actor: LINK_ACTOR, message: MessageId(0) }.encode(buffer);
            buffer.extend_from_slice(frame);
        };
        let deadline = Deadline::after(REQUEST_WITHIN);
        let response = self.transport.send_request(&self.to.node, Service::Application, deadline, encode);
        async move {
            let response = response.await.unwrap_or(Err(LaneError::Lost { maybe_delivered: true }))?;
            codec::decode(&response, DATA_LEN_MAX).map_err(|_| LaneError::ReplyLost)
        }
    }

    /// Waits before a request is retried. Returns `None` if it must not be retried.
    async fn pause(&self, begun: Instant) -> Option<()> {
        self.check_member()?;
        tokio::time::sleep(RETRY_PAUSE).await;
        (begun.elapsed() < REPEAT_FOR).then_some(())
    }

    fn check_member(&self) -> Option<()> {
        self.is_member.load(Ordering::Relaxed).then_some(())
    }

    fn close(&self, reason: DropReason) {
        let Some(outbox) = self.outbox.lock().take() else { return };
        self.wake_offers.notify_one();
        for Unfinished { maybe_delivered, item } in outbox.close() {
            let outcome = if !maybe_delivered {
                AttemptResult::lost(CallError::NotReady, reason)
            } else if item.is_cast() && reason == DropReason::SenderStopped {
                // A cast in a mailbox is handled without its sender.
                AttemptResult::of(Ok(Bytes::new()))
            } else {
                AttemptResult::lost(CallError::Timeout { maybe_applied: true }, reason)
            };
            item.end(outcome);
        }
    }

    /// `None`: the link is closed.
    fn with_outbox<T>(&self, act: impl FnOnce(&mut Outbox<Pending>) -> T) -> Option<T> {
        self.outbox.lock().as_mut().map(|counted| act(&mut counted.outbox))
    }
}

/// Returns an extra delay before rejected messages are offered again. It grows with their size, because each offer
/// carries their bodies again.
fn pause_for(outbox: &Outbox<Pending>, rejected: &[u64]) -> Duration {
    let bytes: usize = rejected.iter().filter_map(|number| outbox.message(*number)).map(|it| it.bytes).sum();
    Duration::from_millis((bytes / REJECTED_BYTES_PER_MS) as u64)
}

fn offers<'a>(outbox: &'a Outbox<Pending>, batch: &[u64], is_repeated: bool) -> Vec<Offered<&'a Bytes>> {
    let now = Instant::now();
    let mut offers = Vec::with_capacity(batch.len());
    for &number in batch {
        let Some(Outgoing { actor, item, .. }) = outbox.message(number) else { continue };
        let (message, body, deadline) = item.content();
        // Let a retried call expire instead of running. Since the first attempt, later calls may have bypassed the link
        // and overtaken it.
        let within =
            deadline.map(|at| if is_repeated { Duration::ZERO } else { at.saturating_duration_since(now) });
        offers.push(Offered { number, actor: *actor, message: message.0, body, within });
    }
    offers
}
