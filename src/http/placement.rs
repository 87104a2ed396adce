//! Placement.

pub(crate) mod balance;
pub(crate) mod draining;
