//! The receiving end of other nodes' [links](super::links). It keeps at most one result for each message that their outboxes hold.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tumen_core::SortedMap;
use tumen_core::ids::NodeBoot;
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use super::cast_batch::{CastBatch, Source, Stub};
use super::direct_casts::DirectCast;
use super::dropped::DropReason;
use super::frames::{Ended, EndedRange, HOLD_MAX, LinkRequest, Offered, REPEAT_FOR, Step};
use crate::calls::body::Body;
use crate::calls::delivery::{AttemptOutcome, Delivery, has_fields};
use crate::calls::mailbox::Mailbox;
use crate::cluster::LeaseGuard;
use crate::names::children::child::Arrival;
use crate::names::registry::local_actors::{LocalActors, MailboxPermit};
use crate::names::registry::table::NameTable;
use crate::overload::queue_budget::QueueStep;
use crate::transport::{DATA_LEN_MAX, Deadline, IncomingRequest, Responder, ServeError};
use crate::{codec, task};

/// How long the link from a node that is no longer a member is kept after its last request.
const KEPT_FOR: Duration = REPEAT_FOR.saturating_mul(5);
/// A response takes no further results once it has reached this many bytes.
const RESPONSE_LEN: usize = 1 << 20;

/// The newest link of each sender.
pub(super) struct Arrivals {
    table: NameTable,
    actors: LocalActors,
    lease_guard: LeaseGuard,
    links: Mutex<SortedMap<NodeBoot, KnownLink>>,
}

struct KnownLink {
    link: Arc<Inbound>,
    used_at: Instant,
}

pub(super) struct Inbound {
    from: NodeBoot,
    number: u64,
    table: NameTable,
    lease_guard: LeaseGuard,
    last_offer: Mutex<LastResponse>,
    last_collection: Mutex<LastResponse>,
    ended: Mutex<VecDeque<EndedRange>>,
    has_ended: Notify,
    /// Number of the link's messages that are unfinished.
    open: AtomicUsize,
}

#[derive(Default)]
struct LastResponse {
    round: u64,
    frame: Bytes,
}

impl Arrivals {
    pub(super) fn new(table: NameTable, actors: LocalActors, lease_guard: LeaseGuard) -> Self {
        Self { table, actors, lease_guard, links: Mutex::default() }
    }

    pub(super) fn serve(&self, request: IncomingRequest) {
        let from = request.from().clone();
        let IncomingRequest { body, reply, .. } = request;
        let Ok(LinkRequest { link, round, step }) = codec::decode(&body, DATA_LEN_MAX) else {
            tracing::warn!(%from, "malformed batch of casts dropped");
            return reply.fail(ServeError::NotServed);
        };
        let Some(link) = self.link(&from, link) else { return reply.fail(ServeError::NotServed) };
        match step {
            Step::Offer(batch) => {
                link.last_offer.lock().answer(round, reply, || codec::pack(&self.admit(&link, batch)));
            }
            Step::Unused => reply.fail(ServeError::NotServed),
            Step::Collect => drop(task::spawn(link.collect(round, reply))),
        }
    }

    /// Forgets the links of nodes that are gone.
    pub(super) fn handle_snapshot(&self) {
        self.links.lock().retain(|from, known| {
            known.used_at.elapsed() < KEPT_FOR || known.link.is_in_use() || self.table.is_member(from)
        });
    }

    pub(super) fn has_casts_without_sender(&self) -> bool {
        self.links.lock().iter().any(|(from, known)| known.link.is_in_use() && !self.table.is_member(from))
    }

    /// `None`: the sender has a newer link.
    fn link(&self, from: &NodeBoot, number: u64) -> Option<Arc<Inbound>> {
        let mut links = self.links.lock();
        if let Some(known) = links.get_mut(from).filter(|known| known.link.number >= number) {
            known.used_at = Instant::now();
            return (known.link.number == number).then(|| Arc::clone(&known.link));
        }
        let link = Arc::new(Inbound {
            from: from.clone(),
            number,
            table: self.table.clone(),
            lease_guard: self.lease_guard.clone(),
            last_offer: Mutex::default(),
            last_collection: Mutex::default(),
            ended: Mutex::default(),
            has_ended: Notify::new(),
            open: AtomicUsize::new(0),
        });
        links.insert(from.clone(), KnownLink { link: Arc::clone(&link), used_at: Instant::now() });
        Some(link)
    }

    /// Puts messages into their mailboxes, and returns the numbers of those that the sender has to offer again.
    fn admit(&self, link: &Arc<Inbound>, batch: Vec<Offered>) -> Vec<u64> {
        link.open.fetch_add(batch.len(), Ordering::Relaxed);
        let mut rejected = Vec::new();
        let mut rejecting_actors = BTreeSet::new();
        let now = Instant::now();
        let has_lease = self.lease_guard.is_open();
        let mut batch = VecDeque::from(batch);
        while let Some(&Offered { number, actor, within, .. }) = batch.front() {
            if has_lease && !rejecting_actors.contains(&actor) && self.admit_casts(link, actor, &mut batch) {
                continue;
            }

            let Some(offered) = batch.pop_front() else { break };
            if rejecting_actors.contains(&actor) {
                rejected.push(number);
                continue;
            }
            if within == Some(Duration::ZERO) {
                link.end(number, Err(CallError::Timeout { maybe_applied: false }));
                continue;
            }

            let deadline = within.map(|within| Deadline::after(within).instant());
            match self.actors.admit(
                actor,
                deadline,
                QueueStep::Receive,
                offered.body.len(),
                &self.lease_guard,
            ) {
                Ok(admission) => Arc::clone(link).deliver(admission, offered, deadline, now),
                Err(reason) if deadline.is_some() || matches!(reason, CallError::Fenced { .. }) => {
                    if reason == CallError::Overloaded {
                        self.actors.count_rejection(
                            actor,
                            MessageId(offered.message),
                            self.lease_guard.actor_tracker(),
                        );
                    }
                    link.end(number, Err(reason));
                }
                Err(_) => {
                    rejecting_actors.insert(actor);
                    rejected.push(number);
                }
            }
        }
        link.open.fetch_sub(rejected.len(), Ordering::Relaxed);
        rejected
    }

    /// Moves the leading messages into a child's inbox, as long as they are plain casts for that child and there is
    /// capacity. Returns whether it took any.
    fn admit_casts(&self, link: &Arc<Inbound>, actor: u64, offers: &mut VecDeque<Offered>) -> bool {
        let rejected = self.actors.with_inbox(actor, |inbox, mailbox| {
            let is_plain =
                |it: &Offered| it.actor == actor && it.within.is_none() && !has_fields(MessageId(it.message));
            let actor_tracker = self.lease_guard.actor_tracker();
            let count = offers
                .iter()
                .take_while(|it| is_plain(it) && mailbox.grow(it.body.len(), actor_tracker))
                .count();
            if count == 0 {
                return None;
            }

            let mut fill = |batch: &mut CastBatch| {
                for Offered { number, message, body, .. } in offers.drain(..count) {
                    // The sender keeps whatever is needed for a retry.
                    let cast = DirectCast {
                        message: MessageId(message),
                        body: Body::Encoded(body),
                        is_idempotent: false,
                        shard: None,
                    };
                    batch.push(Stub::Number(number), cast);
                }
            };
            Some(inbox.put_with(|last| match last {
                Some(Arrival::Casts(last)) if last.is_from_link(link) => {
                    fill(last);
                    None
                }
                _ => {
                    let mut batch = CastBatch::new(Source::Link(Arc::clone(link)), mailbox);
                    fill(&mut batch);
                    Some(Arrival::Casts(batch))
                }
            }))
        });
        rejected.is_some()
    }
}

impl Inbound {
    fn is_in_use(&self) -> bool {
        self.open.load(Ordering::Relaxed) > 0
    }

    fn deliver(
        self: Arc<Self>,
        admission: MailboxPermit,
        offered: Offered,
        deadline: Option<Instant>,
        now: Instant,
    ) {
        let Offered { number, message, body, .. } = offered;
        let message = MessageId(message);
        let actor_tracker = self.lease_guard.actor_tracker().clone();
        if let Some(deadline) = deadline {
            let callback = Box::new(move |outcome: AttemptOutcome| self.end(number, outcome.into_reply()));
            let mut delivery = Delivery::with_callback(message, body, deadline, callback);
            delivery.arrived_at = Some(now);
            return admission.deliver(delivery, &actor_tracker);
        }
        let mailbox = admission.mailbox();
        let callback = Box::new(move |outcome: AttemptOutcome| {
            self.end_cast(number, outcome.into_reply().map(drop), &mailbox);
        });
        admission.deliver(Delivery::cast(message, body, now, callback), &actor_tracker);
    }

    pub(super) fn end_cast(&self, number: u64, result: Result<(), CallError>, mailbox: &Mailbox) {
        // A sender that is gone neither counts the cast, nor sends it to the next instance.
        if let Err(err) = &result
            && !self.table.is_member(&self.from)
            && let Some(receiver) = mailbox.owner()
        {
            let reason = if err.is_safe_to_retry() { DropReason::SenderStopped } else { DropReason::of(err) };
            reason.count(self.lease_guard.actor_tracker(), &receiver);
        }
        self.end(number, result.map(|()| Bytes::new()));
    }

    fn end(&self, number: u64, reply: Reply) {
        self.open.fetch_sub(1, Ordering::Relaxed);
        let reply = reply.map_err(CallError::for_peer);

        let mut ended = self.ended.lock();
        if let Some(last) = ended.back_mut()
            && reply.as_ref().is_ok_and(Bytes::is_empty)
            && number.checked_sub(last.first.number) == Some(u64::from(last.followers) + 1)
        {
            last.followers += 1;
            return;
        }
        ended.push_back(EndedRange { first: Ended { number, reply }, followers: 0 });
        drop(ended);
        self.has_ended.notify_waiters();
    }

    async fn collect(self: Arc<Self>, round: u64, reply: Responder) {
        let has_ended = self.has_ended.notified();
        let is_new = self.last_collection.lock().round < round;
        if is_new && self.ended.lock().is_empty() {
            let _ = tokio::time::timeout(HOLD_MAX, has_ended).await;
        }
        self.last_collection.lock().answer(round, reply, || codec::pack(&self.take_ended()));
    }

    fn take_ended(&self) -> Vec<EndedRange> {
        let mut ended = self.ended.lock();
        let mut taken = Vec::new();
        let mut len = 0;
        while len < RESPONSE_LEN
            && let Some(mut next) = ended.pop_front()
        {
            let next_len = codec::packed_len(&next);
            // A result that is too long for any response would block all later results.
            if next_len > DATA_LEN_MAX - 2 * RESPONSE_LEN {
                next.first.reply = Err(CallError::WorkerFailed("its reply is too long".into()));
            }
            len += next_len;
            taken.push(next);
        }
        taken
    }
}

impl LastResponse {
    /// Performs a request only once, however often it arrives. The sender no longer waits for an earlier round.
    fn answer(&mut self, round: u64, reply: Responder, carry_out: impl FnOnce() -> Bytes) {
        if round > self.round {
            *self = Self { round, frame: carry_out() };
        }
        if round == self.round {
            reply.send(&self.frame);
        }
    }
}
