//! Deletes the data of a replicated worker that no member declares. A removed worker can't delete anything, so each node
//! logs the deletion in the partitions that it serves.

use std::collections::BTreeSet;
use std::time::Duration;

use tumen_actors::task;
use tumen_core::cluster::deploys::programs::PartitionKind;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::{Kind, NodeName, PartitionId};

use crate::error::{Error, Result};
use crate::node::membership::cluster_client::ClusterClient;
use crate::node::membership::peer_query::PeerQuery;

/// Maximum wait until a write quorum has the deletion of a worker's data.
const DELETE_WITHIN: Duration = Duration::from_secs(5);
const RESPONSE_WITHIN: Duration = Duration::from_secs(10);

/// The part of a node that deletes the data of removed workers, and requests that from the other nodes.
pub(crate) struct RemovedWorkers {
    cluster: ClusterClient,
}

impl RemovedWorkers {
    pub(crate) const fn new(cluster: ClusterClient) -> Self {
        Self { cluster }
    }

    /// Deletes the data in the partitions that this node serves, and returns them.
    pub(crate) async fn answer(&self, name: &[u8]) -> Vec<PartitionId> {
        let Some(kind) = str::from_utf8(name).ok().and_then(|name| Kind::new(name).ok()) else {
            return Vec::new();
        };
        // This node may know of a deploy that the requesting node has missed.
        if self.cluster.snapshot().is_none_or(|it| it.runs(PartitionKind::Worker(kind.as_str()))) {
            return Vec::new();
        }
        self.cluster.runtime().replication().delete_worker_data(&kind, DELETE_WITHIN).await
    }

    pub(super) async fn delete(&self, snapshot: &Snapshot, name: &str) -> Result<()> {
        let nodes = self.cluster.serving_members()?;
        let responses = task::join_all(nodes.iter().map(|node| self.ask(node, name))).await;
        let deleted: BTreeSet<PartitionId> = responses.into_iter().flatten().collect();

        let all = snapshot.users().assignments.len();
        if deleted.len() < all {
            return Err(Error::failed(format!(
                "only {} of {all} partitions confirmed the deletion of {name}; repeat it once all partitions accept writes",
                deleted.len()
            )));
        }
        Ok(())
    }

    async fn ask(&self, node: &NodeName, name: &str) -> Vec<PartitionId> {
        if node == self.cluster.own_name() {
            return self.answer(name.as_bytes()).await;
        }
        let response =
            self.cluster.ask_json(node, PeerQuery::DELETE_WORKER, name.as_bytes(), RESPONSE_WITHIN);
        response.await.unwrap_or_default()
    }
}
