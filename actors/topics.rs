//! The users' own topics and groups. They use the data lane, so the cluster's own messages never wait behind them.
//!
//! ```text
//!  publish ─▶ decision logic, under one lock ─▶ queues of local subscribers
//!                 ▲        └─▶ one batch per subscribed node ─▶ data lane ─▶ that node's decision logic ─▶ queues
//!                 │                        ◀── acknowledged: next batch
//!                 └── sessions, membership view
//! ```
//!
//! At most one batch of messages is in flight to each node. The next batch carries all messages that were published in
//! the meantime, so a slow or dead node costs one bounded buffer. The exchange belongs to the node and is not an actor:
//! the thread that publishes or receives a message also delivers it.

mod first_lists;
mod group_watch;
mod groups;
mod member_feed;
mod rooms;
mod visibility;

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, ReentrantMutex};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};
use tokio::task::AbortHandle;
use tokio::time::Instant;
use tumen_core::SortedMap;
use tumen_core::cluster::topics::{Overflow, Presence, PublishError, PushOutcome, SubscriberId, Topic};
use tumen_core::ids::{NodeBoot, NodeName};
use tumen_core::names::Name;
use tumen_core::topics::{
    Action, Batch, BatchId, Config, Counts, Exchange as ExchangeLogic, Message, PublishReport, Retention,
    TopicInfo,
};

use self::first_lists::FirstLists;
pub use self::group_watch::GroupWatch;
pub use self::groups::GroupInfo;
use self::member_feed::Feeds;
pub use self::member_feed::{FeedEvent, MemberFeed};
pub use self::rooms::{ROOM_ENTRIES_MAX, RoomEntry};
use crate::caller::changes;
use crate::clock::Clock;
use crate::cluster::membership;
use crate::opaque::Opaque;
use crate::subscription::{self, SubscriberQueue, Unsubscribe};
use crate::transport::{Event, IncomingRequest, LaneError, Service, Transport};
use crate::{task, watch};

/// Timeout for the response to a batch. A closed session usually reveals a dead node sooner.
const REPLY_WITHIN: Duration = Duration::from_secs(10);

/// The response to a batch that cannot be applied. The sender then starts a new stream and announces everything again.
const RESTART_STREAM: &[u8] = &[1];

/// Event that a subscriber receives.
pub type SubscriptionEvent = subscription::SubscriptionEvent<Arc<Message>>;
/// Subscription to one topic. Dropping it unsubscribes.
pub type Subscription = subscription::Subscription<Arc<Message>>;

/// This node's part in the users' topics and groups. Cheap to clone.
#[derive(Clone)]
pub struct Exchange {
    shared: Arc<Opaque<ExchangeParts>>,
}

struct ExchangeParts {
    /// Taken before `inner`, and held until the batches are on their connections. So batches keep their order, and a
    /// subscriber doesn't continue while another thread still has its announcement. A failed send enters it again.
    sending: ReentrantMutex<()>,
    inner: Mutex<Inner>,
    /// The latest barrier that all nodes with a session have passed.
    passed_barrier: watch::Sender<u64>,
    transport: Transport,
    clock: Clock,
    /// Notified when a node may have capacity for more messages.
    room_available: Notify,
    /// Number of messages that were dropped because a subscriber was too slow.
    overflowed: AtomicU64,
    /// Runtime for timers. The result of a batch may arrive on a thread without a runtime.
    runtime: Handle,
}

struct Inner {
    logic: ExchangeLogic,
    queues: SortedMap<SubscriberId, Arc<SubscriberQueue<Arc<Message>>>>,
    last_subscriber: u64,
    count_requests: SortedMap<u64, mpsc::UnboundedSender<(NodeBoot, Option<u32>)>>,
    last_count_request: u64,
    /// Tasks that wait for this node's group members to exit.
    member_watches: SortedMap<(Name, u64), AbortHandle>,
    feeds: Feeds,
    first_lists: FirstLists,
    /// Number of this node's entries in all rooms.
    room_entries: usize,
    last_room_entry: u64,
    closed: bool,
}

/// Delivery counts of a message, as confirmed by the subscribed nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PublishAcks {
    /// Number of subscribers on this node that received the message.
    pub local: usize,
    /// Number of subscribers on other nodes that received the message, as reported by those nodes.
    pub remote: usize,
    /// Number of other nodes that responded.
    pub nodes: usize,
    /// The nodes that are known to have subscribers but did not respond in time. Their subscribers may have
    /// received the message.
    pub silent: Vec<NodeBoot>,
}

/// Counters of the exchange.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Figures {
    /// Topics with a known subscriber or retained value.
    pub topics: usize,
    /// Subscribers on this node.
    pub subscribers: usize,
    /// Groups with members.
    pub groups: usize,
    /// Group members on this node.
    pub members: usize,
    /// Published messages whose publisher still waits for confirmations.
    pub count_requests: usize,
    /// Counters of the decision logic.
    pub counts: Counts,
    /// Messages that were dropped because a subscriber on this node was too slow.
    pub overflowed: u64,
    /// The utilisation of the limits on retained values.
    pub retained_ratio: f64,
    /// This node's entries in all rooms.
    pub room_entries: usize,
    /// The utilisation of the limit on this node's entries in rooms.
    pub rooms_ratio: f64,
}

/// Work to do after the lock is released.
#[derive(Default)]
struct DeferredSends {
    batches: Vec<(NodeName, Arc<Batch>)>,
    retries: Vec<(NodeName, Duration)>,
}

impl Exchange {
    /// Creates the exchange of a node. It has no topics or groups yet.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn new(config: Config, this: NodeBoot, transport: Transport, clock: Clock) -> Self {
        let inner = Inner {
            logic: ExchangeLogic::new(config, this),
            queues: SortedMap::new(),
            last_subscriber: 0,
            count_requests: SortedMap::new(),
            last_count_request: 0,
            member_watches: SortedMap::new(),
            feeds: Feeds::default(),
            first_lists: FirstLists::default(),
            room_entries: 0,
            last_room_entry: 0,
            closed: false,
        };
        let shared = ExchangeParts {
            sending: ReentrantMutex::new(()),
            inner: Mutex::new(inner),
            passed_barrier: watch::Sender::new(0),
            transport,
            clock,
            room_available: Notify::new(),
            overflowed: AtomicU64::new(0),
            runtime: Handle::current(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Registers with the transport, and subscribes to session events.
    pub(crate) fn connect(&self, members: &membership::Members) {
        let shared = Arc::downgrade(&self.shared);
        let serve = move |batch: &mut Vec<IncomingRequest>| {
            if let Some(exchange) = Self::upgrade(&shared) {
                batch.drain(..).for_each(|incoming| exchange.receive_batch(incoming));
            }
        };
        self.shared.transport.serve(Service::Exchange, Arc::new(serve));
        self.serve_first_lists();

        let shared = Arc::downgrade(&self.shared);
        let known = members.clone();
        let listener = move |event| {
            let Some(exchange) = Self::upgrade(&shared) else { return };
            match event {
                Event::SessionUp { peer, session } => {
                    exchange.frame_first_list(&peer.info.id, || {
                        exchange.update(|logic| logic.handle_session_up(&peer.info.id, session));
                    });
                }
                Event::SessionDown { peer, session, .. } => {
                    exchange.update(|logic| logic.handle_session_down(&peer, session));
                    exchange.shared.inner.lock().first_lists.handle_session_down(&peer.node);
                    exchange.update_presence(&known);
                    exchange.shared.room_available.notify_waiters();
                }
                Event::ControlStalled { .. } | Event::Rejected { .. } | Event::DialFailed { .. } => {}
            }
        };
        members.sessions().subscribe("exchange", Arc::new(listener));
    }

    fn upgrade(shared: &Weak<Opaque<ExchangeParts>>) -> Option<Self> {
        shared.upgrade().map(|shared| Self { shared })
    }

    /// Drops the retained values of nodes that are gone, by the membership view.
    pub(crate) async fn follow(self, members: membership::Members) {
        let mut views = members.subscribe();
        while views.changed().await.is_ok() {
            self.update_presence(&members);
        }
    }

    fn update_presence(&self, members: &membership::Members) {
        let view = members.view();
        self.shared.inner.lock().logic.handle_view(|id| match view.node(&id.node) {
            Some(member) if member.id() != id => Presence::Unknown,
            Some(member) if member.state.is_alive() => Presence::Alive,
            Some(_) => Presence::Gone,
            None => Presence::Unknown,
        });
    }

    /// Publishes `body` to all subscribers on all nodes, without waiting for its delivery. It waits only while a subscribed
    /// node that still accepts batches has many messages queued. A retained message is also this node's current
    /// value, which later subscribers receive first.
    ///
    /// # Errors
    /// See [`PublishError`]. Nothing was published.
    pub async fn publish(
        &self,
        topic: &Topic,
        retention: impl Into<Retention>,
        body: Bytes,
    ) -> Result<PublishReport, PublishError> {
        let retention = retention.into();
        self.wait_for_room(topic).await;
        self.with_inner(|inner, deferred| {
            let (published, actions) = inner.logic.handle_publish(topic, retention, body, None)?;
            changes::add();
            self.perform(inner, actions, deferred);
            Ok(published)
        })
    }

    /// Publishes `body` to all subscribers on all nodes, and waits until each node has confirmed its number of deliveries.
    ///
    /// # Errors
    /// See [`PublishError`]. Nothing was published.
    pub async fn publish_confirmed(
        &self,
        topic: &Topic,
        body: Bytes,
        within: Duration,
    ) -> Result<PublishAcks, PublishError> {
        let deadline = Instant::now() + within;
        self.wait_for_room(topic).await;

        let (to, mut counts) = mpsc::unbounded_channel();
        let (count_request, local, listeners) = self.with_inner(|inner, deferred| {
            inner.last_count_request += 1;
            let count_request = inner.last_count_request;
            let listeners = inner.logic.subscribed_nodes(topic);
            let (published, actions) = inner.logic.handle_publish(topic, false, body, Some(count_request))?;
            changes::add();
            inner.count_requests.insert(count_request, to);
            self.perform(inner, actions, deferred);
            Ok((count_request, published.local, listeners))
        })?;
        let _guard = CountRequestGuard { exchange: self, count_request };

        let mut confirmed = PublishAcks { local, silent: listeners, ..PublishAcks::default() };
        let mut unknown = 0;
        while confirmed.silent.len() > unknown {
            let Ok(Some((node, count))) = tokio::time::timeout_at(deadline, counts.recv()).await else {
                break;
            };
            match count {
                Some(count) => {
                    confirmed.silent.retain(|silent| *silent != node);
                    confirmed.remote += count as usize;
                    confirmed.nodes += 1;
                }
                None => unknown += 1,
            }
        }
        Ok(confirmed)
    }

    /// Publishes `body` to the subscribers on this node, and returns their number.
    ///
    /// # Errors
    /// See [`PublishError`]. Nothing was published.
    pub fn publish_local(&self, topic: &Topic, body: Bytes) -> Result<usize, PublishError> {
        self.with_inner(|inner, deferred| {
            let (count, actions) = inner.logic.handle_publish_local(topic, body)?;
            changes::add();
            self.perform(inner, actions, deferred);
            Ok(count)
        })
    }

    /// Removes this node's retained value from `topic`.
    pub fn release(&self, topic: &Topic) {
        self.update(|logic| logic.handle_release(topic));
    }

    /// Subscribes to a topic. The subscriber first receives the current values, and then all messages in each publisher's
    /// order. The queue holds at most `queue_len_max` messages, and at least one; `overflow` decides what happens to further
    /// messages.
    pub fn subscribe(&self, topic: &Topic, queue_len_max: usize, overflow: Overflow) -> Subscription {
        let queue = Arc::new(SubscriberQueue::new(queue_len_max, overflow));
        let id = self.with_inner(|inner, deferred| {
            inner.last_subscriber += 1;
            let id = SubscriberId(inner.last_subscriber);
            if inner.closed {
                queue.close();
            } else {
                inner.queues.insert(id, Arc::clone(&queue));
                let actions = inner.logic.handle_subscribe(id, topic);
                self.perform(inner, actions, deferred);
            }
            id
        });
        Subscription::new(self.clone(), id, topic.clone(), queue)
    }

    /// Returns the topics with a known subscriber or retained value, sorted.
    pub fn topics(&self) -> Vec<TopicInfo> {
        self.shared.inner.lock().logic.topics().collect()
    }

    /// Returns the counters.
    pub fn figures(&self) -> Figures {
        let inner = self.shared.inner.lock();
        Figures {
            topics: inner.logic.topics().count(),
            subscribers: inner.queues.len(),
            groups: inner.logic.groups().count(),
            members: inner.member_watches.len(),
            count_requests: inner.count_requests.len(),
            counts: inner.logic.counts(),
            overflowed: self.shared.overflowed.load(Ordering::Relaxed),
            retained_ratio: inner.logic.retained_ratio(),
            room_entries: inner.room_entries,
            rooms_ratio: inner.room_entries as f64 / ROOM_ENTRIES_MAX as f64,
        }
    }

    /// Returns whether published messages are still in flight to other nodes.
    pub(crate) fn is_sending(&self) -> bool {
        self.shared.inner.lock().logic.is_sending(self.shared.clock.now())
    }

    /// Closes the exchange, because the node is stopping. Each subscription still yields its queued messages, and then
    /// closes.
    pub(crate) fn close(&self) {
        let mut inner = self.shared.inner.lock();
        inner.closed = true;
        std::mem::take(&mut inner.queues).into_values().for_each(|queue| queue.close());
        std::mem::take(&mut inner.member_watches).into_values().for_each(|watching| watching.abort());
        inner.count_requests.clear();
        inner.feeds.close();
    }

    /// Waits while a node that subscribes to `topic`, and still accepts batches, has many messages queued.
    async fn wait_for_room(&self, topic: &Topic) {
        // A busy publisher must yield to other tasks, among them those that send its messages.
        tokio::task::coop::consume_budget().await;
        loop {
            let room = self.shared.room_available.notified();
            tokio::pin!(room);
            room.as_mut().enable();
            let Some(until) = self.shared.inner.lock().logic.congested_until(topic) else { return };
            let wait = self.shared.clock.until(until);
            if wait.is_zero() {
                return;
            }
            // After a timeout the loop reads the state again.
            drop(tokio::time::timeout(wait, room).await);
        }
    }

    /// Handles a batch from another node.
    fn receive_batch(&self, incoming: IncomingRequest) {
        let from = incoming.from().clone();
        let IncomingRequest { body, reply, .. } = incoming;
        let response = self.with_inner(|inner, deferred| {
            let result = inner.logic.handle_batch(&from, body);
            result.map(|(response, actions)| {
                self.perform(inner, actions, deferred);
                response
            })
        });
        match response {
            Ok(response) => reply.send(&response),
            Err(error) => {
                tracing::warn!(%from, %error, "malformed batch of topics and groups dropped");
                reply.send(RESTART_STREAM);
            }
        }
    }

    fn update(&self, change: impl FnOnce(&mut ExchangeLogic) -> Vec<Action>) {
        self.with_inner(|inner, deferred| {
            let actions = change(&mut inner.logic);
            self.perform(inner, actions, deferred);

            let passed = inner.logic.passed_barrier();
            self.shared.passed_barrier.send_if_modified(|known| std::mem::replace(known, passed) != passed);
        });
    }

    /// Runs `action` under the lock, and does the deferred sends afterwards. A send may report its result immediately,
    /// on this thread.
    fn with_inner<T>(&self, action: impl FnOnce(&mut Inner, &mut DeferredSends) -> T) -> T {
        let _sending = self.shared.sending.lock();
        let mut deferred = DeferredSends::default();
        let mut inner = self.shared.inner.lock();
        let done = action(&mut inner, &mut deferred);
        for change in inner.logic.take_member_changes() {
            inner.feeds.send(change);
        }
        drop(inner);
        self.finish(deferred);
        done
    }

    fn finish(&self, deferred: DeferredSends) {
        for (to, batch) in deferred.batches {
            self.send_batch(&to, &batch);
        }
        for (to, after) in deferred.retries {
            let shared = Arc::downgrade(&self.shared);
            task::spawn_on(&self.shared.runtime, async move {
                tokio::time::sleep(after).await;
                if let Some(exchange) = Self::upgrade(&shared) {
                    exchange.retry(&to);
                }
            });
        }
    }

    fn retry(&self, to: &NodeName) {
        let _sending = self.shared.sending.lock();
        let now = self.shared.clock.now();
        let batch = self.shared.inner.lock().logic.handle_retry(now, to);
        if let Some(batch) = batch {
            self.send_batch(to, &batch);
        }
    }

    fn perform(&self, inner: &mut Inner, actions: Vec<Action>, deferred: &mut DeferredSends) {
        let mut removed: Vec<SubscriberId> = Vec::new();
        for action in actions {
            match action {
                Action::Deliver { to, event } => match inner.queues.get(&to).map(|queue| queue.push(event)) {
                    Some(PushOutcome::Stored) | None => {}
                    Some(PushOutcome::DroppedOldest) => {
                        self.shared.overflowed.fetch_add(1, Ordering::Relaxed);
                    }
                    Some(PushOutcome::Closed) => {
                        self.shared.overflowed.fetch_add(1, Ordering::Relaxed);
                        inner.queues.remove(&to);
                        removed.push(to);
                    }
                },
                Action::BatchReady(to) => {
                    let batch = inner.logic.take_batch(self.shared.clock.now(), &to);
                    deferred.batches.extend(batch.map(|batch| (to, batch)));
                }
                Action::SendExpress(to, batch) => deferred.batches.push((to, batch)),
                Action::RetryAfter(to, after) => deferred.retries.push((to, after)),
                Action::RecipientCount { count_request, node, count } => {
                    if let Some(publisher) = inner.count_requests.get(&count_request) {
                        // The publisher may have stopped waiting.
                        drop(publisher.send((node, count)));
                    }
                }
            }
        }

        for subscriber in removed {
            let actions = inner.logic.handle_unsubscribe(subscriber);
            self.perform(inner, actions, deferred);
        }
    }

    fn send_batch(&self, to: &NodeName, batch: &Batch) {
        let shared = Arc::downgrade(&self.shared);
        let id = batch.id();
        let node = to.clone();
        let encode = |buffer: &mut bytes::BytesMut| {
            batch.pieces().for_each(|piece| buffer.extend_from_slice(piece));
        };
        self.shared.transport.request(to, Service::Exchange, REPLY_WITHIN, encode, move |reply| {
            if let Some(exchange) = Self::upgrade(&shared) {
                exchange.handle_reply(&node, id, &reply);
            }
        });
    }

    fn handle_reply(&self, to: &NodeName, batch: BatchId, reply: &Result<Bytes, LaneError>) {
        match reply {
            Ok(reply) => self.update(|logic| logic.handle_reply(to, batch, reply)),
            Err(error) => {
                tracing::debug!(%to, %error, "batch of topics and groups failed");
                self.update(|logic| logic.handle_failed(to, batch, error.maybe_delivered()));
            }
        }
        self.shared.room_available.notify_waiters();
    }
}

/// A publisher that waits for confirmations. Dropping it removes the entry, also when the wait was cancelled.
struct CountRequestGuard<'a> {
    exchange: &'a Exchange,
    count_request: u64,
}

impl Drop for CountRequestGuard<'_> {
    fn drop(&mut self) {
        self.exchange.shared.inner.lock().count_requests.remove(&self.count_request);
    }
}

impl Unsubscribe for Exchange {
    fn unsubscribe(&self, id: SubscriberId) {
        self.with_inner(|inner, deferred| {
            inner.queues.remove(&id);
            let actions = inner.logic.handle_unsubscribe(id);
            self.perform(inner, actions, deferred);
        });
    }
}

impl fmt::Debug for Exchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Exchange")
            .field("subscriptions", &self.shared.inner.lock().queues.len())
            .finish_non_exhaustive()
    }
}
