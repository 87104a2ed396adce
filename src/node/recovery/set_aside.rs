//! Lists, reads and removes the data that the nodes have quarantined.

pub(crate) mod restoring;

use std::path::Path;
#[cfg(feature = "http")]
use std::time::Duration;

#[cfg(feature = "http")]
use serde::de::DeserializeOwned;
use serde_json::json;
use tumen_actors::store::set_aside;
use tumen_actors::task;
use tumen_core::NodeName;

use crate::node::membership::cluster_client::ClusterClient;
#[cfg(feature = "http")]
use crate::node::membership::peer_query::PeerQuery;
#[cfg(feature = "http")]
use crate::reports::set_aside::SetAsideList;
use crate::reports::set_aside::{SetAside, SetAsideRemoval};

/// Maximum waits for a node, whose disk may hang.
#[cfg(feature = "http")]
const LIST_WITHIN: Duration = Duration::from_secs(1);
#[cfg(feature = "http")]
const REMOVE_WITHIN: Duration = Duration::from_secs(10);

/// The part of a node that accesses the data that it or another node has quarantined.
pub(crate) struct SetAsideData {
    cluster: ClusterClient,
}

impl SetAsideData {
    pub(crate) const fn new(cluster: ClusterClient) -> Self {
        Self { cluster }
    }

    /// The entries of all live nodes.
    #[cfg(feature = "http")]
    pub(crate) async fn list(&self) -> SetAsideList {
        let mut nodes = self.cluster.live_nodes();
        nodes.sort();
        let lists: Vec<_> =
            nodes.iter().map(|node| self.ask::<Vec<SetAside>>(node, None, LIST_WITHIN)).collect();
        let lists = task::join_all(lists).await;
        let mut all = SetAsideList::default();
        for (node, list) in nodes.iter().zip(lists) {
            match list {
                Some(entries) => all.entries.extend(entries),
                None => all.unanswered.push(node.to_string()),
            }
        }
        all
    }

    /// Removes an entry for good. `None`: the node did not answer.
    #[cfg(feature = "http")]
    pub(crate) async fn remove(&self, node: &NodeName, name: &str) -> Option<SetAsideRemoval> {
        self.ask(node, Some(name.as_bytes()), REMOVE_WITHIN).await
    }

    /// Requests [`Self::answer`] from a node.
    #[cfg(feature = "http")]
    async fn ask<T: DeserializeOwned>(
        &self,
        node: &NodeName,
        removed: Option<&[u8]>,
        within: Duration,
    ) -> Option<T> {
        if node == self.cluster.own_name() {
            let response = tokio::time::timeout(within, self.answer(removed));
            return serde_json::from_slice(&response.await.ok()?).ok();
        }
        let query = if removed.is_some() { PeerQuery::REMOVE_SET_ASIDE } else { PeerQuery::LIST_SET_ASIDE };
        self.cluster.ask_json(node, query, removed.unwrap_or_default(), within).await
    }

    /// Removes the entry with this name. Without a name, it lists the entries.
    pub(crate) async fn answer(&self, removed: Option<&[u8]>) -> Vec<u8> {
        let removed = removed.map(|name| String::from_utf8_lossy(name).into_owned());
        let node = self.cluster.own_name().clone();
        let response = match self.cluster.runtime().replication().data_dir().map(Path::to_owned) {
            Some(dir) => {
                let work = move || {
                    removed.map_or_else(|| json!(list(&dir, &node)), |name| json!(remove(&dir, &name)))
                };
                task::spawn_blocking_io(work).await.unwrap_or_default()
            }
            None if removed.is_some() => json!(SetAsideRemoval::Unknown),
            None => json!([]),
        };
        response.to_string().into_bytes()
    }
}

fn list(dir: &Path, node: &NodeName) -> Option<Vec<SetAside>> {
    let entries = set_aside::list(dir)
        .inspect_err(|error| tracing::warn!(%error, "quarantined data could not be listed"));
    let shape = |entry: set_aside::QuarantineEntry| SetAside {
        node: node.to_string(),
        name: entry.name,
        path: entry.path.display().to_string(),
        bytes: entry.len,
        why: entry.why,
    };
    Some(entries.ok()?.into_iter().map(shape).collect())
}

fn remove(dir: &Path, name: &str) -> SetAsideRemoval {
    match set_aside::remove(dir, name) {
        Ok(true) => {
            tracing::info!(name, "operator removed quarantined data");
            SetAsideRemoval::Removed
        }
        Ok(false) => SetAsideRemoval::Unknown,
        Err(error) => SetAsideRemoval::Failed(error.to_string()),
    }
}
