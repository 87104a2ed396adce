//! Placement of partitions: which node is the primary of each partition, and which nodes have its replicas.
//!
//! A lost node leads to the next snapshot in these steps:
//!
//! 1. The [`coordinator`] on the leader decides that a new snapshot is needed.
//! 2. [`draft`] replaces each lost primary by one of its replicas, and raises the epoch. A strategy of [`crate::assignment`] places the
//!    replicas, subject to the operator's [`drains`], [`weights`] and [`pins`], and to the nodes' [`failed_starts`].
//!    `directory_replicas` does the same for the name directories.
//! 3. The leader proposes a [`proposed_snapshot`]. Once committed, it is the [`snapshot`] that every node applies.

pub mod coordinator;
pub(crate) mod directory_replicas;
pub mod draft;
pub mod drains;
pub mod failed_starts;
pub mod pins;
pub mod proposed_snapshot;
pub mod snapshot;
pub mod weights;
