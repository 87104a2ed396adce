//! Configuration.

pub(crate) mod cluster_settings;
pub(crate) mod cluster_wide;
pub(crate) mod limit_settings;
