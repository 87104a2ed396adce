//! The events in the form in which earlier versions delivered them: as the JSON of `GET /events`, with text in place of ids.
#![allow(deprecated, reason = "this is the deprecated form")]

use futures_util::StreamExt;

use super::subscriptions::{News, sealed};
use crate::node::handle::Node;
use crate::node::health::cluster_event::ClusterEvent;
use crate::node::topics::subscription::Subscription;
use crate::reports::events::Event;

/// An event of a node, for [`Builder::on_event`](crate::Builder::on_event) and [`Node::subscribe`].
#[doc(hidden)]
#[deprecated(note = "use `ClusterEvent`, which has ids in place of text")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventRecord {
    /// Number of the event, as [`ClusterEvent::number`].
    pub number: Option<u64>,
    /// The event.
    pub event: Event,
}

impl EventRecord {
    pub(crate) fn of(event: &ClusterEvent) -> Self {
        Self { number: event.number, event: Event::from(&event.kind) }
    }
}

impl News for EventRecord {}

impl sealed::Source for EventRecord {
    fn subscribe(node: &Node) -> Subscription<Self> {
        Subscription::new(node.subscribe::<ClusterEvent>().map(|event| Self::of(&event)))
    }
}
