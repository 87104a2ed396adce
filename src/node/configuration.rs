//! Values that all nodes share.
//!
//! A write goes through `cluster_wide` to the voters, and from there to every node. `cluster_settings` changes the settings of the
//! partitions, and `limit_settings` stores an operator's settings for overload under reserved keys.

pub(crate) mod cluster_settings;
pub(crate) mod cluster_wide;
pub(crate) mod limit_settings;
