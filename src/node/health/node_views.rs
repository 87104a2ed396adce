//! Each node's own view of the cluster. `tumen doctor` compares them.

use std::sync::Arc;
#[cfg(feature = "http")]
use std::time::Duration;

use super::cluster_health::{reason_shape, two_clusters};
use crate::node::deploys::readiness::Readiness;
use crate::node::membership::cluster_client::ClusterClient;
#[cfg(feature = "http")]
use crate::node::membership::peer_query::PeerQuery;
use crate::reports::views::{NodeView, RecentCalls};

use tumen_actors::supervision::WorkTotals;
#[cfg(feature = "http")]
use tumen_actors::task;
use tumen_core::sorting::CollectOrdered;
use tumen_core::supervision::FailingWork;

/// Maximum wait for another node's view.
#[cfg(feature = "http")]
const VIEW_WITHIN: Duration = Duration::from_secs(1);

/// Number of notes about background work in a view.
const WORK_NOTES_MAX: usize = 8;

/// The part of a node that reports its view of the cluster, and collects those of the others.
pub(crate) struct Views {
    cluster: ClusterClient,
    readiness: Arc<Readiness>,
    is_findable: bool,
}

impl Views {
    pub(crate) const fn new(cluster: ClusterClient, readiness: Arc<Readiness>, is_findable: bool) -> Self {
        Self { cluster, readiness, is_findable }
    }

    /// Returns this node's view, followed by those of the connected nodes that send one in time.
    #[cfg(feature = "http")]
    pub(crate) async fn all(&self) -> Vec<NodeView> {
        let transport = self.cluster.runtime().transport();
        let requests = transport.sessions().into_iter().map(|session| async move {
            self.cluster.ask_json::<NodeView>(&session.peer.node, PeerQuery::VIEW, &[], VIEW_WITHIN).await
        });
        let others = task::join_all(requests).await;
        std::iter::once(self.own()).chain(others.into_iter().flatten()).collect()
    }

    pub(crate) fn own(&self) -> NodeView {
        let snapshot = self.cluster.snapshot();
        let sessions = self.cluster.runtime().transport().direct_sessions();
        let mut connected = Vec::new();
        let mut disconnected = Vec::new();
        for member in
            snapshot.iter().flat_map(|it| &it.members).filter(|it| it.name() != self.cluster.own_name())
        {
            let has_session = sessions.iter().any(|session| session.peer == *member.id());
            let list = if has_session { &mut connected } else { &mut disconnected };
            list.push(member.name().to_string());
        }

        let (health, _) = self.cluster.last_health();
        let rival = snapshot.as_ref().and_then(|it| two_clusters(self.cluster.runtime(), &it.name));
        let reasons = health.reasons.iter().map(|it| reason_shape(snapshot.as_deref(), it));
        let usage = self.cluster.runtime().lease_guard().actor_tracker().usage();
        let dead_connections = self.cluster.runtime().transport().dead_connections().into_iter();
        NodeView {
            name: self.cluster.own_name().to_string(),
            boot: format!("{:x}", self.cluster.runtime().id().boot.0),
            cluster_id: snapshot.as_ref().map(|snapshot| snapshot.cluster.to_string()),
            version: snapshot.as_ref().map_or(0, |snapshot| snapshot.version.0),
            leader: self.cluster.leader().map(|leader| leader.to_string()),
            connected,
            disconnected,
            not_ready: self.readiness.not_ready_text(),
            violations: self.cluster.runtime().invariants().violations,
            reasons: rival.into_iter().chain(reasons).collect(),
            lacks_crash_record: self.is_findable && !self.cluster.runtime().records_crashes(),
            calls: self.recent_calls(),
            work_notes: self.work_notes(),
            threads_busy_percent: (100.0 * usage.threads_busy()) as u8,
            dead_connections: dead_connections.map(|(peer, count)| (peer.to_string(), count)).collect_map(),
        }
    }

    fn work_notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        let failing = self.cluster.runtime().health().failing_work();
        for totals in self.cluster.runtime().lease_guard().actor_tracker().work().totals() {
            let WorkTotals { work, kind, method, rejected, last_failure, .. } = totals;
            if let Some(rejected) = rejected {
                notes.insert(0, format!("each run is rejected: {rejected}"));
            }
            let is_reported = failing.iter().any(|it| it.kind == kind);
            if let Some((key, error)) = last_failure.filter(|_| !is_reported) {
                let name = FailingWork::name_of(work.as_str(), &kind, &method);
                notes.push(format!("the {name} has failed in the last 5 minutes, for {key:?}: {error}"));
            }
        }
        notes.truncate(WORK_NOTES_MAX);
        notes
    }

    fn recent_calls(&self) -> Vec<RecentCalls> {
        let outcomes = self.cluster.runtime().router().outcomes();
        let receivers = outcomes.verdict().receivers;
        let shapes = receivers.into_iter().map(|it| RecentCalls {
            failing_keys: outcomes.failing_keys(&it.receiver).map(|keys| keys.count as u64),
            example: outcomes.failing_keys(&it.receiver).map(|keys| keys.example),
            node: it.receiver.node.map(|node| node.to_string()),
            role: it.receiver.role.to_owned(),
            kind: it.receiver.kind,
            calls: it.calls,
            failed: it.failed,
        });
        shapes.collect()
    }
}
