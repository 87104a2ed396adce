//! A running node. You start a node with a [`Builder`](crate::Builder), and use it through the handle [`Node`].
//! [`Admin`] has
//! the methods for operators.
//!
//! ```text
//!  Node::builder ─▶ Config ─▶ ports bound ─▶ runtime ─▶ HTTP ─▶ Node
//!                                                                │ call · partitions · names · subscribe · stop
//!                                                                ▼
//!                                                         drop: nothing stops, `stop` does
//! ```
//!
//! # Source layout
//!
//! The public methods are defined in `api` and `hand_written`. They delegate to components, with one folder
//! for each feature. `assembly.rs` creates the components, and `handle.rs` lists them. A component has
//! private fields and refers to the other components that it needs, but never to the node. The files have no
//! dependency cycles, and are layered in this order: the components, the handle, the tasks that use the
//! handle, the API, and the assembly. `optional.rs` stands in for the components of a Cargo feature that is off.

pub(crate) mod application;
mod assembly;
pub(crate) mod backup;
pub(crate) mod children;
pub(crate) mod configuration;
pub(crate) mod deploys;
pub(crate) mod entities;
pub(crate) mod health;
pub(crate) mod membership;
#[cfg(feature = "entities")]
pub(crate) mod messages;
pub(crate) mod optional;
pub(crate) mod placement;
pub(crate) mod recovery;
mod resources;
pub(crate) mod security;
mod server;
mod sockets;
pub(crate) mod topics;
pub(crate) mod workers;

// rustdoc lists the methods of `Node` in the order of these modules.
pub(crate) mod api;
pub(crate) mod handle;

pub(crate) mod hand_written;

pub use crate::builder::Settings;
pub use api::subscriptions::News;
pub(crate) use application::{Application, NodeCell, OwnNode};
pub(crate) use children::name_client::KnownChild;
#[cfg(feature = "entities")]
pub(crate) use deploys::changed_methods::call_instead;
#[cfg(feature = "http")]
pub(crate) use deploys::readiness::Probe;
pub(crate) use hand_written::casts::cast_by_route;
pub(crate) use handle::HttpRouters;
pub(crate) use handle::Node;
#[cfg(feature = "http")]
pub(crate) use health::events::NotStored;
/// Supervisor that a node can be started under. See [`Builder::under`](crate::Builder::under).
#[doc(no_inline)]
pub use ractor::ActorCell;
pub(crate) use security::secrets::Secrets;
pub use topics::subscription::Subscription;
#[cfg(feature = "http")]
pub(crate) use topics::topic::PublishScope;
pub(crate) use workers::calls::{
    EncodedMessage, PreparedCall, ReplyBody, WorkerClient, read_named_reply, read_reply,
};
pub(crate) use workers::cast_backpressure::wait_for_room;
pub(crate) use workers::local::{LocalMessage, LocalWay, PreparedLocal, call_local, read_local};
pub(crate) use workers::message_names::MessageSender;
#[cfg(feature = "entities")]
pub(crate) use workers::message_names::is_unknown_type;
#[cfg(any(feature = "entities", feature = "http"))]
pub(crate) use workers::message_names::{Payload, with_message_name};
pub(crate) use workers::partition_client::PartitionClient;

pub(crate) use self::assembly::Ingredients;
#[cfg(feature = "http")]
pub(crate) use self::server::Server;
pub(crate) use api::admin::Admin;
#[cfg(all(feature = "entities", feature = "http"))]
pub(crate) use api::message_check::MessageCheck;
pub(crate) use api::name_events::Down;
pub(crate) use api::names::ChildCounts;
#[cfg(feature = "http")]
pub(crate) use api::replicas::ReplicaComparison;
#[cfg(feature = "http")]
pub(crate) use api::settings::{LeaseReason, LeaseStatus, UpgradeOutcome};
pub(crate) use children::name_client::ChildInfo;
#[cfg(feature = "http")]
pub(crate) use children::name_client::Registration;
#[cfg(feature = "http")]
pub(crate) use configuration::cluster_wide::{ConfigEvent, ConfigValue};
pub(crate) use hand_written::calls::ReplicaRead;
pub(crate) use health::cluster_event::ClusterEvent;
#[cfg(feature = "http")]
pub(crate) use health::cluster_event::EventKind;
#[cfg(all(feature = "entities", feature = "http"))]
pub(crate) use messages::client::{MessageBacklog, UndeliveredMessage};
#[cfg(feature = "http")]
pub(crate) use workers::calls::WithPosition;
pub(crate) use workers::partition::Partition;
#[cfg(feature = "http")]
pub(crate) use workers::partition::PartitionStats;
