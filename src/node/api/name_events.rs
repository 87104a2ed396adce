//! Events of registered names: new holders, changed values, released names and the reasons. A monitor follows one name.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;
use tumen_actors::names::registry::name_monitor::HolderEnd;
use tumen_core::NodeBoot;
use tumen_core::names::registry::directory::DirectoryEvent;
use tumen_core::names::{ActorAddress, FencingToken, Name, Reason};

use super::subscriptions::{News, sealed};
use crate::error::Result;
use crate::message::Message;
use crate::node::children::name_client::Registration;
use crate::node::handle::Node;
use crate::node::topics::subscription::Subscription;

/// An event about a registered name. A subscription receives only the events that happen after it starts.
/// [`Node::registered`] returns the names that already exist.
///
/// All nodes see the same events for a name, in the same order. However, a node that has fallen behind may receive a
/// complete copy of a name directory (a shard of the registry). It then reports only the differences, with
/// [`Reason::Normal`] for names that were released.
///
/// ```no_run
/// # use tumen::prelude::*;
/// # use tumen::names::NameEvent;
/// # async fn follow(node: Node) {
/// let mut news = node.subscribe::<NameEvent>();
/// while let Some(event) = news.next().await {
///     if let NameEvent::Unregistered { name, reason, .. } = event {
///         println!("{name} is gone: {reason}");
///     }
/// }
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NameEvent {
    /// An actor or a child now holds the name.
    Registered {
        /// The name.
        name: Name,
        /// Fencing token of the claim.
        fence: FencingToken,
        /// Node and boot on which the holder runs.
        node: NodeBoot,
        /// Number of the actor. It is unique for this boot of the node.
        actor: u64,
    },
    /// The public value of a name has changed.
    Updated {
        /// The name.
        name: Name,
        /// Fencing token of the claim.
        fence: FencingToken,
        /// The new value, as far as this node knows. `None` if no actor currently holds the name.
        value: Option<Bytes>,
    },
    /// The actor that held a name no longer holds it.
    Unregistered {
        /// The name.
        name: Name,
        /// Fencing token of the claim.
        fence: FencingToken,
        /// Node and boot on which the holder ran, if there was one.
        node: Option<NodeBoot>,
        /// The reason.
        reason: Reason,
        /// `true` if the name belongs to a child that will be restarted.
        goes_on: bool,
    },
    /// This subscriber was too slow, so events were dropped. Call [`Node::registered`] to get the current names.
    Missed {
        /// Number of events that were skipped.
        count: u64,
    },
}

/// The actor that held a name has exited. See [`Node::monitor`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Down {
    /// The name.
    pub name: Name,
    /// The reason. If this node had fallen far behind, it doesn't know the reason, and reports
    /// [`Reason::Normal`].
    pub reason: Reason,
    /// `true` if the name belongs to a child that is restarting or moving. If `false`, the monitor has been
    /// removed.
    pub will_restart: bool,
}

impl Message for Down {
    type Reply = ();

    fn name() -> &'static str {
        "tumen.down"
    }
}

impl Node {
    /// Monitors a name. The monitor reports each time that the actor with this name exits, on any node, until the name
    /// is released or this node stops. If the name is already free, that is reported immediately. Several exits since
    /// the last read are reported as one.
    ///
    /// In a worker, a child or an entity, use `cx.monitor` instead. For a ractor actor, use
    /// [`Subscription::forward_to`].
    ///
    /// # Errors
    /// [`Error::BadName`](crate::Error::BadName): the name is invalid.
    pub fn monitor(&self, name: impl AsRef<[u8]>) -> Result<Subscription<Down>> {
        let name = Name::new(name)?;
        let monitor = self.names().monitor_name(name.clone());
        let ends =
            stream::unfold(monitor, |mut monitor| async move { Some((monitor.next().await?, monitor)) });
        let downs = ends.map(move |HolderEnd { reason, will_restart }| Down {
            name: name.clone(),
            reason,
            will_restart,
        });
        let node = self.clone();
        Ok(Subscription::new(downs.take_until(async move {
            drop(node.ended().await);
        })))
    }
}

impl News for NameEvent {}

impl sealed::Source for NameEvent {
    fn subscribe(node: &Node) -> Subscription<Self> {
        let events = node.names().events();
        let node = node.clone();
        Subscription::new(stream::unfold((node, events), |(node, mut events)| async move {
            let event = next(&node, &mut events).await?;
            Some((event, (node, events)))
        }))
    }
}

async fn next(node: &Node, events: &mut broadcast::Receiver<Arc<DirectoryEvent>>) -> Option<NameEvent> {
    let received = tokio::select! {
        biased;
        received = events.recv() => received,
        _ = node.ended() => return None,
    };
    match received {
        Ok(change) => Some(to_event(node, &change)),
        Err(RecvError::Lagged(count)) => Some(NameEvent::Missed { count }),
        Err(RecvError::Closed) => None,
    }
}

fn to_event(node: &Node, change: &DirectoryEvent) -> NameEvent {
    match change {
        DirectoryEvent::Registered { name, claim_number, holder, .. } => {
            let ActorAddress { node, actor } = holder.clone();
            NameEvent::Registered { name: name.clone(), fence: *claim_number, node, actor }
        }
        DirectoryEvent::Updated { name, claim_number } => {
            let value = node.known_holder(name.as_bytes()).map(|Registration { value, .. }| value);
            NameEvent::Updated { name: name.clone(), fence: *claim_number, value }
        }
        DirectoryEvent::Unregistered {
            name, claim_number, holder, reason, will_restart: goes_on, ..
        } => NameEvent::Unregistered {
            name: name.clone(),
            fence: *claim_number,
            node: holder.as_ref().map(|holder| holder.node.clone()),
            reason: reason.clone(),
            goes_on: *goes_on,
        },
    }
}
