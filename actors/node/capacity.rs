//! Measures this node's room and reports a shortage, and applies the reports of all members to its primaries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tumen_core::cluster::capacity::{
    Budget, ByteSize, CHECK_EVERY, Level, Remedies, Report, Shortages, TableLens,
};
use tumen_core::cluster::snapshot::Snapshot;
use tumen_core::cluster::topics::Topic;
use tumen_core::ids::NodeName;
use tumen_core::sorting::{CollectOrdered, SharedSort};

use super::parts::NodeParts;
use crate::capacity::{Meter, Usage};
use crate::cluster::assignment_coordinator::AssignmentCoordinatorMsg;
use crate::opaque::Opaque;
use crate::{codec, task, upkeep};

/// Interval between two measurements while each resource has more slack than `AMPLE`, in bytes.
const AMPLE_CHECK_EVERY: Duration = Duration::from_secs(1);
const AMPLE: u64 = 2 << 30;
/// Maximum size of a node's reports in bytes.
const REPORTS_LEN_MAX: usize = 1024;
/// Interval at which the sizes of tables are published and compared while a node is full.
const TABLES_EVERY: Duration = Duration::from_millis(500);
/// Maximum number of tables whose size a node publishes, and the length of that message in bytes.
const TABLES_MAX: usize = 4096;
const TABLES_LEN_MAX: usize = 32 * TABLES_MAX;
/// Time for which a full node without slack still takes writes, while the others take over.
const HANDOVER_WITHIN: Duration = Duration::from_secs(5);

/// The facts by which the node's primaries act.
struct Applied {
    snapshot: Arc<Snapshot>,
    reports: Vec<(NodeName, Report)>,
    at: Instant,
    /// Time since which the same nodes are full.
    full_since: Instant,
}

/// Measures until the node stops.
pub(super) async fn measure(parts: Arc<Opaque<NodeParts>>, mut meter: Meter) {
    let mut published = Vec::<Report>::new();
    let mut published_tables = TableLens::new();
    let mut tables_due = upkeep::now();

    loop {
        let replication = parts.runtime.replication.clone();
        let begun = Instant::now();
        let measuring = task::spawn_blocking(move || {
            let stored = replication.storage().stored();
            (Usage { budgets: meter.measure(&stored), stored }, meter)
        });
        let usage;
        (usage, meter) = match measuring.await {
            Ok(measured) => measured,
            Err(error) => return tracing::debug!(%error, "measuring of disk and memory ended"),
        };

        log_changes(&parts.runtime.replication.usage().budgets, &usage.budgets);
        let reports: Vec<_> = usage.budgets.iter().map(Budget::report).filter(Report::is_needed).collect();
        let is_outdated = reports.len() != published.len()
            || reports.iter().zip(&published).any(|(new, old)| new.outdates(old));
        if is_outdated && publish(&parts, &reports) {
            published = reports;
        }

        if upkeep::now() >= tables_due {
            tables_due = upkeep::now() + TABLES_EVERY;
            publish_tables(&parts, &usage, &mut published_tables);
        }

        let is_ample = usage.budgets.iter().all(|budget| budget.slack > AMPLE);
        parts.runtime.replication.handle_usage(usage);

        // With many thousands of replicas, measuring takes at most a third of the time.
        let short = (2 * begun.elapsed()).clamp(CHECK_EVERY, AMPLE_CHECK_EVERY);
        upkeep::pause(if is_ample { AMPLE_CHECK_EVERY } else { short }).await;
    }
}

/// Follows the reports until the node stops. It is apart from [`measure`], which a stalled disk blocks.
pub(super) async fn follow(parts: Arc<Opaque<NodeParts>>) {
    let mut applied = None::<Applied>;
    loop {
        upkeep::pause(CHECK_EVERY).await;
        let Some(snapshot) = parts.view.snapshots.newest() else { continue };
        let reports = collect_reports(&parts, &snapshot);
        if reports.is_empty() && applied.as_ref().is_none_or(|it| it.reports.is_empty()) {
            continue;
        }
        let now = upkeep::now();
        let is_current = |it: &Applied| {
            it.reports == reports
                && Arc::ptr_eq(&it.snapshot, &snapshot)
                && (now < it.at + TABLES_EVERY || full_nodes(&reports).next().is_none())
        };
        if !applied.as_ref().is_some_and(is_current) {
            let same = applied.filter(|it| full_nodes(&it.reports).eq(full_nodes(&reports)));
            let full_since = same.map_or(now, |it| it.full_since);
            apply(&parts, &snapshot, &reports, now >= full_since + HANDOVER_WITHIN);
            applied = Some(Applied { snapshot, reports, at: now, full_since });
        }
        parts.runtime.replication.capacity().write_gate().refill();
    }
}

fn full_nodes(reports: &[(NodeName, Report)]) -> impl Iterator<Item = &NodeName> {
    reports.iter().filter(|(_, report)| report.level == Level::Full).map(|(node, _)| node)
}

fn apply(parts: &NodeParts, snapshot: &Snapshot, reports: &[(NodeName, Report)], is_handover_overdue: bool) {
    let replication = &parts.runtime.replication;
    let tables = &collect_tables(parts, snapshot);
    let stalled = &replication.stalled_disks().nodes();
    let records = &replication.replicas().led_records();
    let shortages = Shortages { snapshot, records, reports, tables, stalled, is_handover_overdue };
    let Remedies { limits, left_out, avoided, reasons } =
        shortages.remedies(|partition| replication.replicas().table_len(partition));
    replication.capacity().write_gate().set_limits(limits);
    replication.stalled_disks().set_left_out(left_out);
    parts.runtime.ports.coordinator.cast(AssignmentCoordinatorMsg::FullNodes(avoided));
    parts.view.health.report_shortages(reasons);
}

/// Publishes the sizes of this node's largest tables while it is full, so that the primaries see which ones would shrink.
fn publish_tables(parts: &NodeParts, usage: &Usage, published: &mut TableLens) {
    let is_full = usage.budgets.iter().any(|budget| budget.level == Level::Full);
    let largest = if is_full { usage.stored.largest(TABLES_MAX) } else { Vec::new() };
    let replication = &parts.runtime.replication;
    let tables: TableLens =
        largest.into_iter().map(|(it, _)| (it.index, replication.replicas().table_len(it))).collect_map();
    if tables == *published {
        return;
    }
    match parts.hub.retain(&tables_topic(), codec::pack(&tables)) {
        Ok(_) => *published = tables,
        Err(error) => tracing::debug!(%error, "sizes of tables not published, retrying"),
    }
}

fn collect_tables(parts: &NodeParts, snapshot: &Snapshot) -> BTreeMap<NodeName, TableLens> {
    let messages = parts.hub.current(&tables_topic()).into_iter().filter(|it| snapshot.names(&it.publisher));
    messages
        .filter_map(|it| Some((it.publisher.node.clone(), codec::decode(&it.body, TABLES_LEN_MAX).ok()?)))
        .collect_map()
}

fn log_changes(former: &[Budget], present: &[Budget]) {
    for budget in present {
        let was =
            former.iter().find(|it| it.resource == budget.resource).map_or(Level::Enough, |it| it.level);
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
                tracing::info!(resource, %room, %limit, "node has room again");
            }
            _ => {}
        }
    }
}

/// Returns whether the reports were published.
fn publish(parts: &NodeParts, reports: &[Report]) -> bool {
    if reports.is_empty() {
        parts.hub.release(&topic());
        return true;
    }
    let published = parts.hub.retain(&topic(), codec::pack(&reports));
    published.inspect_err(|error| tracing::debug!(%error, "capacity report not published, retrying")).is_ok()
}

/// The reports of the members that receive writes, this node included.
fn collect_reports(parts: &NodeParts, snapshot: &Snapshot) -> Vec<(NodeName, Report)> {
    let mut all = Vec::new();
    for message in parts.hub.current(&topic()) {
        let node = &message.publisher.node;
        if snapshot.names(&message.publisher)
            && snapshot.member(node.as_str()).is_some_and(|it| it.status.may_serve())
        {
            let reports = codec::decode::<Vec<Report>>(&message.body, REPORTS_LEN_MAX).unwrap_or_default();
            all.extend(reports.into_iter().map(|report| (node.clone(), report)));
        }
    }
    all.shared_sort_by(|(one, _), (other, _)| one.cmp(other));
    all
}

fn topic() -> Topic {
    Topic::new("capacity").expect("a short name")
}

fn tables_topic() -> Topic {
    Topic::new("capacity-tables").expect("a short name")
}
