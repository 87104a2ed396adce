//! The health of the cluster, as this node sees it.

use std::sync::Arc;
use std::time::Duration;

use tumen_core::cluster::health::{Assessment, Reason, Status};

use super::handle::Node;

impl Node {
    /// Returns the result of this node's last health check: nodes, partitions, lag of replicas and balance, with reasons and
    /// numbers. This method never waits. The node checks every [`Config::health_interval`], and after each new snapshot and
    /// each loss. Each change is logged once and causes an event.
    ///
    /// [`Config::health_interval`]: crate::config::Config::health_interval
    pub fn health(&self) -> Arc<Assessment> {
        self.last_health().0
    }

    /// Returns the same, with the time since the check. Before the first check, the result is that no snapshot is known.
    pub(crate) fn last_health(&self) -> (Arc<Assessment>, Duration) {
        let unseen = || {
            let status = Status::Degraded;
            let reasons = vec![Reason::NoPlan];
            (Arc::new(Assessment { status, reasons, ..Assessment::default() }), Duration::ZERO)
        };
        self.runtime().health().last().unwrap_or_else(unseen)
    }
}
