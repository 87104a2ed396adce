//! Publishes this node's background work that keeps failing, and collects the reports of the other members.
//!
//! ```text
//!  WorkOutcomes ─▶ FailingWork ─▶ topic `work` ─▶ every node ─▶ health, metrics
//! ```
//!
//! A node whose work succeeds sends nothing. A node that doesn't know the topic keeps its values without reading them.

use std::sync::Arc;
use std::time::Duration;

use tumen_core::supervision::FailingWork;

use super::retained_report::RetainedReport;
use crate::cluster::pubsub::Hub;
use crate::node::membership::cluster_view::ClusterView;
use crate::supervision::Overseer;
use crate::upkeep;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Number of works in one report. Each takes up to 8 KiB, and a topic's message has 1 MiB.
const REPORTED_MAX: usize = 64;

/// The handles that the reports about background work need.
pub(crate) struct WorkReports {
    pub(crate) hub: Hub,
    pub(crate) view: Arc<ClusterView>,
    pub(crate) overseer: Overseer,
}

impl WorkReports {
    /// Runs until the node stops.
    pub(crate) async fn follow(self) {
        let retained = RetainedReport::<Vec<FailingWork>>::new(&self.hub, "work");
        loop {
            upkeep::pause(CHECK_EVERY).await;
            let mut own = self.overseer.work().failing();
            own.truncate(REPORTED_MAX);
            if let Err(error) = retained.publish(own) {
                tracing::debug!(%error, "report about background work not published, retrying");
            }

            // A node without a session can't take its report back.
            let connectivity = self.view.connectivity.borrow().clone();
            let reports = retained.collect(|it| connectivity.reached.contains(it));
            self.view.health.report_work(FailingWork::merge(reports.flat_map(|(_, report)| report)));
        }
    }
}
