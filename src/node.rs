//! The handle of a running node.
//!
//! ```text
//!  Node::builder ─▶ Config ─▶ ports bound ─▶ runtime ─▶ HTTP ─▶ Node
//!                                                                │ call · partitions · names · subscribe · stop
//!                                                                ▼
//!                                                         drop: nothing stops, `stop` does
//! ```
//!
//! [`Node`] and [`Admin`] have the public methods. The work behind them is done by parts, which `start.rs` creates and
//! `handle.rs` lists. A part has private fields and holds the parts that it needs, never the node.

mod admin;
mod application;
mod backup;
mod builder;
mod calls;
mod certificates;
mod changed_methods;
mod cluster_client;
mod cluster_event;
mod cluster_settings;
mod cluster_view;
mod cluster_wide;
mod cuts;
mod draining;
pub(crate) mod entity_copies;
mod entity_events;
mod entity_records;
mod events;
mod floor;
mod founding;
pub(crate) mod group;
mod handle;
mod health;
mod http_discovery;
mod index_client;
mod inquiries;
mod keyed_calls;
pub(crate) mod knowledge;
mod leader_requests;
mod lease;
mod letters;
mod load;
mod loss_preview;
mod lost_partitions;
mod message_check;
mod message_names;
mod meta;
mod monitors;
mod name_client;
mod name_events;
mod names;
mod old_methods;
mod partition;
mod partition_client;
mod partitions;
mod purge;
mod readiness;
mod recovery;
mod replica_reads;
mod replicas;
mod resources;
mod restores;
mod rollout;
mod room;
mod round_trips;
mod secrets;
mod set_aside;
mod settings;
mod shards;
mod signals;
#[cfg(feature = "testing")]
mod simulation;
mod singletons;
mod start;
mod storage;
mod subscription;
mod topic;
mod upgrade;
mod views;
mod worker_casts;
mod worker_registry;

pub(crate) use application::{Application, NodeCell, OwnNode};
pub(crate) use backup::Backups;
pub use builder::{Builder, Settings};
pub(crate) use calls::{EncodedMessage, PreparedCall, ReplyBody, WorkerClient, read_named_reply, read_reply};
pub(crate) use changed_methods::call_instead;
pub(crate) use cluster_client::ClusterClient;
pub(crate) use entity_records::EntityClient;
pub(crate) use events::NotStored;
#[doc(hidden)]
#[allow(deprecated, reason = "earlier versions delivered events in this form")]
pub use events::record::EventRecord;
pub use handle::Node;
pub(crate) use keyed_calls::KeyedContent;
pub(crate) use message_names::{Address, Forms, Payload, is_unknown_type, with_message_name};
pub(crate) use name_client::NameClient;
pub(crate) use partition_client::PartitionClient;
/// Supervisor that a node can be started under. See [`Builder::under`].
#[doc(no_inline)]
pub use ractor::ActorCell;
pub(crate) use readiness::Probe;
pub(crate) use room::wait_for_room;
pub(crate) use secrets::Secrets;
/// Only for the package `tumen-cli`; it may change in every version.
#[doc(hidden)]
pub use signals::Signals;
#[cfg(feature = "testing")]
pub(crate) use simulation::Simulation;
pub use subscription::{News, Subscription};
pub(crate) use topic::PublishScope;

// rustdoc shows these in the modules `admin`, `cluster`, `names`, `partitions` and `topics`.
#[doc(hidden)]
pub use self::{
    admin::Admin,
    calls::WithPosition,
    cluster_event::{
        ClusterEvent, EventKind, MoveReason, NodeDownReason, PartitionRef, RebalanceTrigger, Rejoined,
    },
    cluster_settings::SettingChanged,
    cluster_wide::{ClusterConfig, ConfigEvent, ConfigValue, ConfigWriteEvent},
    group::{CastReport, Group, GroupEvent, GroupReplies},
    leader_requests::{CreateOutcome, RebalanceOutcome},
    lease::{LeaseReason, LeaseStatus},
    letters::{MessageBacklog, PendingEffect, UndeliveredMessage},
    message_check::{MessageCheck, MessageGap},
    monitors::Down,
    name_client::{ChildInfo, Registration},
    name_events::NameEvent,
    names::ChildCounts,
    partition::{Location, Partition, PartitionStats, Replicas},
    replica_reads::ReplicaRead,
    replicas::{ReplicaComparison, SyncTask},
    secrets::SecretsReloaded,
    subscription::AssignmentsUpdated,
    topic::{DeliveryPermit, TOPIC_NAME_LEN_MAX, Topic, TopicEvent, TopicSubscription},
    upgrade::UpgradeOutcome,
    worker_registry::WorkerRegistration,
};

#[doc(hidden)]
#[allow(deprecated, reason = "earlier versions exported these names here")]
pub use crate::old_names::{
    Comparison, Created, FullSync, Gathered, Heard, Knobs, Placed, Rebalanced, Registered, Reported, Sent,
    Taken, Told,
};
