//! Measures this node's free disk and memory, and reports any shortage. Also applies the reports of all members to this
//! node's primaries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::cluster::replication::capacity::{
    Budget, ByteSize, CHECK_EVERY, Level, Remedies, Resource, ResourceReport, Shortages, TableLens,
};
use tumen_core::ids::{NodeBoot, NodeName};
use tumen_core::sorting::{CollectOrdered, SharedSort};

use crate::actor_port::ActorPort;
use crate::cluster::assignment_coordinator::AssignmentCoordinatorMsg;
use crate::cluster::health_monitor::{Health, Source};
use crate::cluster::pubsub::Hub;
use crate::cluster::snapshots::Snapshots;
use crate::extension::Extension;
use crate::node::health::retained_report::RetainedReport;
use crate::node::membership::cluster_view::ClusterView;
use crate::overload::capacity::{Meter, Usage};
use crate::replication::Replication;
use crate::{maintenance_timer, task};

/// Interval between two measurements while every resource has more than `AMPLE` bytes to spare.
const AMPLE_CHECK_EVERY: Duration = Duration::from_secs(1);
const AMPLE: u64 = 2 << 30;
/// Maximum size of a node's reports in bytes.
const REPORTS_LEN_MAX: usize = 1024;
/// Interval at which the sizes of tables are published and compared while a node is full.
const TABLES_EVERY: Duration = Duration::from_millis(500);
/// Maximum number of tables whose size a node publishes, and the length of that message in bytes.
const TABLES_MAX: usize = 4096;
const TABLES_LEN_MAX: usize = 32 * TABLES_MAX;
/// How long a full node without any spare capacity still accepts writes, while other nodes take over.
const HANDOVER_WITHIN: Duration = Duration::from_secs(5);

/// Exchanges the reports about capacity.
pub(crate) struct CapacityReports {
    snapshots: Snapshots,
    health: Health,
    replication: Replication,
    extension: Option<Arc<dyn Extension>>,
    coordinator: ActorPort<AssignmentCoordinatorMsg>,
    shortages: RetainedReport<Vec<ResourceReport>>,
    tables: RetainedReport<TableLens>,
}

/// The facts that were last applied to the node's primaries.
struct Applied {
    snapshot: Arc<Snapshot>,
    reports: Vec<(NodeName, ResourceReport)>,
    at: Instant,
    /// Time since which the same nodes are full.
    full_since: Instant,
}

impl CapacityReports {
    pub(crate) fn new(
        hub: &Hub,
        view: &ClusterView,
        replication: Replication,
        extension: Option<Arc<dyn Extension>>,
        coordinator: ActorPort<AssignmentCoordinatorMsg>,
    ) -> Self {
        let shortages = RetainedReport::with_len_max(hub, "capacity", REPORTS_LEN_MAX);
        let tables = RetainedReport::with_len_max(hub, "capacity-tables", TABLES_LEN_MAX);
        Self {
            snapshots: view.snapshots.clone(),
            health: view.health.clone(),
            replication,
            extension,
            coordinator,
            shortages,
            tables,
        }
    }

    /// Measures until the node stops.
    pub(crate) async fn measure(self: Arc<Self>, mut meter: Meter) {
        let mut tables_due = maintenance_timer::now();

        loop {
            let replication = self.replication.clone();
            let begun = Instant::now();
            let measuring = task::spawn_blocking(move || {
                let stored = replication.storage().stored();
                (Usage { budgets: meter.measure(&stored), stored }, meter)
            });
            let usage;
            (usage, meter) = match measuring.await {
                Ok(measured) => measured,
                Err(error) => return tracing::debug!(%error, "measuring of disk and memory stopped"),
            };

            log_changes(&self.replication.usage().budgets, &usage.budgets);
            let reports: Vec<_> =
                usage.budgets.iter().map(Budget::report).filter(ResourceReport::is_needed).collect();
            let published = self.shortages.published();
            let is_outdated = reports.len() != published.len()
                || reports.iter().zip(&published).any(|(new, old)| new.outdates(old));
            if is_outdated {
                self.shortages.publish(reports);
            }

            if maintenance_timer::now() >= tables_due {
                tables_due = maintenance_timer::now() + TABLES_EVERY;
                self.publish_tables(&usage);
            }

            self.pass_on_memory_limit(&usage);
            let is_ample = usage.budgets.iter().all(|budget| budget.slack > AMPLE);
            self.replication.handle_usage(usage);

            // With many thousands of replicas, measuring takes at most a third of the time.
            let short = (2 * begun.elapsed()).clamp(CHECK_EVERY, AMPLE_CHECK_EVERY);
            maintenance_timer::pause(if is_ample { AMPLE_CHECK_EVERY } else { short }).await;
        }
    }

    fn pass_on_memory_limit(&self, usage: &Usage) {
        let Some(extension) = &self.extension else { return };
        let Some(memory) = usage.budgets.iter().find(|it| it.resource == Resource::Memory) else { return };
        let Some(snapshot) = self.snapshots.newest() else { return };
        let replicas = snapshot.users().spec.replication.min(snapshot.servers().count() as u32);
        extension.handle_memory_limit(memory.limit, replicas);
    }

    /// Follows the reports until the node stops. This is separate from [`Self::measure`], which a stalled disk can
    /// block.
    pub(crate) async fn follow(self: Arc<Self>) {
        let mut applied = None::<Applied>;
        loop {
            maintenance_timer::pause(CHECK_EVERY).await;
            let Some(snapshot) = self.snapshots.newest() else { continue };
            let reports = self.collect_reports(&snapshot);
            if reports.is_empty() && applied.as_ref().is_none_or(|it| it.reports.is_empty()) {
                continue;
            }
            let now = maintenance_timer::now();
            let is_current = |it: &Applied| {
                it.reports == reports
                    && Arc::ptr_eq(&it.snapshot, &snapshot)
                    && (now < it.at + TABLES_EVERY || full_nodes(&reports).next().is_none())
            };
            if !applied.as_ref().is_some_and(is_current) {
                let same = applied.filter(|it| full_nodes(&it.reports).eq(full_nodes(&reports)));
                let full_since = same.map_or(now, |it| it.full_since);
                self.apply(&snapshot, &reports, now >= full_since + HANDOVER_WITHIN);
                applied = Some(Applied { snapshot, reports, at: now, full_since });
            }
            self.replication.capacity().write_gate().refill();
        }
    }

    fn apply(&self, snapshot: &Snapshot, reports: &[(NodeName, ResourceReport)], is_handover_overdue: bool) {
        let replication = &self.replication;
        let tables = &self.collect_tables(snapshot);
        let stalled = &replication.stalled_disks().nodes();
        let records = &replication.replicas().led_records();
        let shortages = Shortages { snapshot, records, reports, tables, stalled, is_handover_overdue };
        let Remedies { limits, left_out, avoided, reasons } =
            shortages.remedies(|partition| replication.replicas().table_len(partition));
        replication.capacity().write_gate().set_limits(limits);
        replication.stalled_disks().set_left_out(left_out);
        self.coordinator.cast(AssignmentCoordinatorMsg::FullNodes(avoided));
        self.health.report(Source::ignoring_figures("shortages"), reasons);
    }

    /// Publishes the sizes of this node's largest tables while it is full, so that the primaries see which ones would shrink.
    fn publish_tables(&self, usage: &Usage) {
        let is_full = usage.budgets.iter().any(|budget| budget.level == Level::Full);
        let largest = if is_full { usage.stored.largest(TABLES_MAX) } else { Vec::new() };
        let replication = &self.replication;
        let tables: TableLens =
            largest.into_iter().map(|(it, _)| (it.index, replication.replicas().table_len(it))).collect_map();
        if tables == self.tables.published() {
            return;
        }
        self.tables.replace(Some(tables));
    }

    fn collect_tables(&self, snapshot: &Snapshot) -> BTreeMap<NodeName, TableLens> {
        self.tables
            .collect(|it| snapshot.names(it))
            .map(|(publisher, lens)| (publisher.node, lens))
            .collect_map()
    }

    /// The reports of the members that receive writes, this node included.
    fn collect_reports(&self, snapshot: &Snapshot) -> Vec<(NodeName, ResourceReport)> {
        let may_serve = |id: &NodeBoot| {
            snapshot.names(id) && snapshot.member(id.node.as_str()).is_some_and(|it| it.status.may_serve())
        };
        let mut all = Vec::new();
        for (publisher, reports) in self.shortages.collect(may_serve) {
            all.extend(reports.into_iter().map(|report| (publisher.node.clone(), report)));
        }
        all.shared_sort_by(|(one, _), (other, _)| one.cmp(other));
        all
    }
}

fn full_nodes(reports: &[(NodeName, ResourceReport)]) -> impl Iterator<Item = &NodeName> {
    reports.iter().filter(|(_, report)| report.level == Level::Full).map(|(node, _)| node)
}

fn log_changes(previous: &[Budget], present: &[Budget]) {
    for budget in present {
        let was =
            previous.iter().find(|it| it.resource == budget.resource).map_or(Level::Enough, |it| it.level);
        let resource = budget.resource.name();
        let advice = budget.resource.advice();
        let room = ByteSize(budget.room);
        let limit = ByteSize(budget.limit);
        match (was, budget.level) {
            (Level::Enough | Level::Low, Level::Full) => {
                tracing::error!(resource, %limit, "node is full, it stores no further data: {advice}");
            }
            (Level::Enough, Level::Low) => {
                tracing::warn!(resource, %room, %limit, "node is almost full: {advice}");
            }
            (Level::Full, Level::Enough | Level::Low) | (Level::Low, Level::Enough) => {
                tracing::info!(resource, %room, %limit, "node has free capacity again");
            }
            _ => {}
        }
    }
}
