//! Placement.

pub mod coordinator;
pub(crate) mod directory_replicas;
pub mod draft;
pub mod drains;
pub mod failed_starts;
pub mod pins;
pub mod proposed_snapshot;
pub mod snapshot;
pub mod weights;
