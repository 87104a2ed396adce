//! The handle of a running node.
//!
//! ```text
//!  Node::builder ─▶ Config ─▶ ports bound ─▶ runtime ─▶ HTTP ─▶ Node
//!                                                                │ call · partitions · names · subscribe · stop
//!                                                                ▼
//!                                                         drop: nothing stops, `stop` does
//! ```
//!
//! [`Node`] and [`Admin`] have the public methods, in `api` and `hand_written`. The work behind them is done by parts, which `assembly.rs` creates
//! and `handle.rs` lists. A part has private fields and holds the parts that it needs, never the node. The modules form no circle:
//! parts, then the handle, the tasks that hold it, the API, and the assembly.

// The parts.
pub(crate) mod backup;
mod calls;
pub(crate) mod child_kind;
mod cluster_client;
mod cluster_event;
mod cluster_settings;
mod cluster_view;
mod cluster_wide;
mod cuts;
mod deadlines;
pub(crate) mod declarations;
mod draining;
pub(crate) mod entity_copies;
pub(crate) mod entity_events;
mod entity_records;
pub(crate) mod events;
pub(crate) mod health;
pub(crate) mod http_discovery;
pub(crate) mod index_client;
mod inquiries;
pub(crate) mod knowledge;
pub(crate) mod letters;
mod limit_settings;
mod lines;
mod load;
pub(crate) mod load_survey;
mod margin;
mod message_cuts;
pub(crate) mod message_names;
mod name_client;
mod obstacles;
pub(crate) mod partition;
mod partition_client;
mod purge;
pub(crate) mod question;
mod readiness;
mod resources;
mod restores;
mod room;
mod round_trips;
mod secrets;
mod server;
pub(crate) mod set_aside;
pub(crate) mod shards;
mod sockets;
mod stop_report;
mod storage;
mod subscription;
pub(crate) mod supervision;
pub(crate) mod token_role;
mod top;
mod top_limits;
mod topic;
pub(crate) mod topic_traces;
mod views;
mod waiting_queries;

// The tasks and registrations that hold the node.
pub(crate) mod application;
mod certificates;
mod changed_methods;
mod child_states;
mod load_balancer;
pub(crate) mod redeclare;
mod rollout;
mod shard_keeper;
pub(crate) mod singletons;

mod assembly;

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
pub(crate) use backup::Backups;
pub(crate) use calls::{EncodedMessage, PreparedCall, ReplyBody, WorkerClient, read_named_reply, read_reply};
pub(crate) use changed_methods::call_instead;
pub(crate) use events::NotStored;
pub(crate) use handle::HttpRouters;
pub use handle::Node;
pub(crate) use message_names::{Address, Forms, Payload, is_unknown_type, with_message_name};
pub(crate) use name_client::KnownChild;
pub(crate) use partition_client::PartitionClient;
/// Supervisor that a node can be started under. See [`Builder::under`].
#[doc(no_inline)]
pub use ractor::ActorCell;
pub(crate) use readiness::Probe;
pub(crate) use room::wait_for_room;
pub(crate) use secrets::Secrets;
pub use subscription::Subscription;
pub(crate) use topic::PublishScope;

// rustdoc shows these in the modules `admin`, `cluster`, `names`, `partitions` and `topics`.
pub(crate) use self::assembly::Ingredients;
pub(crate) use self::server::Server;
#[doc(hidden)]
pub use self::{
    api::admin::Admin,
    api::cluster::{CreateOutcome, RebalanceOutcome},
    api::configuration::ClusterConfig,
    api::message_check::{MessageCheck, MessageGap},
    api::name_events::{Down, NameEvent},
    api::names::ChildCounts,
    api::replicas::{ReplicaComparison, SyncTask},
    api::settings::{LeaseReason, LeaseStatus, UpgradeOutcome},
    api::topics::{DeliveryPermit, Topic},
    api::worker_registry::WorkerRegistration,
    calls::WithPosition,
    child_states::ChildState,
    cluster_event::{
        ClusterEvent, EventKind, MoveReason, NodeDownReason, PartitionRef, RebalanceTrigger, Rejoined,
    },
    cluster_settings::SettingChanged,
    cluster_wide::{ConfigEvent, ConfigValue, ConfigWriteEvent},
    hand_written::calls::ReplicaRead,
    letters::{MessageBacklog, PendingEffect, ProjectionStatus, UndeliveredMessage},
    name_client::{ChildInfo, Registration},
    partition::{Location, Partition, PartitionStats, Replicas},
    secrets::SecretsReloaded,
    subscription::AssignmentsUpdated,
    topic::{TOPIC_NAME_LEN_MAX, TopicEvent, TopicSubscription},
};

#[doc(hidden)]
pub use crate::topics::{CastReport, Group, GroupEvent, GroupReplies};

#[doc(hidden)]
#[allow(deprecated, reason = "earlier versions exported these names here")]
pub use crate::old_names::{
    Comparison, Created, FullSync, Gathered, Heard, Knobs, Placed, Rebalanced, Registered, Reported, Sent,
    Taken, Told,
};
