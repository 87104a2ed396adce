//! The settings of this node, and the configuration that the whole cluster shares.
//!
//! `settings` is fixed when the node starts. A write to the cluster configuration goes through `cluster_config` to the leader, which
//! commits it together with the others in its `write_queue`. `cluster_config` then brings the change to every node.

pub(crate) mod cluster_config;
pub(crate) mod settings;
mod write_queue;
