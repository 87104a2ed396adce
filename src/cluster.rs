//! The cluster as a whole: its members in a [`Snapshot`], its [events](ClusterEvent), and the [values](ClusterConfig) that all
//! nodes share.
//!
//! ```no_run
//! use tumen::cluster::AssignmentsUpdated;
//!
//! # async fn follow(node: tumen::Node) {
//! let mut updates = node.subscribe::<AssignmentsUpdated>();
//! while let Some(update) = updates.next().await {
//!     println!("{} members", update.snapshot.members.len());
//! }
//! # }
//! ```
//!
#![doc = include_str!("cluster.md")]

pub use tumen_actors::node::{ConfigFailure, ConfigWriteStep, NotReady};
pub use tumen_core::cluster::configuration::ExpectedVersion;
pub use tumen_core::cluster::membership::member::Member;
pub use tumen_core::cluster::membership::sides::SplitPolicy;
pub use tumen_core::cluster::placement::coordinator::{
    CrashDetection, CreatePolicy, RebalancePolicy, UpgradePolicy,
};
pub use tumen_core::cluster::placement::snapshot::Snapshot;
pub use tumen_core::ids::NameError;
pub use tumen_core::{
    Boot, ClusterId, ClusterName, ConfigVersion, Generation, Kind, NodeBoot, NodeName, Term, UnixMillis,
    Version,
};

#[doc(inline)]
pub use crate::node::api::configuration::ClusterConfig;
#[doc(inline)]
pub use crate::node::configuration::cluster_wide::{ConfigEvent, ConfigValue, ConfigWriteEvent};
#[doc(inline)]
pub use crate::node::health::cluster_event::{
    ClusterEvent, EventKind, MoveReason, NodeDownReason, PartitionRef, RebalanceTrigger, Rejoined,
};
#[doc(inline)]
pub use crate::node::topics::subscription::AssignmentsUpdated;
pub use crate::stored_state::rewriting::Unknown;
