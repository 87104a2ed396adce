//! Checks this node's actors, and collects the reports of the other members.
//!
//! ```text
//!  Watchdog ─▶ TroubleReport ─▶ topic `actors` ─▶ every node ─▶ health, `tumen actors`
//! ```
//!
//! A node without problems sends nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tumen_core::cluster::topics::MESSAGE_LEN_MAX;
use tumen_core::ids::{NodeBoot, NodeName};
use tumen_core::supervision::ProblemReport;

use super::retained_report::RetainedReport;
use crate::clock::Clock;
use crate::cluster::pubsub::Hub;
use crate::maintenance_timer;
use crate::node::membership::cluster_view::ClusterView;
use crate::supervision::{ActorTracker, PauseWatch, Watchdog};
use crate::usage::ThreadMeter;

/// A report whose kinds and numbers stay the same is published again after this time, for its ages and details.
const REFRESH_EVERY: Duration = Duration::from_secs(3);

/// The handles that the reports about actors need.
pub(crate) struct ActorProblems {
    pub(crate) id: NodeBoot,
    pub(crate) clock: Clock,
    pub(crate) hub: Hub,
    pub(crate) view: Arc<ClusterView>,
    pub(crate) actor_tracker: ActorTracker,
    pub(crate) threads: Option<ThreadMeter>,
}

impl ActorProblems {
    /// Runs until the node stops. It belongs on the control threads, because handlers can block all others.
    pub(crate) async fn follow(mut self, silence_grace: Duration) {
        let retained = RetainedReport::with_len_max(&self.hub, "actors", MESSAGE_LEN_MAX);
        let mut watchdog = Watchdog::new(self.actor_tracker.clone());
        let mut pause_watch = PauseWatch::new(self.actor_tracker.clone(), silence_grace);
        let mut published_at = self.clock.now();

        loop {
            maintenance_timer::pause(Watchdog::CHECK_EVERY).await;
            pause_watch.check();
            self.actor_tracker.usage().end_round(self.threads.as_mut().map_or(0.0, ThreadMeter::read));
            self.actor_tracker.usage().set_limits_busy(self.actor_tracker.limits().end_round());
            let own = watchdog.check();

            let now = self.clock.now();
            let published = retained.published();
            let is_outdated = *own != published && now.since(published_at) >= REFRESH_EVERY;
            if is_outdated || !own.resembles(&published) {
                match retained.publish(ProblemReport::clone(&own)) {
                    Ok(()) => published_at = now,
                    Err(error) => tracing::debug!(%error, "report about actors not published, retrying"),
                }
            }

            let mut reports = self.reports_of_others(&retained);
            if !own.kinds.is_empty() {
                reports.insert(self.id.node.clone(), own);
            }
            self.view.health.report_actors(reports);
        }
    }

    fn reports_of_others(
        &self,
        retained: &RetainedReport<ProblemReport>,
    ) -> BTreeMap<NodeName, Arc<ProblemReport>> {
        let mut reports = BTreeMap::new();
        let Some(snapshot) = self.view.snapshots.newest() else { return reports };
        for (publisher, report) in retained.collect(|it| it.node != self.id.node && snapshot.names(it)) {
            reports.insert(publisher.node, Arc::new(report));
        }
        reports
    }
}
