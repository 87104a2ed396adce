//! Keeps messages with movable ids from nodes before 0.1.2, which know only path ids.

use tumen_core::ids::NodeBoot;
use tumen_core::partitions::routing::RoutingTable;

use crate::partitions::router::call::Call;

impl Call<'_> {
    /// True if the cluster has gone back to such a primary since the call began. That would reject the message, and store the
    /// refusal under its idempotency key. So the call fails, and the caller's next try encodes the message again.
    #[inline(always)]
    pub(crate) fn is_too_new_for(&self, primary: &NodeBoot, table: &RoutingTable) -> bool {
        self.began_without_old_nodes && !table.reads_key_notes(primary) && self.is_from_application()
    }
}
