//! The supervision trees of all nodes.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::broadcast::error::RecvError;
use tumen_actors::names::children::child::actor_name;
use tumen_actors::supervision::{TreeEntry, TreeQuery, TreeRole};
use tumen_actors::task;
use tumen_core::NodeName;
use tumen_core::names::registry::directory::DirectoryEvent;
use tumen_core::names::{Name, Reason};
use tumen_core::supervision::{ActorName, Case, Finding, Role, Trouble};

use crate::error::Result;
use crate::node::children::name_client::{KnownChild, NameClient};
use crate::node::membership::cluster_client::ClusterClient;
use crate::node::membership::peer_query::PeerQuery;

/// Maximum wait for one of several nodes, so that a frozen one does not hide the others for a second.
const ALL_WITHIN: Duration = Duration::from_millis(900);
/// Maximum wait for the node that a query names.
const ONE_WITHIN: Duration = Duration::from_secs(4);

/// The supervision tree of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeTree {
    /// The node.
    pub node: NodeName,
    /// The node's `NodeSupervisor`, if the node responded.
    pub root: Option<TreeEntry>,
    /// A human-readable reason why the node did not respond.
    pub error: Option<String>,
}

/// The supervision trees of a cluster. As JSON it is the response to `GET /cluster/tree`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterTree {
    /// The members, sorted by name.
    pub nodes: Vec<NodeTree>,
    /// The children on all nodes that have a parent, each listed below its parent. `None` if there are no
    /// such children, or if the query selects a node or a kind.
    pub owners: Option<TreeEntry>,
    /// The shards on all nodes, each listed below its set. `None` if there is no set, or if the query selects
    /// a node.
    pub shards: Option<TreeEntry>,
}

impl ClusterTree {
    /// Returns the first entry with this name on any node.
    pub fn find(&self, name: &str) -> Option<&TreeEntry> {
        self.nodes.iter().find_map(|node| node.root.as_ref()?.find(name))
    }
}

/// The part of a node that surveys its supervision tree, and requests those of the other nodes. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Trees {
    cluster: ClusterClient,
    names: Arc<NameClient>,
}

impl Trees {
    pub(crate) const fn new(cluster: ClusterClient, names: Arc<NameClient>) -> Self {
        Self { cluster, names }
    }

    pub(crate) async fn ask(&self, name: &NodeName, query: &TreeQuery) -> Result<TreeEntry, String> {
        if name == self.cluster.own_name() {
            return self.own(query.clone()).await.ok_or_else(|| "it is stopping".to_owned());
        }
        if self.cluster.live_node_infos().iter().all(|it| it.name() != name) {
            return Err("it is unreachable".to_owned());
        }
        let within = if query.node.is_some() { ONE_WITHIN } else { ALL_WITHIN };
        let request = serde_json::json!(query).to_string().into_bytes();
        self.cluster.ask_json(name, PeerQuery::TREE, &request, within).await.ok_or_else(|| {
        format!(
            "it did not answer within {within:?}; `tumen actors` shows whether a handler blocks its threads"
        )
    })
    }

    /// Responds to another node's request.
    pub(crate) async fn answer(&self, request: &[u8]) -> Vec<u8> {
        let query = serde_json::from_slice(request).unwrap_or_default();
        serde_json::to_vec(&self.own(query).await).unwrap_or_default()
    }

    async fn own(&self, query: TreeQuery) -> Option<TreeEntry> {
        let trees = self.clone();
        task::spawn_blocking(move || trees.survey(&query)).await.ok()
    }

    fn survey(&self, query: &TreeQuery) -> TreeEntry {
        let reports = self.cluster.runtime().health().actor_reports();
        let mut problems = Vec::new();
        for (reporter, report) in &reports {
            for kind in &report.kinds {
                for Case { actor, detail, age } in kind.cases() {
                    // A directory reports the failures of a child that may run on another node.
                    let is_of_instance = matches!(kind.trouble, Trouble::Stuck | Trouble::Blocking);
                    let child = if is_of_instance { None } else { self.child_named(actor.role, &actor.name) };
                    let host = child.as_ref().and_then(|it| it.stage.node()).map_or(reporter, |it| &it.node);
                    if host == self.cluster.own_name() {
                        problems.push(Finding { actor, trouble: kind.trouble, detail, age: *age });
                    }
                }
            }
        }

        let owned = query
            .name
            .iter()
            .flat_map(|owner| self.names.children_of(owner))
            .map(|name| name.to_string())
            .collect();
        let mut root = self.cluster.runtime().lease_guard().actor_tracker().tree(query, &owned, &problems);
        self.add_directory_facts(&mut root);
        root
    }

    /// Only its directory knows a child's owner.
    fn add_directory_facts(&self, entry: &mut TreeEntry) {
        if let TreeRole::Actor(role) = entry.role
            && let Some(child) = self.child_named(role, &entry.name)
        {
            entry.owner =
                self.cluster.runtime().names().table().owner_of(&child.name).map(|owner| owner.to_string());
        }
        entry.below.iter_mut().for_each(|entry| self.add_directory_facts(entry));
    }

    fn child_named(&self, role: Role, shown: &str) -> Option<KnownChild> {
        if !matches!(role, Role::Child | Role::Singleton) {
            return None;
        }
        self.names.child_info(&Name::from_shown(shown)?)
    }

    /// Remembers the restarts and errors of all children, because the next instance of any may start on this node.
    pub(crate) async fn follow_failures(self) {
        let actor_tracker = self.cluster.runtime().lease_guard().actor_tracker();
        let mut ends = self.cluster.runtime().names().table().child_ends();
        loop {
            let event = match ends.recv().await {
                Ok(event) => event,
                Err(RecvError::Lagged(_)) => continue,
                Err(RecvError::Closed) => return,
            };
            let DirectoryEvent::Unregistered { name, kind: Some(kind), reason, will_restart, .. } = &*event
            else {
                continue;
            };

            if !will_restart {
                actor_tracker.forget(&ActorName::child(kind, name));
                actor_tracker.forget(&ActorName::singleton(kind, name));
            } else if let Some(child) = self.names.child_info(name) {
                let actor = actor_name(name, &child.spec);
                actor_tracker.remember_restart(&actor);
                match reason {
                    Reason::Crashed(cause) => actor_tracker.remember_error(&actor, cause),
                    Reason::NodeDown => actor_tracker.remember_error(&actor, "its node was lost"),
                    _ => {}
                }
            }
        }
    }
}
