//! What the arbiter stores of the name directories, so that children outlive all nodes.
//!
//! The node that renews the arbiter's record selects the contents of each directory with [`kept`], and combines them into a
//! [`cluster_copy`]. After a takeover, [`kept`] restores each empty or outdated directory from that copy.

pub mod cluster_copy;
pub mod kept;
