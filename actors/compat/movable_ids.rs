//! Keeps messages with movable ids from nodes before 0.1.2, which know only path ids.

use tumen_core::ids::NodeBoot;
use tumen_core::partitions::routing::RoutingTable;

use crate::partitions::router::call::Call;

impl Call<'_> {
    /// Returns true if the primary runs a version before 0.1.2, although the cluster had no such node when the call
    /// began. That primary would reject the message, and store the rejection under the call's idempotency key. So the
    /// call fails instead, and the caller's next attempt encodes the message again.
    #[inline(always)]
    pub(crate) fn is_too_new_for(&self, primary: &NodeBoot, table: &RoutingTable) -> bool {
        self.began_without_old_nodes && !table.reads_key_notes(primary) && self.is_from_application()
    }
}
