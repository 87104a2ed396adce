//! The previous names of public items, so that programs which use them still compile. `tests/api/old_names.rs` uses
//! each of them.
//!
//! A struct has a deprecated alias, and the compiler then reports the new name. Enums and the tuple struct `ClaimNumber` are
//! re-exported instead: variants cannot be imported from an alias, and an alias is no constructor.

mod methods;

use tumen_actors::calls::WorkerInfo;
use tumen_actors::names::registry::conflicts::NameLost;
use tumen_actors::topics::{GroupInfo, PublishAcks};
use tumen_core::cluster::consensus::requests::AcceptLossOutcome;
use tumen_core::names::ActorAddress;
use tumen_core::names::children::placement::PlacementRequest;
use tumen_core::names::registry::conflict::Claimant;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replica_set::ReplicaId;
use tumen_core::partitions::request_stats::RequestStats;
use tumen_core::topics::{PublishReport, TopicInfo};

use crate::{builder, names, node, topics, worker};

#[doc(hidden)]
pub use crate::node::TopicEvent as Heard;
#[doc(hidden)]
pub use tumen_actors::node::ConfigWriteStep as ControlReport;
#[doc(hidden)]
pub use tumen_core::cluster::configuration::ExpectedVersion as Expected;
#[doc(hidden)]
pub use tumen_core::cluster::membership::sides::SplitPolicy as Consistency;
#[doc(hidden)]
pub use tumen_core::cluster::placement::coordinator::{
    CrashDetection as CrashProof, CreatePolicy as Create, RebalancePolicy as Rebalance,
};
#[doc(hidden)]
pub use tumen_core::names::children::placement::PlacementStrategy as Placing;
#[doc(hidden)]
pub use tumen_core::names::registry::conflict::{ConflictPolicy as Rule, Resolution as Winner};
#[doc(hidden)]
pub use tumen_core::names::{ChildStatus as Stage, FencingToken as ClaimNumber};
#[doc(hidden)]
pub use tumen_core::partitions::public_error::CallError as Failure;
#[doc(hidden)]
pub use tumen_core::partitions::replica_check as equality;

#[doc(hidden)]
#[deprecated(note = "renamed to `PlacementRequest`")]
pub type Choice<'a> = PlacementRequest<'a>;

#[doc(hidden)]
#[deprecated(note = "renamed to `ReplicaComparison`")]
pub type Comparison = node::ReplicaComparison;

#[doc(hidden)]
#[deprecated(note = "renamed to `PublishAcks`")]
pub type Confirmed = PublishAcks;

#[doc(hidden)]
#[deprecated(note = "renamed to `Claimant`")]
pub type Contender = Claimant;

#[doc(hidden)]
#[deprecated(note = "renamed to `ReplicaId`")]
pub type CopyId = ReplicaId;

#[doc(hidden)]
#[deprecated(note = "renamed to `CreateOutcome`")]
pub type Created = node::CreateOutcome;

#[doc(hidden)]
#[deprecated(note = "renamed to `SyncTask`")]
pub type FullSync = node::SyncTask;

#[doc(hidden)]
#[deprecated(note = "renamed to `GroupReplies`")]
pub type Gathered<M> = topics::GroupReplies<M>;

#[doc(hidden)]
#[deprecated(note = "renamed to `WorkerHandlers`")]
pub type Handlers<W> = worker::WorkerHandlers<W>;

#[doc(hidden)]
#[deprecated(note = "renamed to `ActorAddress`")]
pub type Holder = ActorAddress;

#[doc(hidden)]
#[deprecated(note = "renamed to `HostedActor`")]
pub type Hosted<M> = names::HostedActor<M>;

#[doc(hidden)]
#[deprecated(note = "renamed to `Settings`")]
pub type Knobs = builder::Settings;

#[doc(hidden)]
#[deprecated(note = "renamed to `RequestStats`")]
pub type Ledger = RequestStats;

#[doc(hidden)]
#[deprecated(note = "renamed to `AcceptLossOutcome`")]
pub type LossAccepted = AcceptLossOutcome;

#[doc(hidden)]
#[deprecated(note = "renamed to `NameLost`")]
pub type Lost = NameLost;

#[doc(hidden)]
#[deprecated(note = "renamed to `GroupInfo`")]
pub type Members = GroupInfo;

#[doc(hidden)]
#[deprecated(note = "renamed to `WorkerInfo`")]
pub type Place = WorkerInfo;

#[doc(hidden)]
#[deprecated(note = "renamed to `WithPosition`")]
pub type Placed<R> = node::WithPosition<R>;

#[doc(hidden)]
#[deprecated(note = "renamed to `LogPosition`")]
pub type Position = LogPosition;

#[doc(hidden)]
#[deprecated(note = "renamed to `PublishReport`")]
pub type Published = PublishReport;

#[doc(hidden)]
#[deprecated(note = "renamed to `RebalanceOutcome`")]
pub type Rebalanced = node::RebalanceOutcome;

#[doc(hidden)]
#[deprecated(note = "renamed to `ChildHandlers`")]
pub type Receives<C> = names::ChildHandlers<C>;

#[doc(hidden)]
#[deprecated(note = "renamed to `Registration`")]
pub type Registered = node::Registration;

#[doc(hidden)]
#[deprecated(note = "renamed to `ConfigWriteEvent`")]
pub type Reported = node::ConfigWriteEvent;

#[doc(hidden)]
#[deprecated(note = "renamed to `CastReport`")]
pub type Sent = topics::CastReport;

#[doc(hidden)]
#[deprecated(note = "renamed to `DeliveryPermit`")]
pub type Taken = node::DeliveryPermit;

#[doc(hidden)]
#[deprecated(note = "use `ClusterEvent`, which has ids in place of text")]
#[allow(deprecated, reason = "it is an alias of another old name")]
pub type Told = node::EventRecord;

#[doc(hidden)]
#[deprecated(note = "renamed to `TopicInfo`")]
pub type TopicSeen = TopicInfo;
