//! Logs which partitions this node believes it may serve, and until when.
//!
//! All processes of a machine share the boot-time clock. So a test that reads the logs of all nodes on one machine can
//! check that no two of them ever believed at the same moment that they serve a partition:
//!
//! ```text
//! serving            partition epoch at          ├──────────────────────────┤ no longer serving
//! leased             at until               ├──────────┤
//!                                                ├─────┤                     believes: both at once
//! ```

use tumen_core::MonotonicTime;
use tumen_core::ids::NodeBoot;
use tumen_core::partitions::fence::Fence;

use crate::clock::Clock;

/// Logs the belief of one boot. The lines have the target `tumen::belief`; times are nanoseconds of the boot-time
/// clock.
#[derive(Clone, Debug)]
pub struct ServingLog {
    me: NodeBoot,
    clock: Clock,
}

impl ServingLog {
    /// Creates the log of this boot's belief.
    pub const fn new(me: NodeBoot, clock: Clock) -> Self {
        Self { me, clock }
    }

    /// Logs that a partition's workers are about to be allowed to reply, for as long as the lease is valid.
    pub(crate) fn log_serving(&self, fence: Fence) {
        let Fence { partition, epoch, .. } = fence;
        let node = self.me.node.as_str();
        let boot = self.me.boot.0;
        let at = self.now();
        tracing::debug!(target: "tumen::belief", node, boot, %partition, epoch = epoch.0, at, "serving");
    }

    /// Logs that a partition's workers can no longer reply.
    pub(crate) fn log_stopped(&self, fence: Fence) {
        let Fence { partition, epoch, .. } = fence;
        let node = self.me.node.as_str();
        let boot = self.me.boot.0;
        let at = self.now();
        tracing::debug!(target: "tumen::belief", node, boot, %partition, epoch = epoch.0, at, "no longer serving");
    }

    /// Logs that this node is about to be allowed to reply until `until`. This supersedes any expiry that was logged
    /// before.
    pub(crate) fn log_lease(&self, until: MonotonicTime) {
        let node = self.me.node.as_str();
        let boot = self.me.boot.0;
        let at = self.now();
        tracing::trace!(target: "tumen::belief", node, boot, at, until = until.as_nanos(), "leased");
    }

    fn now(&self) -> u64 {
        self.clock.now().as_nanos()
    }
}
