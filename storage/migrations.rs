//! Reads the files and records that versions before 0.1.14 have stored, and those of a cluster in format 2. No other
//! module of this crate knows about them.

pub(crate) mod boot_mark;
pub mod run_files;

use tumen_core::ids::{GroupId, PartitionId};

/// A partition that no cluster has. Its record has kept versions before 0.1.2 from opening the store.
pub(crate) const BARRIER: PartitionId = PartitionId { group: GroupId::Users, index: u32::MAX };
