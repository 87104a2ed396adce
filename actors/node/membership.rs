//! Membership.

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
