//! Configuration.

pub(crate) mod cluster_config;
pub(crate) mod settings;
