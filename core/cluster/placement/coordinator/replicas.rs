//! Decides which nodes hold each partition's replicas.

pub(super) mod further_replicas;
pub(super) mod previous_replicas;
pub(super) mod replica_placement;
pub(super) mod strategies;
