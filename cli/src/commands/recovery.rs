//! Commands for a cluster that has lost data or its majority.
//!
//! An operator checks a stopped node's files with `data`, continues the cluster from a survivor with `recover`, and reviews the
//! quarantined data with `set_aside`.

pub(crate) mod data;
pub(crate) mod recover;
pub(crate) mod set_aside;
