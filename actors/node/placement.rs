//! Placement.

pub(crate) mod deferred_releases;
pub(crate) mod environment;
pub(crate) mod placement_reports;
pub(crate) mod snapshot_distribution;
