//! Sending messages to many receivers, on all nodes. A [`Topic`](crate::Topic) publishes values to its subscribers, and a
//! [`Group`](crate::Group) calls its members. [`Presence`] lists who is online.
//!
//! ```no_run
//! use tumen::TopicEvent;
//!
//! # async fn follow(node: tumen::Node) -> tumen::Result<()> {
//! let prices = node.topic::<u64>("prices")?;
//! let mut subscription = prices.subscribe();
//! prices.publish(&250).await?;
//! assert!(matches!(subscription.next().await, Some(TopicEvent::Said { value: 250, .. })));
//! # Ok(()) }
//! ```
//!
//! # When other nodes know a subscriber
//! These rules apply to a new subscription, a new group member and a new presence entry:
//!
//! - The subscriber's own node knows about the subscription immediately.
//! - Another node knows about the subscription before it receives any later call or cast from the subscriber's node. So
//!   you can safely subscribe, and then call an actor that publishes.
//! - All nodes know about the subscription once `await_visible` has returned. Topics, groups, rooms and a child's context
//!   have this method. Use it if the publisher may be on a third node, for example when the actor that you call calls
//!   another actor.
//!
//! The second rule doesn't apply while the connection between the nodes is saturated or being replaced. It also doesn't
//! apply beyond 4,096 new topics, or 4,096 new members and entries, within one round trip. A subscriber beyond that limit
//! gets `TopicEvent::Missed`. `await_visible` is reliable in these cases too.

pub(crate) mod group;
mod presence;

pub use tumen_actors::topics::{GroupInfo, PublishAcks};
pub use tumen_core::cluster::topics::Overflow;
pub use tumen_core::topics::{PublishReport, TopicInfo};

#[doc(inline)]
pub use self::group::{CastReport, GroupEvent, GroupReplies, MemberEvent};
#[doc(inline)]
pub use self::presence::{Presence, PresenceEntry, PresenceEvent, Tracked};
#[doc(inline)]
pub use crate::node::api::topics::DeliveryPermit;
#[doc(inline)]
pub use crate::node::topics::topic::{TOPIC_NAME_LEN_MAX, TopicSubscription};
