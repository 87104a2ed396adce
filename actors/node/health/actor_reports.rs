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
use crate::cluster::health_monitor::Health;
use crate::cluster::pubsub::Hub;
use crate::cluster::snapshots::Snapshots;
use crate::maintenance_timer;
use crate::names::Names;
use crate::overload::queue_budget::queued_size;
use crate::partitions::router::Router;
use crate::supervision::{ActorLimit, ActorTracker, LimitUse, LimitWatch, PauseWatch, Watchdog};
use crate::usage::ThreadMeter;

/// A report whose kinds and numbers stay the same is published again after this time, for its ages and details.
const REFRESH_EVERY: Duration = Duration::from_secs(3);

/// The handles that the reports about actors need.
pub(crate) struct ActorProblems {
    pub(crate) id: NodeBoot,
    pub(crate) clock: Clock,
    pub(crate) hub: Hub,
    pub(crate) snapshots: Snapshots,
    pub(crate) health: Health,
    pub(crate) actor_tracker: ActorTracker,
    pub(crate) threads: Option<ThreadMeter>,
    pub(crate) router: Router,
    pub(crate) names: Names,
}

impl ActorProblems {
    /// Runs until the node stops. It belongs on the control threads, because handlers can block all others.
    pub(crate) async fn follow(mut self, silence_grace: Duration) {
        let retained = RetainedReport::with_len_max(&self.hub, "actors", MESSAGE_LEN_MAX);
        let mut watchdog = Watchdog::new(self.actor_tracker.clone());
        let mut pause_watch = PauseWatch::new(self.actor_tracker.clone(), silence_grace);
        let mut limit_watch = LimitWatch::new(self.actor_tracker.clone());
        let mut published_at = self.clock.now();

        loop {
            maintenance_timer::pause(Watchdog::CHECK_EVERY).await;
            pause_watch.check();
            self.actor_tracker.usage().end_round(self.threads.as_mut().map_or(0.0, ThreadMeter::read));
            self.actor_tracker.usage().set_limits_busy(self.actor_tracker.limits().end_round());
            let own = watchdog.check();
            limit_watch.check(actor_limits_used(&self.actor_tracker, &self.router, &self.names), &own);

            let now = self.clock.now();
            let published = retained.published();
            let is_outdated = *own != published && now.since(published_at) >= REFRESH_EVERY;
            if (is_outdated || !own.resembles(&published)) && retained.publish(ProblemReport::clone(&own)) {
                published_at = now;
            }

            let mut reports = self.reports_of_others(&retained);
            if !own.kinds.is_empty() {
                reports.insert(self.id.node.clone(), own);
            }
            self.health.report_actors(reports);
        }
    }

    fn reports_of_others(
        &self,
        retained: &RetainedReport<ProblemReport>,
    ) -> BTreeMap<NodeName, Arc<ProblemReport>> {
        let mut reports = BTreeMap::new();
        let Some(snapshot) = self.snapshots.newest() else { return reports };
        for (publisher, report) in retained.collect(|it| it.node != self.id.node && snapshot.names(it)) {
            reports.insert(publisher.node, Arc::new(report));
        }
        reports
    }
}

/// Returns the actors that use a notable part of a limit, including the queues of this node's casts to them.
pub(crate) fn actor_limits_used(
    actor_tracker: &ActorTracker,
    router: &Router,
    names: &Names,
) -> Vec<LimitUse> {
    let mut all = actor_tracker.limits_used();
    // An idle node doesn't visit its queues.
    if actor_tracker.queue_budget().used() >= queued_size(0) * ActorLimit::WaitingCasts.shown_from() {
        let casts = router.waiting_casts().into_iter().chain(names.waiting_casts());
        all.extend(casts.map(|(actor, used)| LimitUse { limit: ActorLimit::WaitingCasts, actor, used }));
    }
    all
}
