//! Administration of a running cluster: [`Admin`](crate::Admin), and the arguments and results of its methods.
//!
//! ```no_run
//! # async fn retire(node: tumen::Node) -> tumen::Result<()> {
//! node.admin().drain().await?; // the other nodes take this node's partitions
//! node.stop().await;
//! # Ok(()) }
//! ```

pub use tumen_actors::node::{NotRecovered, Recovered, Survey};
pub use tumen_core::cluster::configuration::settings::{
    ClusterSetting, Difference as SettingDifference, DifferenceKind, InvalidSetting,
};
pub use tumen_core::cluster::consensus::requests::AcceptLossOutcome;
pub use tumen_core::cluster::deploys::format::Format;
pub use tumen_core::cluster::health::margin::{
    Consequence, ConsequenceKind, Margin, Shortfall, StopCheck, Tolerance,
};
pub use tumen_core::cluster::placement::coordinator::{AskError, Move as PlannedMove, Preview};
pub use tumen_core::cluster::placement::drains::{Progress as DrainProgress, Stage as DrainStage};
pub use tumen_core::cluster::recovery::lost_majority::Lineage;
pub use tumen_core::partitions::invariants::{Report as InvariantReport, Violation};
pub use tumen_core::partitions::replica_check;
pub use tumen_core::partitions::request_stats::RequestStats;
pub use tumen_core::partitions::transfers::messages::Shown as Transfer;

#[doc(inline)]
pub use crate::node::api::cluster::{CreateOutcome, RebalanceOutcome};
#[doc(inline)]
#[cfg(feature = "entities")]
pub use crate::node::api::message_check::{MessageCheck, MessageGap};
#[doc(inline)]
pub use crate::node::api::replicas::{ReplicaComparison, SyncTask};
#[doc(inline)]
pub use crate::node::api::settings::{LeaseReason, LeaseStatus, UpgradeOutcome};
#[doc(inline)]
pub use crate::node::configuration::cluster_settings::SettingChanged;
#[doc(inline)]
#[cfg(feature = "entities")]
pub use crate::node::messages::client::{
    MessageBacklog, PendingEffect, ProjectionStatus, UndeliveredMessage,
};
#[doc(inline)]
pub use crate::node::security::secrets::SecretsReloaded;
pub use crate::reports::balance::{HotKey, LoadBalance, ProposedMove};
