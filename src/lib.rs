//! Horde/OTP for Rust: an actor-cluster runtime that keeps a cluster's partitions, singletons and names alive.
//!
//! ```no_run
//! use tumen::prelude::*;
//!
//! #[derive(Default, Serialize, Deserialize)]
//! struct Counter { total: u32 }
//!
//! #[tumen::entity("counter")]
//! impl Counter {
//!     fn add(&mut self, n: u32) -> Result<u32> {
//!         self.total = self.total.checked_add(n).ok_or_else(|| Error::rejected("the counter is full"))?;
//!         Ok(self.total)
//!     }
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<()> {
//!     let node = Node::builder("shop", "node-1").listen("127.0.0.1:7100").register::<Counter>().start().await?;
//!     node.ready().await?;
//!
//!     // Every node of the cluster finds the one entity with this key, which handles its calls one by one.
//!     assert_eq!(node.entity::<Counter>("user:1001").add(2).await?, 2);
//!
//!     node.stop().await;
//!     Ok(())
//! }
//! ```
//!
//! # Three kinds of actor
//!
//! | you need | write | register and reach it with |
//! |---|---|---|
//! | stored state for each user, order or room, as above | an **entity**: [`#[tumen::entity]`](macro@entity) | [`Builder::register`], [`Node::entity`] |
//! | one state, cache or connection for all keys of a partition | a **[worker](mod@worker)**: [`#[tumen::worker]`](macro@worker) | [`Builder::register`], [`Node::worker`] |
//! | a process that always runs on one node, such as a scheduler | a **[singleton or child](mod@names)**: [`#[tumen::child]`](macro@child) | [`Builder::register`] and [`Builder::singleton`], [`Node::child`] |
//!
//! # Next steps
//!
//! | to | see |
//! |---|---|
//! | keep long lists, queues and maps in an entity | [`collections`] |
//! | set reminders and call other entities | [`EntityContext`] |
//! | return errors of your own | [`typed_error`], [`Error`] |
//! | use `?` on any error in tasks and helpers | [`fallible`] |
//! | use pools and clients in handlers | [`Builder::provide`] |
//! | serve your own routes | [`Builder::routes`], [`http`] |
//! | publish to all nodes | [`Topic`] |
//! | join nodes and store their data | [`Builder`], [`config`], [`logs`] |
//! | test a whole cluster without processes | the module `testing`, with the feature of that name |
//! | operate a cluster | [`Node::admin`], [`state`] |
//!
//! # In an existing program
//!
//! - tumen turns on rustls's provider `aws_lc_rs`. If your program uses `ring`, begin `main` with
//!   `let _ = rustls::crypto::ring::default_provider().install_default();`. Otherwise your `ClientConfig::builder()` panics.
//! - If it has ractor's feature `async-trait`, turn on tumen's feature of that name.
//! - If it handles signals itself, call [`Node::stop`] instead of [`Node::run_until_signal`].
//!
//! # Terms
//!
//! - A *partition* holds a share of the keys. One node is its *primary* and runs its workers. Other nodes hold further
//!   *replicas* of its state.
//! - A [`Snapshot`] is the committed assignment of partitions to nodes. Each has a [`Version`].
//! - An [`Epoch`] is a number that rises each time a partition gets another primary.
//! - A *boot* is one process run of a node. A node that restarts has the same name and a new boot id.
//! - A *lease* permits a node to answer. The leader of the cluster renews it. A node that is cut off from the majority loses
//!   its lease and pauses.
//! - A *fence* is a number that is larger for each later primary of a partition, and for each later instance of a child.
//!   External systems can use it to reject writes of an older one.

#[doc(hidden)]
pub mod __private;
pub mod arbiter;
mod audit;
pub mod collections;
pub mod config;
pub mod entity;
pub mod error;
pub mod http;
/// Only for the package `tumen-cli`; it may change in every version.
#[doc(hidden)]
pub mod https;
mod json;
pub mod kv;
pub mod logs;
pub mod methods;
pub mod names;
pub mod node;
mod old_names;
pub mod prelude;
mod replies;
pub mod state;
pub mod supervision;
pub mod tasks;
pub mod telemetry;
#[cfg(feature = "testing")]
pub mod testing;
/// Only for the package `tumen-cli`; it may change in every version.
#[doc(hidden)]
pub mod text;
mod timers;
pub mod worker;

/// The version of axum that this crate uses. Routers that you pass to [`Builder::routes`] must come from it.
pub use axum;
pub use entity::{
    EffectContext, EffectId, Entities, Entity, EntityAsyncQuery, EntityContext, EntityEvents, EntityHandler,
    EntityHandlers, EntityQuery, EntityRef, EventId, Returned, Watched,
};
pub use error::{Error, Result};
#[doc(hidden)]
pub use http::shapes::Event;
pub use names::{
    Child, ChildClient, ChildContext, ChildError, ChildHandlers, ChildRef, ChildSpec, Forward, HostedActor,
    Ractor, RactorChild, Receive, RemoteRef, Schedule, ScheduledRun,
};
#[doc(hidden)]
#[allow(deprecated, reason = "earlier versions delivered events in this form")]
pub use node::EventRecord;
pub use node::{
    Admin, AssignmentsUpdated, Builder, CastReport, ChildCounts, ChildInfo, ClusterConfig, ClusterEvent,
    ConfigEvent, ConfigValue, ConfigWriteEvent, CreateOutcome, DeliveryPermit, Down, EventKind, Group,
    GroupEvent, GroupReplies, LeaseReason, LeaseStatus, MessageBacklog, MessageCheck, MessageGap, NameEvent,
    Node, Partition, PartitionStats, RebalanceOutcome, Registration, ReplicaComparison, ReplicaRead,
    Replicas, SecretsReloaded, SettingChanged, Subscription, SyncTask, Topic, TopicEvent, TopicSubscription,
    UndeliveredMessage, UpgradeOutcome, WithPosition, WorkerRegistration,
};
#[doc(hidden)]
#[allow(deprecated, reason = "earlier versions exported these names here")]
pub use old_names::{
    Comparison, Confirmed, Consistency, ControlReport, CopyId, CrashProof, Create, Created, Expected,
    Failure, FullSync, Gathered, Handlers, Heard, Hosted, Ledger, LossAccepted, Members, Place, Placed,
    Position, Published, Rebalance, Rebalanced, Receives, Registered, Reported, Sent, Taken, Told, TopicSeen,
    equality,
};
/// The version of ractor that this crate uses. Actors that you pass to [`Node::host`] must come from it.
pub use ractor;
/// Supervisor that a node can be started under. See [`node::Builder::under`].
pub use ractor::ActorCell;
pub use replies::ReplyTo;
pub use state::ClusterState;
pub use tasks::Myself;
pub use tumen_actors::exchange::{GroupInfo, PublishAcks};
pub use tumen_actors::node::{ConfigFailure, ConfigWriteStep, NotReady};
/// Recovery of a cluster from one surviving node. See [`Admin::recover_cluster`].
pub use tumen_actors::node::{NotRecovered, Recovered, Survey};
pub use tumen_actors::partitions::router::{CallOptions, IdempotencyKey};
pub use tumen_core::assignment;
pub use tumen_core::cluster::configuration::ExpectedVersion;
pub use tumen_core::cluster::coordinator::{
    AskError, CrashDetection, CreatePolicy, Move as PlannedMove, Preview, RebalancePolicy,
};
/// Result of [`Admin::drain_progress`].
pub use tumen_core::cluster::drains::{Progress as DrainProgress, Stage as DrainStage};
pub use tumen_core::cluster::format::Format;
/// Result of [`Node::health`].
pub use tumen_core::cluster::health;
pub use tumen_core::cluster::member::Member;
pub use tumen_core::cluster::recovery::Lineage;
pub use tumen_core::cluster::requests::AcceptLossOutcome;
/// Settings that a running cluster can change. See [`Admin::set_cluster_setting`].
pub use tumen_core::cluster::settings::{
    ClusterSetting, Difference as SettingDifference, DifferenceKind, InvalidSetting,
};
pub use tumen_core::cluster::sides::SplitPolicy;
pub use tumen_core::cluster::snapshot::{Assignment, GroupPlan, GroupSpec, Mode, Snapshot};
pub use tumen_core::cluster::topics::Overflow;
pub use tumen_core::exchange::{PublishReport, TopicInfo};
pub use tumen_core::ids::NameError;
pub use tumen_core::partitioner::{KeyError, Partitioner, PartitionerError};
pub use tumen_core::partitions::fence::Fence;
pub use tumen_core::partitions::identity::{KeyLenError, LogPosition};
pub use tumen_core::partitions::invariants::{Report as InvariantReport, Violation};
pub use tumen_core::partitions::replica_check;
pub use tumen_core::partitions::replica_set::ReplicaId;
pub use tumen_core::partitions::request::CallError;
pub use tumen_core::partitions::request_stats::RequestStats;
pub use tumen_core::partitions::routing::RouteError;
/// Result of [`Admin::moves`].
pub use tumen_core::partitions::transfers::messages::Shown as Transfer;
pub use tumen_core::{
    Boot, ClusterId, ClusterName, ConfigVersion, Epoch, Generation, GroupId, Kind, NodeBoot, NodeName,
    PartitionId, Term, UnixMillis, Version,
};
#[doc = include_str!("names/macro.md")]
pub use tumen_macros::child;
#[doc = include_str!("entity/macro.md")]
pub use tumen_macros::entity;
#[doc = include_str!("error/fallible.md")]
pub use tumen_macros::fallible;
#[doc = include_str!("error/macro.md")]
pub use tumen_macros::typed_error;
#[doc = include_str!("worker/macro.md")]
pub use tumen_macros::worker;
pub use worker::{
    Backup, Context, Handle, Merge, Message, Query, Replicated, StoredState, Worker, WorkerError,
    WorkerHandlers, WorkerInfo, WorkerRef,
};

/// The examples of the README and the manual, compiled with the tests.
#[cfg(doctest)]
mod manual {
    #[doc = include_str!("../README.md")]
    struct Readme;
    #[doc = include_str!("../docs/guide/tutorial.md")]
    struct Tutorial;
    #[doc = include_str!("../docs/guide/existing-program.md")]
    struct ExistingProgram;
    #[doc = include_str!("../docs/guide/entities.md")]
    struct Entities;
    #[doc = include_str!("../docs/guide/messages.md")]
    struct Messages;
    #[doc = include_str!("../docs/guide/effects.md")]
    struct Effects;
    #[doc = include_str!("../docs/guide/workers.md")]
    struct Workers;
    #[doc = include_str!("../docs/guide/supervision.md")]
    struct Supervision;
    #[doc = include_str!("../docs/guide/schedules.md")]
    struct Schedules;
    #[doc = include_str!("../docs/guide/names-and-topics.md")]
    struct NamesAndTopics;
    #[doc = include_str!("../docs/guide/trees.md")]
    struct Trees;
    #[doc = include_str!("../docs/guide/tasks.md")]
    struct Tasks;
    #[doc = include_str!("../docs/guide/web.md")]
    struct Web;
    #[doc = include_str!("../docs/guide/testing.md")]
    struct Testing;
    #[doc = include_str!("../docs/guide/new-versions.md")]
    struct NewVersions;
    #[doc = include_str!("../docs/operations/watch.md")]
    struct Watch;
    #[doc = include_str!("../docs/operations/recover.md")]
    struct Recover;
    #[doc = include_str!("../docs/reference/settings.md")]
    struct Settings;
}
