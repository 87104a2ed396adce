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
