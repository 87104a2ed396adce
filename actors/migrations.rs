//! Opens the data directories of versions before 0.1.14, and those of a cluster in format 2. No other module of this
//! crate knows about them.

mod kind_ids;
pub(crate) mod run_files;
pub(crate) mod running_peers;
