//! Placement.

pub(crate) mod child_balance;
pub(crate) mod draining;
pub(crate) mod load_balance;
pub(crate) mod partition;
