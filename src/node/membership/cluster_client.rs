//! Reads this node's knowledge of the cluster, and sends requests to the leader and to other members.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use tumen_actors::node::Runtime;
use tumen_actors::transport::LaneError;
use tumen_core::cluster::consensus::requests::{ClusterReply, ClusterRequest};
use tumen_core::cluster::health::{Assessment, Reason, Status};
use tumen_core::cluster::membership::member::NodeInfo;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::partitions::replication::PrimaryReport;
use tumen_core::partitions::routing::RouteError;
#[cfg(feature = "http")]
use tumen_core::partitions::transfers::progress::CatchUp;
use tumen_core::{NodeName, PartitionId, Version};

use super::cluster_view::ClusterView;
use super::peer_query::PeerQuery;
use super::unavailability::Explained;
use crate::error::{Error, Result};
use crate::node::membership::peer_query;

/// Maximum time for the leader to report which replicas count for quorums.
const COUNT_WITHIN: Duration = Duration::from_secs(1);
/// Maximum time for a primary to report the state of its partition.
const REPORT_WITHIN: Duration = Duration::from_secs(2);

/// The part of a node that knows the members and reaches them. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ClusterClient {
    runtime: Runtime,
}

impl ClusterClient {
    pub(crate) const fn new(runtime: Runtime) -> Self {
        Self { runtime }
    }

    pub(crate) const fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    pub(crate) fn own_name(&self) -> &NodeName {
        &self.runtime.id().node
    }

    pub(crate) fn snapshot(&self) -> Option<Arc<Snapshot>> {
        self.runtime.snapshots().newest()
    }

    pub(crate) fn require_snapshot(&self) -> Result<Arc<Snapshot>> {
        self.snapshot().ok_or(RouteError::NoPlan).explained(&self.runtime)
    }

    /// Returns the present snapshot with the replicas that count for quorums. Between two snapshots only voters know them.
    pub(crate) async fn counted_snapshot(&self) -> Result<Arc<Snapshot>> {
        let known = self.require_snapshot()?;
        match self.request_leader(ClusterRequest::PullSnapshot { known: Version::ZERO }, COUNT_WITHIN).await {
            Ok(ClusterReply::NewerSnapshot(Some(newer))) if newer.order() >= known.order() => Ok(newer),
            Ok(_) | Err(_) => Ok(known),
        }
    }

    /// Waits until this node knows the snapshot with this version or a later one, and returns it.
    pub(crate) async fn snapshot_from(&self, version: Version, within: Duration) -> Result<Arc<Snapshot>> {
        let mut snapshots = self.runtime.snapshots().subscribe();
        let is_reached =
            |newest: &Option<Arc<Snapshot>>| newest.as_ref().is_some_and(|it| it.version >= version);
        if !matches!(tokio::time::timeout(within, snapshots.wait_for(is_reached)).await, Ok(Ok(_))) {
            return Err(Error::NoAnswer);
        }
        self.require_snapshot()
    }

    /// Returns the node's present knowledge. `None` before its first snapshot.
    pub(crate) fn view(&self) -> Option<ClusterView> {
        ClusterView::of(&self.runtime)
    }

    pub(crate) fn require_view(&self) -> Result<ClusterView> {
        self.view().ok_or(RouteError::NoPlan).explained(&self.runtime)
    }

    /// Returns the leader, as far as this node knows.
    pub(crate) fn leader(&self) -> Option<NodeName> {
        let leader = self.runtime.leader();
        match self.view() {
            Some(known) if !self.runtime.is_paused_by_arbiter() => {
                known.view().leader(self.own_name(), leader)
            }
            Some(_) | None => leader,
        }
    }

    /// Returns an error if this node has missed the majority of the voters for longer than an election takes.
    pub(crate) fn check_majority(&self) -> Result<()> {
        if self.view().is_some_and(|known| known.view().is_isolated()) {
            return Err(Error::NoLeader).explained(&self.runtime);
        }
        Ok(())
    }

    pub(crate) fn live_nodes(&self) -> Vec<NodeName> {
        self.runtime.members().live_nodes()
    }

    /// Returns the descriptions of the nodes that this node considers alive, sorted by name. They always include this node.
    pub(crate) fn live_node_infos(&self) -> Vec<NodeInfo> {
        self.runtime.members().view().alive().map(|node| (*node.info).clone()).collect()
    }

    pub(crate) fn serving_members(&self) -> Result<Vec<NodeName>> {
        let snapshot = self.require_snapshot()?;
        let serving = snapshot.members.iter().filter(|member| member.status.may_serve());
        Ok(serving.map(|member| member.name().clone()).collect())
    }

    /// Returns the last health check with its age. Before the first check, the result is that no snapshot is known.
    pub(crate) fn last_health(&self) -> (Arc<Assessment>, Duration) {
        let unseen = || {
            let status = Status::Degraded;
            let reasons = vec![Reason::NoPlan];
            (Arc::new(Assessment { status, reasons, ..Assessment::default() }), Duration::ZERO)
        };
        self.runtime.health().last().unwrap_or_else(unseen)
    }

    /// Sends a request to the cluster's leader.
    pub(crate) async fn request_leader(
        &self,
        request: ClusterRequest,
        within: Duration,
    ) -> Result<ClusterReply> {
        self.runtime.request_leader(request, within).await.explained(&self.runtime)
    }

    /// Returns the state of a partition as reported by its primary. `None` if there is no primary, the partition is not
    /// replicated, or the primary did not answer in time.
    pub(crate) async fn report(&self, partition: PartitionId) -> Option<PrimaryReport> {
        self.runtime.partition_report(partition, REPORT_WITHIN).await
    }

    /// Returns the progress of the nodes that receive replicas.
    #[cfg(feature = "http")]
    pub(crate) async fn catch_ups(&self) -> Vec<CatchUp> {
        let Some(snapshot) = self.snapshot() else { return Vec::new() };
        self.runtime.replication().catch_ups(&snapshot).await
    }

    /// Sends a query to another node. It fails with [`LaneError::NotServed`] if that node has no handler for the query.
    pub(crate) async fn ask(
        &self,
        node: &NodeName,
        question: PeerQuery,
        argument: &[u8],
        within: Duration,
    ) -> Result<Bytes, LaneError> {
        let request = question.encode(argument);
        self.runtime
            .transport()
            .call(node, peer_query::SERVICE, within, |body| body.extend_from_slice(&request))
            .await
    }

    /// As [`Self::ask`], for an answer in JSON. `None`: the node did not answer, or its answer is no `T`.
    pub(crate) async fn ask_json<T: DeserializeOwned>(
        &self,
        node: &NodeName,
        question: PeerQuery,
        argument: &[u8],
        within: Duration,
    ) -> Option<T> {
        serde_json::from_slice(&self.ask(node, question, argument, within).await.ok()?).ok()
    }
}

/// The leader runs a different build and sent an unexpected answer.
pub(crate) fn unexpected_response(response: &ClusterReply) -> Error {
    tracing::error!(answer = ?response, "leader sent an unexpected response");
    Error::NoAnswer
}
