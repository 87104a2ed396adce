//! A subscriber's end of a topic, on the control lane or the data lane.

use std::fmt;
use std::sync::Arc;

use futures_util::stream::{self, Stream};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tumen_core::cluster::topics::{Event, Overflow, PushOutcome, Queue, SubscriberId, Topic};
use tumen_core::ids::NodeBoot;

/// Event that a subscriber receives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubscriptionEvent<M> {
    /// A message was published.
    Message(M),
    /// Messages of `publisher` did not arrive on this node. Only the users' topics report this.
    Missed {
        /// The publisher of the missing messages.
        publisher: NodeBoot,
        /// Number of missing messages.
        count: u64,
    },
    /// Messages were dropped before the next one, because this subscriber was too slow.
    Overflowed {
        /// Number of dropped messages.
        count: u64,
    },
}

/// Provider of topics, from which a subscription removes itself.
pub(crate) trait Unsubscribe: Send + Sync {
    fn unsubscribe(&self, id: SubscriberId);
}

/// Subscription to one topic. Dropping it unsubscribes.
pub struct Subscription<M> {
    provider: Box<dyn Unsubscribe>,
    id: SubscriberId,
    topic: Topic,
    queue: Arc<SubscriberQueue<M>>,
}

/// The subscription is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the subscription ended: the node stopped, or this subscriber was too slow")]
pub struct SubscriptionEnded;

impl<M> Subscription<M> {
    pub(crate) fn new(
        provider: impl Unsubscribe + 'static,
        id: SubscriberId,
        topic: Topic,
        queue: Arc<SubscriberQueue<M>>,
    ) -> Self {
        Self { provider: Box::new(provider), id, topic, queue }
    }

    /// Waits for the next event. Returns `None` if the subscription is closed, because the node has stopped or this
    /// subscriber was too slow for its queue. This method is cancel safe: a dropped future loses no event.
    pub async fn recv(&mut self) -> Option<SubscriptionEvent<M>> {
        loop {
            match self.try_recv() {
                Ok(Some(event)) => return Some(event),
                // An event that is pushed before this wait begins leaves a permit, so the wait returns immediately.
                Ok(None) => self.queue.pushed.notified().await,
                Err(SubscriptionEnded) => return None,
            }
        }
    }

    /// Returns the next event if one is queued.
    ///
    /// # Errors
    /// [`SubscriptionEnded`]: the subscription has ended.
    pub fn try_recv(&mut self) -> Result<Option<SubscriptionEvent<M>>, SubscriptionEnded> {
        let mut queue = self.queue.events.lock();
        let count = queue.take_missed();
        if count > 0 {
            return Ok(Some(SubscriptionEvent::Overflowed { count }));
        }
        match queue.pop() {
            Some(Event::Message(message)) => Ok(Some(SubscriptionEvent::Message(message))),
            Some(Event::Missed { publisher, count }) => {
                Ok(Some(SubscriptionEvent::Missed { publisher, count }))
            }
            None if queue.is_closed() => Err(SubscriptionEnded),
            None => Ok(None),
        }
    }

    /// The topic.
    pub const fn topic(&self) -> &Topic {
        &self.topic
    }

    /// Returns the number of queued events.
    pub fn len(&self) -> usize {
        self.queue.events.lock().len()
    }

    /// Returns true if no event is queued.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the events as a stream, which ends with the subscription.
    pub fn into_stream(self) -> impl Stream<Item = SubscriptionEvent<M>> + Send
    where
        M: Send + 'static,
    {
        stream::unfold(self, async |mut subscription| Some((subscription.recv().await?, subscription)))
    }
}

impl<M> Drop for Subscription<M> {
    fn drop(&mut self) {
        self.provider.unsubscribe(self.id);
    }
}

impl<M> fmt::Debug for Subscription<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription")
            .field("topic", &self.topic)
            .field("waiting", &self.len())
            .finish_non_exhaustive()
    }
}

/// Queue of one subscriber.
pub(crate) struct SubscriberQueue<M> {
    events: Mutex<Queue<Event<M>>>,
    pushed: Notify,
}

impl<M> SubscriberQueue<M> {
    pub(crate) fn new(queue_len_max: usize, overflow: Overflow) -> Self {
        Self { events: Mutex::new(Queue::new(queue_len_max, overflow)), pushed: Notify::new() }
    }

    pub(crate) fn push(&self, event: Event<M>) -> PushOutcome {
        let pushed = self.events.lock().push(event);
        self.pushed.notify_one();
        pushed
    }

    pub(crate) fn close(&self) {
        self.events.lock().close();
        self.pushed.notify_one();
    }
}
