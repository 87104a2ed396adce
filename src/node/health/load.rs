//! The load of each member, for the dashboard. Nodes exchange it only while a page is open.

#[cfg(feature = "http")]
use std::collections::BTreeMap;
#[cfg(feature = "http")]
use std::time::Duration;

use serde_json::{Value, json};
use tumen_actors::calls::call_durations::Outcome;
use tumen_actors::histogram::BUCKETS;
use tumen_actors::platform;
use tumen_actors::supervision::WorkTotals;
#[cfg(feature = "http")]
use tumen_actors::task;
use tumen_core::sorting::SharedSort;

use crate::entity_kinds::OwnKinds;
use crate::node::membership::cluster_client::ClusterClient;
#[cfg(feature = "http")]
use crate::node::membership::peer_query::PeerQuery;
use crate::reports::storage::NodeStorage;

/// Maximum wait for another node's load.
#[cfg(feature = "http")]
const LOAD_WITHIN: Duration = Duration::from_millis(400);

/// Number of keys in a node's load.
const BUSY_KEYS_MAX: usize = 10;

/// The part of a node that reports its load, and collects those of the others.
pub(crate) struct Loads {
    cluster: ClusterClient,
    entity_kinds: OwnKinds,
}

impl Loads {
    pub(crate) const fn new(cluster: ClusterClient, entity_kinds: OwnKinds) -> Self {
        Self { cluster, entity_kinds }
    }

    /// The loads of the live nodes that respond. An older node may not have this service.
    #[cfg(feature = "http")]
    pub(crate) async fn all(&self) -> BTreeMap<String, Value> {
        let requests = self.cluster.live_nodes().into_iter().map(|name| async move {
            if name == *self.cluster.own_name() {
                return Some((name.to_string(), self.own()));
            }
            Some((name.to_string(), self.cluster.ask_json(&name, PeerQuery::LOAD, &[], LOAD_WITHIN).await?))
        });
        task::join_all(requests).await.into_iter().flatten().collect()
    }

    /// Totals since the start, from which the page computes rates. Fields may be added, but not removed.
    pub(crate) fn own(&self) -> Value {
        let runtime = self.cluster.runtime();
        let mut buckets = [0; BUCKETS + 1];
        let mut errors = 0;
        for (outcome, durations) in runtime.router().durations().read() {
            buckets.iter_mut().zip(durations.counts).for_each(|(sum, count)| *sum += count);
            if !matches!(outcome, Outcome::Ok | Outcome::Rejected) {
                errors += durations.counts.iter().sum::<u64>();
            }
        }

        let requests = runtime.worker_table().request_counters().counts();
        let transfers = runtime.replication().local_transfers().into_iter().map(|transfer| transfer.handover);
        let snapshot = self.cluster.snapshot();
        let receiving = transfers.filter(|handover| handover.to == *self.cluster.own_name());
        let receiving = receiving.filter_map(|handover| Some(snapshot.as_ref()?.name_of(handover.partition)));
        let backlog = self.entity_kinds.backlog();

        json!({
            "boot": format!("{:x}", self.cluster.runtime().id().boot.0),
            "seconds": runtime.lease_guard().now().since(tumen_core::MonotonicTime::ZERO).as_secs_f64(),
            "buckets": buckets,
            "bucket_sums_us": runtime.router().durations().sums_us(),
            "errors": errors,
            "requests": requests.iter().map(|(_, counts)| counts.sent()).sum::<u64>(),
            "lag": runtime.replication().stats().iter().map(|stats| stats.lag).sum::<u64>(),
            "waiting": runtime.worker_table().waiting().0,
            "cpu_seconds": platform::processor_time().as_secs_f64(),
            "resident_bytes": platform::resident_memory(),
            "violations": self.cluster.runtime().invariants().violations,
            "receiving": receiving.collect::<Vec<_>>(),
            "fullness": runtime.lease_guard().actor_tracker().usage().fullness(),
            "busy_keys": self.busy_keys(),
            "storage": NodeStorage::of(runtime),
            "work": self.work(),
            "backlog": { "waiting": backlog.waiting, "failing": backlog.failing, "dead": backlog.dead },
        })
    }

    fn work(&self) -> Vec<Value> {
        let totals = self.cluster.runtime().lease_guard().actor_tracker().work().totals();
        let shape = |it: &WorkTotals| {
            json!({
                "work": it.work.as_str(),
                "kind": it.kind,
                "method": it.method,
                "successes": it.successes,
                "failures": it.failures,
                "rejections": it.rejections,
            })
        };
        totals.iter().map(shape).collect()
    }

    /// The entities of this node that get the most messages, the busiest first.
    fn busy_keys(&self) -> Vec<Value> {
        let mut busy = self.cluster.runtime().lease_guard().actor_tracker().usage().entities();
        let total: f64 = busy.iter().map(|(_, rates)| rates.per_second).sum();
        busy.retain(|(_, rates)| 100.0 * rates.per_second >= total);
        busy.shared_sort_by(|one, other| other.1.per_second.total_cmp(&one.1.per_second));

        let busiest = busy.iter().take(BUSY_KEYS_MAX);
        busiest
            .map(|(it, rates)| json!({ "kind": it.kind, "key": it.name, "per_second": rates.per_second }))
            .collect()
    }
}
