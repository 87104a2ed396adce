//! Publishes this node's background work that keeps failing, and collects the reports of the other members.
//!
//! ```text
//!  WorkOutcomes ─▶ FailingWork ─▶ topic `work` ─▶ every node ─▶ health, metrics
//!  WorkOutcomes ─▶ Recovery ─▶ topic `recovered-work` ─▶ the nodes on which that work has failed
//! ```
//!
//! A node whose work succeeds sends nothing. A node that doesn't know the topic keeps its values without reading them.

use std::sync::Arc;
use std::time::Duration;

use tumen_core::ids::NodeBoot;
use tumen_core::supervision::FailingWork;

use super::retained_report::RetainedReport;
use crate::cluster::pubsub::Hub;
use crate::node::membership::cluster_view::ClusterView;
use crate::supervision::{Overseer, Recovery};
use crate::upkeep;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Number of works in one report. Each takes up to 8 KiB, and a topic's message has 1 MiB.
const REPORTED_MAX: usize = 64;
/// The same for recoveries.
const RECOVERIES_MAX: usize = 256;

/// The handles that the reports about background work need.
pub(crate) struct WorkReports {
    pub(crate) id: NodeBoot,
    pub(crate) hub: Hub,
    pub(crate) view: Arc<ClusterView>,
    pub(crate) overseer: Overseer,
}

impl WorkReports {
    /// Runs until the node stops.
    pub(crate) async fn follow(self) {
        let retained = RetainedReport::<Vec<FailingWork>>::new(&self.hub, "work");
        let recoveries = RetainedReport::<Vec<Recovery>>::new(&self.hub, "recovered-work");
        loop {
            upkeep::pause(CHECK_EVERY).await;
            // A node without a session can't take its reports back.
            let connectivity = self.view.connectivity.borrow().clone();
            let is_reached = |boot: &NodeBoot| connectivity.reached.contains(boot);

            let elsewhere = recoveries.collect(|it| *it != self.id && is_reached(it));
            let elsewhere: Vec<_> = elsewhere.flat_map(|(_, report)| report).collect();
            let mut recovered = self.overseer.work().exchange(&self.view.health.failing_work(), &elsewhere);
            recovered.truncate(RECOVERIES_MAX);

            let mut own = self.overseer.work().failing();
            own.truncate(REPORTED_MAX);
            if let Err(error) = retained.publish(own).and_then(|()| recoveries.publish(recovered)) {
                tracing::debug!(%error, "report about background work not published, retrying");
            }

            let reports = retained.collect(is_reached);
            self.view.health.report_work(FailingWork::merge(reports.flat_map(|(_, report)| report)));
        }
    }
}
