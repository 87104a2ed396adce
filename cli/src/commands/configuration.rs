//! Commands for settings.
//!
//! `check` validates a node's file before it starts. `cluster_config`, `settings` and `limits` change a running cluster, and `process` changes one node.

pub(crate) mod check;
pub(crate) mod cluster_config;
pub(crate) mod limits;
pub(crate) mod process;
pub(crate) mod settings;
