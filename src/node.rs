//! A running node. You start a node with a [`Builder`], and use it through the handle [`Node`]. [`Admin`] has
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
//! handle, the API, and the assembly.

pub(crate) mod application;
mod assembly;
pub(crate) mod backup;
pub(crate) mod children;
pub(crate) mod configuration;
pub(crate) mod deploys;
pub(crate) mod entities;
pub(crate) mod health;
pub(crate) mod membership;
pub(crate) mod messages;
pub(crate) mod placement;
pub(crate) mod recovery;
mod resources;
pub(crate) mod security;
mod server;
mod sockets;
pub(crate) mod topics;
pub(crate) mod workers;

// rustdoc lists the methods of `Node` in the order of these modules.
mod api;
mod handle;

mod hand_written;

pub use crate::builder::{Builder, Settings};
#[doc(hidden)]
#[allow(deprecated, reason = "earlier versions delivered events in this form")]
pub use api::event_record::EventRecord;
pub(crate) use api::messages::all_control_effects;
/// Only for the package `tumen-cli`; it may change in every version.
#[doc(hidden)]
pub use api::signals::Signals;
pub use api::subscriptions::News;
pub(crate) use application::{Application, NodeCell, OwnNode};
pub(crate) use backup::worker_state::Backups;
pub(crate) use children::name_client::KnownChild;
pub(crate) use deploys::changed_methods::call_instead;
pub(crate) use deploys::readiness::Probe;
pub(crate) use hand_written::casts::cast_by_route;
pub(crate) use handle::HttpRouters;
pub use handle::Node;
pub(crate) use health::events::NotStored;
/// Supervisor that a node can be started under. See [`Builder::under`].
#[doc(no_inline)]
pub use ractor::ActorCell;
pub(crate) use security::secrets::Secrets;
pub use topics::subscription::Subscription;
pub(crate) use topics::topic::PublishScope;
pub(crate) use workers::calls::{
    EncodedMessage, PreparedCall, ReplyBody, WorkerClient, read_named_reply, read_reply,
};
pub(crate) use workers::cast_backpressure::wait_for_room;
pub(crate) use workers::local::{LocalValue, PreparedLocal, read_local};
pub(crate) use workers::message_names::{Address, Forms, Payload, is_unknown_type, with_message_name};
pub(crate) use workers::partition_client::PartitionClient;

// rustdoc shows these in the modules `admin`, `cluster`, `names`, `partitions` and `topics`.
pub(crate) use self::assembly::Ingredients;
pub(crate) use self::server::Server;
#[doc(hidden)]
pub use self::{
    api::{
        admin::Admin,
        cluster::{CreateOutcome, RebalanceOutcome},
        configuration::ClusterConfig,
        message_check::{MessageCheck, MessageGap},
        name_events::{Down, NameEvent},
        names::ChildCounts,
        replicas::{ReplicaComparison, SyncTask},
        settings::{LeaseReason, LeaseStatus, UpgradeOutcome},
        topics::{DeliveryPermit, Topic},
        worker_registry::WorkerRegistration,
    },
    children::{
        child_states::ChildState,
        name_client::{ChildInfo, Registration},
    },
    configuration::{
        cluster_settings::SettingChanged,
        cluster_wide::{ConfigEvent, ConfigValue, ConfigWriteEvent},
    },
    hand_written::calls::ReplicaRead,
    health::cluster_event::{
        ClusterEvent, EventKind, MoveReason, NodeDownReason, PartitionRef, RebalanceTrigger, Rejoined,
    },
    messages::client::{MessageBacklog, PendingEffect, ProjectionStatus, UndeliveredMessage},
    security::secrets::SecretsReloaded,
    topics::{
        subscription::AssignmentsUpdated,
        topic::{TOPIC_NAME_LEN_MAX, TopicEvent, TopicSubscription},
    },
    workers::{
        calls::WithPosition,
        partition::{Location, Partition, PartitionStats, Replicas},
    },
};

#[doc(hidden)]
pub use crate::topics::{CastReport, Group, GroupEvent, GroupReplies};

#[doc(hidden)]
#[allow(deprecated, reason = "earlier versions exported these names here")]
pub use crate::old_names::{
    Comparison, Created, FullSync, Gathered, Heard, Knobs, Placed, Rebalanced, Registered, Reported, Sent,
    Taken, Told,
};
