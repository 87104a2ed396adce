//! The load of this node's concurrency limits, for `tumen top`.

use tumen_actors::node::Runtime;
use tumen_actors::overload::limits::ConcurrencyLimit;
use tumen_core::overload::{Tenant, TenantLoad};
use tumen_core::sorting::SharedSort;

use crate::reports::limits::{TopLimit, TopTenant};
use crate::reports::top::TopOrder;

const TENANTS_MAX: usize = 5;
/// An identity can have 4,096 bytes.
const TENANT_LEN_MAX: usize = 256;

/// Returns the declared limits, and those of the last resort.
pub(crate) fn own(runtime: &Runtime) -> Vec<TopLimit> {
    let actor_tracker = runtime.lease_guard().actor_tracker();
    let mut entries = Vec::new();
    for limit in actor_tracker.limits().declared() {
        entries.push(entry(runtime, limit.name.clone(), None, &limit.permits));
    }
    for (kind, method, permits) in actor_tracker.limits().imposed() {
        entries.push(entry(runtime, actor_tracker.message_name(method), Some(kind), &permits));
    }
    entries
}

pub(crate) fn sort(limits: &mut [TopLimit], order: TopOrder) {
    let figure = |limit: &TopLimit| match order {
        TopOrder::Busy => limit.utilisation,
        TopOrder::Rate => limit.per_second,
        TopOrder::Wait => limit.wait_ms.unwrap_or(0.0),
        TopOrder::Refused => limit.refused_per_second,
    };
    limits.shared_sort_by(|one, other| figure(other).total_cmp(&figure(one)));
}

fn entry(
    runtime: &Runtime,
    name: String,
    last_resort_for: Option<String>,
    permits: &ConcurrencyLimit,
) -> TopLimit {
    let report = permits.report();
    let recent = report.recent;
    let seconds = report.span.as_secs_f64();
    TopLimit {
        name,
        last_resort_for,
        node: runtime.id().node.clone(),
        concurrent: report.size.concurrent,
        running: report.running,
        waiting: report.waiting,
        utilisation: report.utilisation(),
        per_second: recent.granted as f64 / seconds,
        wait_ms: (recent.granted > 0).then(|| 1000.0 * recent.waited.as_secs_f64() / recent.granted as f64),
        refused_per_second: recent.rejected as f64 / seconds,
        tenants: permits.heaviest_tenants(TENANTS_MAX).into_iter().map(tenant_entry).collect(),
    }
}

fn tenant_entry(TenantLoad { tenant, running, waiting }: TenantLoad) -> TopTenant {
    let name = match tenant {
        Tenant::Named(name) => name.chars().take(TENANT_LEN_MAX).collect(),
        Tenant::Anonymous => "(anonymous)".to_owned(),
        Tenant::Background => "(background)".to_owned(),
    };
    TopTenant { name, running, waiting }
}
