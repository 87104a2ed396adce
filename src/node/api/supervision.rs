//! An operator's view of supervision: the trees of all nodes, the unhealthy actors, and restarts.

mod owners;
mod shard_sets;

use tumen_actors::supervision::TreeQuery;
use tumen_actors::task;
use tumen_core::NodeName;

use super::admin::Admin;
use crate::audit;
use crate::error::{Error, Result};
use crate::node::children::supervision::restart::ActorId;
use crate::node::children::supervision::tree::{ClusterTree, NodeTree};
use crate::node::children::supervision::unhealthy::TroubledActor;
use crate::node::membership::unavailability;
use crate::reports::top::{ClusterTop, TopQuery};

/// # Running actors
impl Admin<'_> {
    /// Returns each member's supervision tree, with its actors grouped by kind.
    ///
    /// # Errors
    /// [`Error::NotFound`]: the node in the query is not a member.
    pub async fn tree(self, query: TreeQuery) -> Result<ClusterTree> {
        let node = self.node;
        let mut names = self.members_including(query.node.as_deref())?;
        names.retain(|name| query.node.as_ref().is_none_or(|wanted| name.as_str() == wanted));
        let trees: Vec<_> = names.iter().map(|name| node.trees().ask(name, &query)).collect();
        let trees = task::join_all(trees).await;
        let nodes = names.into_iter().zip(trees).map(|(node, tree)| match tree {
            Ok(root) => NodeTree { node, root: Some(root), error: None },
            Err(err) => NodeTree { node, root: None, error: Some(err) },
        });
        let owners = owners::tree(node, &query);
        let shards = shard_sets::tree(node, &query);
        Ok(ClusterTree { nodes: nodes.collect(), owners, shards })
    }

    /// Returns each node's utilisation, and the busiest actors, keys and methods of the last 5 to 10 s. It waits up to
    /// 2 s for the other nodes.
    ///
    /// ```
    /// # async fn example(node: tumen::Node) -> tumen::Result<()> {
    /// for actor in node.admin().top(Default::default()).await?.actors {
    ///     println!("{} {} is busy {:.0} % of the time", actor.kind, actor.name, 100.0 * actor.busy);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::NotFound`]: the node in the query is not a member.
    pub async fn top(self, query: TopQuery) -> Result<ClusterTop> {
        let members = self.members_including(query.node.as_deref())?;
        Ok(self.node.tops().collect(members, &query).await)
    }

    /// Returns the unhealthy actors of the whole cluster, without waiting. Each node reports up to 128 actors, and
    /// picks those of each kind that have been unhealthy the longest. Reports are up to 4 s old.
    pub fn troubled_actors(self) -> Vec<TroubledActor> {
        TroubledActor::all(self.node.runtime())
    }

    /// Restarts an actor on whichever node it runs, or starts an actor that has permanently failed. Returns the nodes
    /// that accepted the request, and does not wait for the new instance to start.
    ///
    /// A running handler is aborted at its current `await`, and its call fails. A handler that blocks its thread
    /// continues until it yields. The actor loses any state that is only in memory. A hosted actor is killed, so that
    /// its own supervisor can restart it.
    ///
    /// # Errors
    /// [`Error::NotFound`]: no node has the actor. [`CallError::Timeout`](crate::CallError::Timeout): a node
    /// that may have the actor did not respond.
    pub async fn restart_actor(self, actor: ActorId) -> Result<Vec<NodeName>> {
        let result = self.node.restarts().order(&actor).await;
        audit::record_program_call(self.node.name(), &format!("restart {actor}"), &result);
        result
    }

    /// Returns the sorted names of this node and all members, or an error if `wanted` is not among them.
    fn members_including(self, wanted: Option<&str>) -> Result<Vec<NodeName>> {
        let mut names = vec![self.node.name().clone()];
        if let Some(snapshot) = self.node.snapshot() {
            names.extend(snapshot.members.iter().map(|member| member.name().clone()));
        }
        names.sort();
        names.dedup();

        if let Some(wanted) = wanted
            && names.iter().all(|name| name.as_str() != wanted)
        {
            unavailability::check_members(self.node.runtime())?;
            return Err(Error::NotFound(format!("no member is named {wanted:?}")));
        }
        Ok(names)
    }
}
