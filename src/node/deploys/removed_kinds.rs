//! Deletes the data of a kind that no member declares.
//!
//! The entities of a removed kind are deleted like any others. A removed worker can't delete anything, so each node
//! logs the deletion in the partitions that it serves.

use std::collections::BTreeSet;
use std::time::Duration;

use tumen_actors::task;
use tumen_core::cluster::deploys::programs::PartitionKind;
use tumen_core::cluster::deploys::release::Release;
use tumen_core::cluster::deploys::stored_kinds::DataKind;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::table::entities::WORKER_KIND;
use tumen_core::table::values::KV_KIND;
use tumen_core::{Kind, NodeName, PartitionId};

use crate::error::{Error, Result};
use crate::node::handle::Node;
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

    async fn delete(&self, snapshot: &Snapshot, name: &str) -> Result<()> {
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
        let response = self.cluster.ask_json(node, PeerQuery::DeleteWorker, name.as_bytes(), RESPONSE_WITHIN);
        response.await.unwrap_or_default()
    }
}

/// Deletes the stored data of the entity or the worker with this name.
pub(crate) async fn delete(node: &Node, name: &str) -> Result<()> {
    let snapshot = node.cluster().require_snapshot()?;
    node.partition_client().check_not_restoring()?;

    let mut kinds = node.runtime().undeclared_kinds();
    kinds.retain(|kind| kind.name() == name);
    if kinds.is_empty() {
        return Err(nothing_to_delete(&snapshot, name));
    }
    for kind in &kinds {
        check_deletable(&snapshot, kind)?;
    }

    for kind in kinds {
        match kind {
            DataKind::Entity(_) => node.entity_client().delete_undeclared(name).await?,
            DataKind::Worker(_) => node.inquiries().removed_workers.delete(&snapshot, name).await?,
        }
    }
    Ok(())
}

fn nothing_to_delete(snapshot: &Snapshot, name: &str) -> Error {
    if snapshot.runs(PartitionKind::Entity(name)) || snapshot.runs(PartitionKind::Worker(name)) {
        return Error::refused(format!(
            "a member declares the kind {name}; nothing was deleted; deploy a program without that kind first"
        ));
    }
    Error::NotFound(format!("no member reports stored data of a kind {name}; nothing was deleted"))
}

/// Only their own built-in workers can change the rows of entities and of the key-value store.
fn check_deletable(snapshot: &Snapshot, kind: &DataKind) -> Result<()> {
    let remedy = match kind {
        DataKind::Entity(_) if !snapshot.runs(PartitionKind::Worker(WORKER_KIND)) => {
            "deleting entities needs a program that registers at least one kind of entity; deploy one, and retry"
        }
        DataKind::Worker(name) if name == KV_KIND => {
            "deploy a program that has the key-value store, and delete its keys"
        }
        DataKind::Worker(_) if !snapshot.is_at(Release::V0_2_0) => {
            "retry once the cluster's version is 0.2.0; see `tumen cluster upgrade`"
        }
        _ => return Ok(()),
    };
    Err(Error::refused(format!("the data of {kind} was not deleted: {remedy}")))
}
