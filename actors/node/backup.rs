//! This node's part in a restore. When the cluster commits or removes the record of a restore, `restores` tells the node's workers.

pub(crate) mod restores;
