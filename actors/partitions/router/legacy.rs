//! Keeps messages with movable ids from nodes before 0.1.2, which know only path ids.

use std::sync::atomic::Ordering;

use tumen_core::ids::NodeBoot;
use tumen_core::partitions::routing::RoutingTable;

use super::{Call, Router};

impl Router {
    /// Returns whether all members know movable ids.
    #[inline]
    pub fn is_without_old_nodes(&self) -> bool {
        self.shared.is_without_old_nodes.load(Ordering::SeqCst)
    }
}

impl Call<'_> {
    /// True if the cluster has gone back to such a primary since the call began. That would reject the message, and store the
    /// refusal under its idempotency key. So the call fails, and the caller's next try encodes the message again.
    #[inline(always)]
    pub(super) fn is_too_new_for(&self, primary: &NodeBoot, table: &RoutingTable) -> bool {
        self.began_without_old_nodes && !table.reads_key_notes(primary) && self.is_from_application()
    }
}
