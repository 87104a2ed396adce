//! The cluster's own topics, over the transport's control lane.
//!
//! ```text
//!  publish ─▶ Topics (core, under one lock) ─▶ queues of local subscribers
//!                 ▲                    └─────▶ Transport, all sessions
//!                 ├── Transport: packets, sessions
//!                 └── PubSub, the actor: the view, the timer
//! ```
//!
//! [`Hub`] belongs to the node, so subscriptions and retained values survive a crash of the actor. No message waits in a
//! mailbox, because mailboxes are unbounded. All messages are sent and delivered under one lock, so they arrive in the order
//! in which they were published.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::task::AbortHandle;
use tumen_core::SortedMap;
use tumen_core::cluster::topics::{
    self, Action, Message, Overflow, Presence, PublishError, SubscriberId, Topic, Topics,
};
use tumen_core::ids::{NodeBoot, NodeName};
use tumen_core::time::MonotonicTime;

use super::membership::Members;
use crate::actor_port::ActorPort;
use crate::clock::Clock;
use crate::maintenance_timer;
use crate::subscription::{self, SubscriberQueue, Unsubscribe};
use crate::task;
use crate::transport::{Channel, Event, Session, Transport};

/// Event that a subscriber receives.
pub type TopicEvent = subscription::SubscriptionEvent<Message>;
/// Subscription to one topic. Dropping it unsubscribes.
pub type Subscription = subscription::Subscription<Message>;

/// Publishes and subscribes for a node. Cheap to clone; it belongs to the node.
#[derive(Clone)]
pub struct Hub {
    inner: Arc<Mutex<Inner>>,
    transport: Transport,
    clock: Clock,
    port: ActorPort<PubSubMsg>,
}

struct Inner {
    topics: Topics,
    queues: SortedMap<SubscriberId, Arc<SubscriberQueue<Message>>>,
    last_subscriber: u64,
    closed: bool,
}

impl Hub {
    /// Creates the hub of a node. It has no topics yet.
    pub fn new(me: NodeBoot, transport: Transport, clock: Clock) -> Self {
        // The clock distinguishes two hubs of the same boot: the later one has the greater number.
        let topics = Topics::new(me, clock.now().as_nanos());
        let inner = Inner { topics, queues: SortedMap::new(), last_subscriber: 0, closed: false };
        Self { inner: Arc::new(Mutex::new(inner)), transport, clock, port: ActorPort::default() }
    }

    /// Publishes `body` to all present subscribers, on all nodes that have a session with this one.
    ///
    /// # Errors
    /// See [`PublishError`].
    pub fn publish(&self, topic: &Topic, body: Bytes) -> Result<(), PublishError> {
        self.publish_with(topic, false, body)
    }

    /// Publishes `body` and retains it as this node's current value. Later subscribers receive it first. It stays until the
    /// next one, until [`Self::release`], or until this node is gone.
    ///
    /// # Errors
    /// See [`PublishError`].
    pub fn retain(&self, topic: &Topic, body: Bytes) -> Result<(), PublishError> {
        self.publish_with(topic, true, body)
    }

    /// Removes this node's retained value from `topic`.
    pub fn release(&self, topic: &Topic) {
        let mut inner = self.inner.lock();
        let actions = inner.topics.handle_release(topic);
        self.run_actions(&mut inner, actions);
    }

    /// Subscribes to a topic. The subscriber first receives the current values, and then all messages in order. The queue
    /// holds at most `queue_len_max` messages, and at least one. A further message replaces the oldest one.
    pub fn subscribe(&self, topic: &Topic, queue_len_max: usize) -> Subscription {
        let mut inner = self.inner.lock();
        inner.last_subscriber += 1;
        let id = SubscriberId(inner.last_subscriber);
        let queue = Arc::new(SubscriberQueue::new(queue_len_max, Overflow::DropOldest));
        if inner.closed {
            queue.close();
        } else {
            inner.queues.insert(id, Arc::clone(&queue));
            let actions = inner.topics.handle_subscribe(id, topic);
            self.run_actions(&mut inner, actions);
        }
        Subscription::new(self.clone(), id, topic.clone(), queue)
    }

    /// Returns the current values on `topic`, without subscribing.
    pub fn current(&self, topic: &Topic) -> Vec<Message> {
        self.inner.lock().topics.current(topic).cloned().collect()
    }

    /// Returns the number of nodes that messages reach now.
    pub fn peer_count(&self) -> usize {
        self.inner.lock().topics.peers().count()
    }

    /// Returns the number of subscriptions on this node.
    pub fn subscription_count(&self) -> usize {
        self.inner.lock().queues.len()
    }

    /// Closes the hub, because the node is stopping. Each subscription still yields its queued messages, and then
    /// closes.
    pub fn close(&self) {
        let mut inner = self.inner.lock();
        inner.closed = true;
        let queues = std::mem::take(&mut inner.queues);
        for (id, queue) in queues {
            queue.close();
            inner.topics.handle_unsubscribe(id);
        }
    }

    fn publish_with(&self, topic: &Topic, retain: bool, body: Bytes) -> Result<(), PublishError> {
        let mut inner = self.inner.lock();
        let actions = inner.topics.handle_publish(topic, retain, body)?;
        self.run_actions(&mut inner, actions);
        Ok(())
    }

    fn update_presence(&self, members: &Members) {
        let view = members.view();
        let presence = |node: &NodeName| match view.node(node) {
            Some(seen) if seen.state.is_alive() => Presence::Alive,
            Some(_) => Presence::Gone,
            None => Presence::Unknown,
        };
        self.inner.lock().topics.handle_view(presence);
    }

    fn update_topics(&self, change: impl FnOnce(&mut Topics) -> Vec<Action>) {
        let mut inner = self.inner.lock();
        let actions = change(&mut inner.topics);
        self.run_actions(&mut inner, actions);
    }

    fn run_actions(&self, inner: &mut Inner, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Deliver { to, message } => {
                    if let Some(queue) = inner.queues.get(&to) {
                        queue.push(topics::Event::Message(message));
                    }
                }
                Action::Send { to, topic, packet } => self.send(inner, &to, topic.as_ref(), &packet),
                Action::Broadcast { topic, packet } => {
                    let peers: Vec<_> = inner.topics.peers().cloned().collect();
                    peers.iter().for_each(|to| self.send(inner, to, Some(&topic), &packet));
                }
                // Without an actor there is no retry to schedule. The next instance handles all sessions again.
                Action::WakeAt(moment) => {
                    self.port.cast(PubSubMsg::WakeAt(moment));
                }
            }
        }
    }

    fn send(&self, inner: &mut Inner, to: &NodeName, topic: Option<&Topic>, packet: &Bytes) {
        let Err(error) = self.transport.cast(to, Channel::Topic, packet) else { return };
        tracing::debug!(%to, %error, "topic message not sent");
        if let Some(topic) = topic {
            let actions = inner.topics.handle_unsent(self.clock.now(), to, topic);
            // This recursion is safe, because a message that could not be sent only schedules a retry.
            self.run_actions(inner, actions);
        }
    }
}

impl Unsubscribe for Hub {
    fn unsubscribe(&self, id: SubscriberId) {
        let mut inner = self.inner.lock();
        inner.queues.remove(&id);
        inner.topics.handle_unsubscribe(id);
    }
}

impl fmt::Debug for Hub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hub").field("subscriptions", &self.inner.lock().queues.len()).finish_non_exhaustive()
    }
}

/// Message to the actor.
#[derive(Debug)]
pub enum PubSubMsg {
    /// The view changed.
    ViewChanged,
    /// Start a timer for this time.
    WakeAt(MonotonicTime),
    /// The timer has fired.
    Wake,
}

crate::supervision::counted_message!(PubSubMsg);

/// The actor. It registers itself with [`Hub`].
pub struct PubSub {
    hub: Hub,
    members: Members,
}

impl PubSub {
    /// Creates the actor for `hub` and `members`.
    pub fn new(hub: Hub, members: Members) -> Self {
        Self { hub, members }
    }

    /// Subscribes the hub to packets and sessions. Sessions that are up arrive first.
    fn listen(&self) {
        let hub = self.hub.clone();
        let handler = move |session: &Session, packet: Bytes| {
            hub.update_topics(|topics| {
                topics.handle_packet(&session.peer, &packet).unwrap_or_else(|error| {
                    tracing::debug!(from = %session.peer, %error, "malformed topic message dropped");
                    Vec::new()
                })
            });
        };
        self.hub.transport.on_control(Channel::Topic, Arc::new(handler));

        let hub = self.hub.clone();
        let members = self.members.clone();
        let listener = move |event| match event {
            Event::SessionUp { peer, .. } => {
                hub.update_topics(|topics| topics.handle_session_up(&peer.info.id));
            }
            Event::SessionDown { peer, .. } => {
                hub.inner.lock().topics.handle_session_down(&peer);
                hub.update_presence(&members);
            }
            Event::ControlStalled { .. } | Event::Rejected { .. } | Event::DialFailed { .. } => {}
        };
        self.hub.inner.lock().topics.handle_sessions_lost();
        self.members.sessions().subscribe("pubsub", Arc::new(listener));
    }
}

/// State of the actor.
#[derive(Debug)]
pub struct PubSubState {
    waking: Option<AbortHandle>,
    watching: AbortHandle,
}

#[cfg_attr(feature = "async-trait", ractor::async_trait)]
impl Actor for PubSub {
    type Msg = PubSubMsg;
    type State = PubSubState;
    type Arguments = ();

    async fn pre_start(
        &self,
        myself: ActorRef<PubSubMsg>,
        (): (),
    ) -> Result<PubSubState, ActorProcessingErr> {
        self.hub.port.attach(myself.clone());
        self.listen();
        let mut views = self.members.subscribe();
        let watching = task::spawn(async move {
            while views.changed().await.is_ok() && myself.cast(PubSubMsg::ViewChanged).is_ok() {}
        });
        Ok(PubSubState { waking: None, watching: watching.abort_handle() })
    }

    async fn handle(
        &self,
        myself: ActorRef<PubSubMsg>,
        message: PubSubMsg,
        state: &mut PubSubState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            PubSubMsg::ViewChanged => self.hub.update_presence(&self.members),
            PubSubMsg::WakeAt(moment) => {
                state.waking.take().inspect(AbortHandle::abort);
                let wait = self.hub.clock.until(moment);
                let waking = task::spawn(async move {
                    maintenance_timer::sleep(wait).await;
                    // If the actor has exited, its next instance starts its own timer.
                    drop(myself.cast(PubSubMsg::Wake));
                });
                state.waking = Some(waking.abort_handle());
            }
            PubSubMsg::Wake => {
                let now = self.hub.clock.now();
                self.hub.update_topics(|topics| topics.handle_timer(now));
            }
        }
        Ok(())
    }

    async fn post_stop(
        &self,
        _myself: ActorRef<PubSubMsg>,
        state: &mut PubSubState,
    ) -> Result<(), ActorProcessingErr> {
        state.waking.take().inspect(AbortHandle::abort);
        state.watching.abort();
        Ok(())
    }
}
