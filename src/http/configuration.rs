//! Configuration.

pub(crate) mod cluster_config;
pub(crate) mod limits;
pub(crate) mod process;
pub(crate) mod settings;
