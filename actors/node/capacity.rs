//! Measures this node's room and reports a shortage, and applies the reports of all members to its primaries.

use std::sync::Arc;
use std::time::Duration;

use tumen_core::cluster::capacity::{Budget, ByteSize, CHECK_EVERY, Level, Report, WriteLimits};
use tumen_core::cluster::snapshot::Snapshot;
use tumen_core::cluster::topics::Topic;
use tumen_core::ids::NodeName;

use super::parts::NodeParts;
use crate::capacity::{Meter, Usage};
use crate::{codec, task, upkeep};

/// Interval between two measurements while each resource has more slack than `AMPLE`, in bytes.
const AMPLE_CHECK_EVERY: Duration = Duration::from_secs(1);
const AMPLE: u64 = 2 << 30;
/// Maximum size of a node's reports in bytes.
const REPORTS_LEN_MAX: usize = 1024;

/// Measures until the node stops.
pub(super) async fn measure(parts: Arc<NodeParts>, mut meter: Meter) {
    let mut published = Vec::<Report>::new();
    loop {
        let (replication, begun) = (parts.runtime.replication.clone(), tokio::time::Instant::now());
        let measuring = task::spawn_blocking(move || {
            let stored = replication.stored();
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
        let is_ample = usage.budgets.iter().all(|budget| budget.slack > AMPLE);
        parts.runtime.replication.handle_usage(usage);
        // With many thousands of replicas, measuring takes at most a third of the time.
        let short = (2 * begun.elapsed()).clamp(CHECK_EVERY, AMPLE_CHECK_EVERY);
        upkeep::sleep(if is_ample { AMPLE_CHECK_EVERY } else { short }).await;
    }
}

/// Follows the reports until the node stops. It is apart from [`measure`], which a stalled disk blocks.
pub(super) async fn follow(parts: Arc<NodeParts>) {
    let (gate, mut applied) = (parts.runtime.replication.write_gate(), (None::<Arc<Snapshot>>, Vec::new()));
    loop {
        upkeep::sleep(CHECK_EVERY).await;
        let Some(snapshot) = parts.view.snapshots.newest() else { continue };
        let reports = collect_reports(&parts, &snapshot);
        if reports.is_empty() && applied.1.is_empty() {
            continue;
        }
        if reports != applied.1 || !applied.0.as_ref().is_some_and(|former| Arc::ptr_eq(former, &snapshot)) {
            gate.set_limits(WriteLimits::new(&snapshot, &reports));
            let reasons = reports.iter().filter_map(|(node, report)| report.reason(node));
            parts.view.health.report_shortages(reasons.collect());
            applied = (Some(snapshot), reports);
        }
        gate.refill();
    }
}

fn log_changes(former: &[Budget], present: &[Budget]) {
    for budget in present {
        let was =
            former.iter().find(|it| it.resource == budget.resource).map_or(Level::Enough, |it| it.level);
        let (resource, advice) = (budget.resource.name(), budget.resource.advice());
        let (room, limit) = (ByteSize(budget.room), ByteSize(budget.limit));
        match (was, budget.level) {
            (Level::Enough | Level::Low, Level::Full) => {
                tracing::error!(resource, %limit, "node is full, writes that need room are refused: {advice}");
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
    all.sort_by(|(one, _), (other, _)| one.cmp(other));
    all
}

fn topic() -> Topic {
    Topic::new("capacity").expect("a short name")
}
