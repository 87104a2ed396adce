//! The types that [`Node::subscribe`] delivers, and the source of each.

use futures_util::stream;
use tumen_actors::cluster::pubsub;
use tumen_actors::node::ConfigWriteStep;
use tumen_actors::task;

use crate::node::configuration::cluster_wide::{ConfigEvent, ConfigWriteEvent};
use crate::node::handle::Node;
use crate::node::health::cluster_event::ClusterEvent;
use crate::node::health::events::delivery::numbered_event;
use crate::node::topics::subscription::{AssignmentsUpdated, Subscription};

/// Number of reports that can wait for a slow subscriber.
const REPORTS_LEN: usize = 1024;

/// A type of event for [`Node::subscribe`].
pub trait News: Sized + Send + sealed::Source {}

pub(super) mod sealed {
    use crate::node::handle::Node;
    use crate::node::topics::subscription::Subscription;

    pub trait Source: Sized {
        fn subscribe(node: &Node) -> Subscription<Self>;
    }
}

/// # The cluster
impl Node {
    /// Subscribes to events of one type from now on.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn follow(node: Node) {
    /// let mut updates = node.subscribe::<AssignmentsUpdated>(); // the present one first, then each in order
    /// while let Some(AssignmentsUpdated { snapshot, .. }) = updates.next().await {
    ///     println!("version {}", snapshot.version);
    /// }
    /// # }
    /// ```
    pub fn subscribe<T: News>(&self) -> Subscription<T> {
        T::subscribe(self)
    }

    /// Sends events of one type to your own actor, in order, until the actor exits or the node stops. The
    /// mailbox of a ractor actor is unbounded, so your actor must keep up with the events.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// use tumen::ractor::{self, ActorRef};
    ///
    /// struct Rebalanced(AssignmentsUpdated);
    /// impl ractor::Message for Rebalanced {}
    ///
    /// fn follow(node: &Node, actor: &ActorRef<Rebalanced>) {
    ///     node.subscribe_actor::<AssignmentsUpdated, _>(actor, Rebalanced);
    /// }
    /// ```
    ///
    /// # Panics
    /// The method was called outside a tokio runtime.
    pub fn subscribe_actor<T: News + 'static, M: ractor::Message>(
        &self,
        actor: &ractor::ActorRef<M>,
        into: impl Fn(T) -> M + Send + 'static,
    ) {
        let node = self.clone();
        let sent = self.subscribe::<T>().send_all(actor.clone(), into);
        task::spawn(async move {
            tokio::select! {
                biased;
                () = sent => {}
                _ = node.ended() => {}
            }
        });
    }
}

impl News for AssignmentsUpdated {}

impl sealed::Source for AssignmentsUpdated {
    fn subscribe(node: &Node) -> Subscription<Self> {
        Subscription::of_snapshots(node.runtime())
    }
}

impl News for ClusterEvent {}

impl sealed::Source for ClusterEvent {
    /// Subscribes to future events, without those of names and children. [`NameEvent`](crate::names::NameEvent) contains these.
    fn subscribe(node: &Node) -> Subscription<Self> {
        let listener = node.event_log().listen_after(node.event_log().newest());
        Subscription::new(stream::unfold((node.clone(), listener), |(node, mut listener)| async move {
            let (number, kind) = tokio::select! {
                biased;
                numbered = listener.next() => numbered?,
                _ = node.ended() => return None,
            };
            Some((numbered_event(number, kind), (node, listener)))
        }))
    }
}

impl News for ConfigEvent {}

impl sealed::Source for ConfigEvent {
    fn subscribe(node: &Node) -> Subscription<Self> {
        node.cluster_config().watch("")
    }
}

impl News for ConfigWriteEvent {}

impl sealed::Source for ConfigWriteEvent {
    fn subscribe(node: &Node) -> Subscription<Self> {
        let reports = node.runtime().config_write_steps(REPORTS_LEN);
        Subscription::new(stream::unfold(reports, |mut reports| async move {
            loop {
                // Missed reports are skipped. No decision depends on them.
                let pubsub::TopicEvent::Message(message) = reports.recv().await? else { continue };
                if let Some(report) = ConfigWriteStep::read(&message) {
                    return Some((ConfigWriteEvent { by: message.publisher, report }, reports));
                }
            }
        }))
    }
}
