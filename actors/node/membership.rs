//! Joins this node to its cluster, and follows the other members.
//!
//! A starting node goes through these steps:
//!
//! 1. `members_store` reads the members that the node knew before, and `announcement` describes the node to others.
//! 2. `sessions` receives each new connection. `cluster_identity` compares the peer's cluster with this node's.
//! 3. `bootstrap` joins that cluster or creates one, unless `join_blockers` has a reason to wait. `callers` only ever join.
//! 4. `cluster_view` keeps the newest snapshot and the leader. `lost_members` fails the requests to members that a snapshot has lost.
//!
//! `sides` and `side_changes` move the node between the sides of a split cluster, if availability has priority.

pub(crate) mod announcement;
pub(crate) mod bootstrap;
pub(crate) mod callers;
pub(crate) mod cluster_identity;
pub(crate) mod cluster_view;
pub(crate) mod join_blockers;
pub(crate) mod lost_members;
pub(crate) mod members_store;
pub(crate) mod sessions;
pub(crate) mod side_changes;
pub(crate) mod sides;
