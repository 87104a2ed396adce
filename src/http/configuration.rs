//! Routes that change settings. `cluster_config`, `settings` and `limits` change the whole cluster, and `process` only the node that responds.

pub(crate) mod cluster_config;
pub(crate) mod limits;
pub(crate) mod process;
pub(crate) mod settings;
