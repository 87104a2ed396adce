//! Finds the background work that keeps failing anywhere in the cluster.
//!
//! ```text
//!  schedules of children ─ stored in the directories ─▶ each node's name table ─┐
//!  other work of workers and children ─ topic `streaks` ─▶ each node's streaks ─┼─▶ health, metrics
//!  work of entities ─ judged by each node ─ topic `work` ───────────────────────┘
//! ```
//!
//! A node whose work succeeds sends nothing. A node that doesn't know a topic keeps its values without reading them. Versions
//! before 0.1.14 report all their work on the topic `work`.

use std::collections::BTreeSet;
use std::time::Duration;

use tumen_core::ids::NodeBoot;
use tumen_core::supervision::{FailingWork, Sharing};

use super::retained_report::RetainedReport;
use crate::clock::Clock;
use crate::cluster::health_monitor::Health;
use crate::cluster::pubsub::Hub;
use crate::maintenance_timer;
use crate::names::NameTable;
use crate::node::membership::cluster_view::ConnectivityWatch;
use crate::supervision::{ActorTracker, KindUpdate};

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Maximum number of entries in one report. Each takes up to 8 KiB, and a topic's message is limited to 1 MiB.
const REPORTED_MAX: usize = 64;
/// Maximum number of streak updates in one report.
const UPDATES_MAX: usize = 128;

/// The handles that the reports about background work need.
pub(crate) struct WorkReports {
    pub(crate) id: NodeBoot,
    pub(crate) hub: Hub,
    pub(crate) connectivity: ConnectivityWatch,
    pub(crate) health: Health,
    pub(crate) actor_tracker: ActorTracker,
    pub(crate) table: NameTable,
    pub(crate) clock: Clock,
}

impl WorkReports {
    /// Runs until the node stops.
    pub(crate) async fn follow(self) {
        let reports = RetainedReport::<Vec<FailingWork>>::new(&self.hub, "work");
        let updates = RetainedReport::<Vec<KindUpdate>>::new(&self.hub, "streaks");
        let streaks = self.actor_tracker.work().streaks();
        streaks.name_node(self.id.node.clone());

        let mut reached = BTreeSet::new();
        loop {
            maintenance_timer::pause(CHECK_EVERY).await;
            let connectivity = self.connectivity.current();
            let has_new_node = !connectivity.reached.is_subset(&reached);
            reached.clone_from(&connectivity.reached);
            // Ignore nodes without a session, which can't withdraw their reports.
            let is_reached = |boot: &NodeBoot| reached.contains(boot);

            for (_, report) in updates.collect(|it| *it != self.id && is_reached(it)) {
                report.into_iter().for_each(|update| streaks.handle_update(update));
            }

            let mut of_entities = streaks.failing(Sharing::Local);
            of_entities.truncate(REPORTED_MAX);
            for work in &mut of_entities {
                // Keep only the keys that count as failing, because the report has no other way to mark them.
                work.keys.drain(..work.keys.len() - work.failing_keys());
            }
            let changes = streaks.take_updates(has_new_node, UPDATES_MAX);
            if reports.publish(of_entities) {
                updates.publish(changes);
            }

            let mut failing = self.table.failing_schedules(self.clock.unix());
            failing.extend(streaks.failing(Sharing::Cluster));
            for (sender, report) in reports.collect(is_reached) {
                let node = Some(sender.node.to_string());
                failing.extend(report.into_iter().map(|it| FailingWork { node: node.clone(), ..it }));
            }

            let mut failing = FailingWork::merge(failing);
            FailingWork::remove_repetitions(&mut failing);
            self.health.report_work(failing);
        }
    }
}
