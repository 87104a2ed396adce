//! Membership.

pub(crate) mod bootstrap;
pub(crate) mod cluster;
