//! Opens the data directories of clusters whose version was never raised to 0.2.0. No other module of this
//! crate knows about them.

mod kind_ids;
pub mod message_ids;
pub(crate) mod run_files;
pub(crate) mod running_peers;
