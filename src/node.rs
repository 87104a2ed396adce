//! The handle of a running node.
//!
//! ```text
//!  Node::builder ─▶ Config ─▶ ports bound ─▶ runtime ─▶ HTTP ─▶ Node
//!                                                                │ call · partitions · names · subscribe · stop
//!                                                                ▼
//!                                                         drop: nothing stops, `stop` does
//! ```
//!
//! [`Node`] and [`Admin`] have the public methods. The work behind them is done by parts, which `assembly.rs` creates and
//! `handle.rs` lists. A part has private fields and holds the parts that it needs, never the node.

mod admin;
pub(crate) mod application;
mod assembly;
pub(crate) mod backup;
mod calls;
mod certificates;
mod changed_methods;
mod child_states;
mod cluster_client;
mod cluster_event;
mod cluster_settings;
mod cluster_view;
mod cluster_wide;
mod cuts;
mod deadlines;
mod draining;
pub(crate) mod entity_copies;
pub(crate) mod entity_events;
mod entity_records;
pub(crate) mod events;
mod floor;
mod founding;
mod handle;
pub(crate) mod health;
pub(crate) mod http_discovery;
mod index_client;
mod inquiries;
mod keyed_calls;
pub(crate) mod knowledge;
mod leader_requests;
mod lease;
pub(crate) mod letters;
mod load;
mod loss_preview;
mod lost_partitions;
mod message_check;
pub(crate) mod message_names;
mod meta;
mod monitors;
mod name_client;
mod name_events;
mod names;
pub(crate) mod partition;
mod partition_client;
mod partitions;
mod purge;
mod readiness;
mod recovery;
pub(crate) mod redeclare;
mod replica_reads;
mod replicas;
mod resources;
mod restores;
mod rollout;
mod room;
mod round_trips;
mod secrets;
mod server;
pub(crate) mod set_aside;
pub(crate) mod shards;
mod signals;
pub(crate) mod singletons;
mod stop_report;
mod storage;
mod subscription;
pub(crate) mod supervision;
pub(crate) mod token_role;
mod topic;
pub(crate) mod topic_traces;
mod upgrade;
mod views;
mod worker_casts;
mod worker_registry;

pub use crate::builder::{Builder, Settings};
pub(crate) use application::{Application, NodeCell, OwnNode};
pub(crate) use backup::Backups;
pub(crate) use calls::{EncodedMessage, PreparedCall, ReplyBody, WorkerClient, read_named_reply, read_reply};
pub(crate) use changed_methods::call_instead;
pub(crate) use cluster_client::ClusterClient;
pub(crate) use entity_records::EntityClient;
pub(crate) use events::NotStored;
#[doc(hidden)]
#[allow(deprecated, reason = "earlier versions delivered events in this form")]
pub use events::record::EventRecord;
pub use handle::Node;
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
pub use subscription::{News, Subscription};
pub(crate) use topic::PublishScope;

// rustdoc shows these in the modules `admin`, `cluster`, `names`, `partitions` and `topics`.
pub(crate) use self::assembly::Ingredients;
pub(crate) use self::server::Server;
#[doc(hidden)]
pub use self::{
    admin::Admin,
    calls::WithPosition,
    child_states::ChildState,
    cluster_event::{
        ClusterEvent, EventKind, MoveReason, NodeDownReason, PartitionRef, RebalanceTrigger, Rejoined,
    },
    cluster_settings::SettingChanged,
    cluster_wide::{ClusterConfig, ConfigEvent, ConfigValue, ConfigWriteEvent},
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
pub use crate::topics::{CastReport, Group, GroupEvent, GroupReplies};

#[doc(hidden)]
#[allow(deprecated, reason = "earlier versions exported these names here")]
pub use crate::old_names::{
    Comparison, Created, FullSync, Gathered, Heard, Knobs, Placed, Rebalanced, Registered, Reported, Sent,
    Taken, Told,
};
