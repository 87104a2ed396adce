//! The load of each member, for the dashboard. Nodes exchange it only while a page is open.
//!
//! Other questions use the same service, because a node of 0.1.1 answers each of its requests with its load.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::Instant;
use tumen_actors::calls::call_durations::Outcome;
use tumen_actors::histogram::BUCKETS;
use tumen_actors::platform;
use tumen_actors::transport::{IncomingRequest, Service};

use super::handle::Node;
use super::set_aside::ASK_SET_ASIDE;
use crate::supervision::{ASK_RESTART, ASK_TREE, answer_tree};

/// Maximum wait for another node's load.
const LOAD_WITHIN: Duration = Duration::from_millis(400);

/// Number of keys in a node's load.
const BUSY_KEYS_MAX: usize = 10;

/// Body of a request that measures the round trip. The reply is empty.
pub(super) const ASK_NOTHING: &[u8] = b"ping";
/// Body of a request for the node's view of the cluster.
pub(super) const ASK_VIEW: &[u8] = b"view";

impl Node {
    /// Answers the requests of other nodes for this node's load.
    pub(super) fn serve_load(&self) {
        let inner = Arc::downgrade(&self.inner);
        let serve = move |batch: &mut Vec<IncomingRequest>| {
            let Some(inner) = inner.upgrade() else { return };
            let node = Self { inner };
            for IncomingRequest { body, reply, .. } in batch.drain(..) {
                match &*body {
                    ASK_NOTHING => reply.send(&[]),
                    ASK_VIEW => {
                        // The view takes locks, and the connection's reader must not wait.
                        let node = node.clone();
                        tokio::spawn(
                            async move { reply.send(json!(node.own_view()).to_string().as_bytes()) },
                        );
                    }
                    asked if asked.starts_with(ASK_SET_ASIDE) => {
                        let answer = node.clone().answer_set_aside(asked.to_vec());
                        tokio::spawn(async move { reply.send(&answer.await) });
                    }
                    asked if asked.starts_with(ASK_TREE) => {
                        let answer = answer_tree(node.clone(), asked.to_vec());
                        tokio::spawn(async move { reply.send(&answer.await) });
                    }
                    asked if asked.starts_with(ASK_RESTART) => {
                        let node = node.clone();
                        let asked = asked.to_vec();
                        tokio::spawn(async move {
                            reply.send(json!(node.answer_restart(&asked)).to_string().as_bytes());
                        });
                    }
                    _ => reply.send(node.own_load().to_string().as_bytes()),
                }
            }
        };
        self.runtime().transport().serve(Service::Load, Arc::new(serve));
    }

    /// The loads of the live nodes that answer. Nodes of version 0.1.0 don't.
    pub(crate) async fn loads(&self) -> BTreeMap<String, Value> {
        let requests = self.live_nodes().into_iter().map(|name| async move {
            if name == *self.name() {
                return Some((name.to_string(), self.own_load()));
            }
            let reply = self.runtime().transport().call(&name, Service::Load, LOAD_WITHIN, |_| {}).await;
            Some((name.to_string(), serde_json::from_slice(&reply.ok()?).ok()?))
        });
        join_all(requests).await.into_iter().flatten().collect()
    }

    /// Totals since the start, from which the page computes rates. Fields may be added, but not removed.
    fn own_load(&self) -> Value {
        let runtime = self.runtime();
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
        let snapshot = self.snapshot();
        let receiving = transfers.filter(|handover| handover.to == *self.name());
        let receiving = receiving.filter_map(|handover| Some(snapshot.as_ref()?.name_of(handover.partition)));
        json!({
            "boot": format!("{:x}", self.id().boot.0),
            "seconds": runtime.lease_guard().now().since(tumen_core::Moment::ZERO).as_secs_f64(),
            "buckets": buckets,
            "errors": errors,
            "requests": requests.iter().map(|(_, counts)| counts.sent()).sum::<u64>(),
            "lag": runtime.replication().stats().iter().map(|stats| stats.lag).sum::<u64>(),
            "waiting": runtime.worker_table().waiting().0,
            "cpu_seconds": platform::processor_time().as_secs_f64(),
            "resident_bytes": platform::resident_memory(),
            "violations": self.admin().invariants().violations,
            "receiving": receiving.collect::<Vec<_>>(),
            "busy_keys": self.busy_keys(),
            "storage": self.storage(),
        })
    }

    /// The entities of this node that get the most messages, the busiest first.
    fn busy_keys(&self) -> Vec<Value> {
        let now = Instant::now();
        let mut busy = Vec::new();
        for kind in self.entity_client().entity_kinds().all.iter() {
            busy.extend(
                kind.counters.busy_keys.rates(now).into_iter().map(|(key, rate)| (rate, kind.name, key)),
            );
        }
        busy.sort_by(|one, other| other.0.total_cmp(&one.0));
        busy.truncate(BUSY_KEYS_MAX);
        busy.iter().map(|(rate, kind, key)| json!({ "kind": kind, "key": key, "per_second": rate })).collect()
    }
}
