//! The decisions that concern the whole cluster: which nodes are members, which of them may serve, and which snapshot is current.
//!
//! Each folder is one feature, and has the same name in the other crates. `docs/internals/architecture.md` lists them.
//!
//! | Module | Decides |
//! |---|---|
//! | [`membership`] | which nodes belong to the cluster, and which are suspected |
//! | [`consensus`] | who votes, what the voters commit, and who has a lease |
//! | [`placement`] | the next snapshot: the primary and the replicas of each partition |
//! | [`replication`] | which replicas count for a write quorum |
//! | [`configuration`] | the cluster-wide values and settings |
//! | [`health`] | whether the cluster is healthy, and how many failures it can tolerate |
//! | [`deploys`] | how different versions work in one cluster |
//! | [`backup`] | the state of an unfinished restore |
//! | [`recovery`] | how to continue after data or a majority is lost |
//! | [`arbiter`] | which generation may serve, if there is an external tie-breaker |
//! | [`topics`] | how the nodes publish their own reports to each other |
//! | [`transport`] | for all of these: when to dial or close a connection |

pub mod arbiter;
pub mod backup;
pub mod configuration;
pub mod consensus;
pub mod deploys;
pub mod health;
pub mod membership;
pub mod placement;
pub mod recovery;
pub mod replication;
pub mod topics;
pub mod transport;
