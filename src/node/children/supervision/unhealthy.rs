//! The list of the cluster's unhealthy actors.

use serde::{Deserialize, Serialize};
use tumen_actors::node::Runtime;
use tumen_core::NodeName;
use tumen_core::supervision::{Case, Role, Trouble};

/// An actor that is hanging, crashing or not running.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TroubledActor {
    /// The node that reports the problem. If the actor is running, it runs on this node.
    pub node: NodeName,
    /// The actor's role.
    pub role: Role,
    /// The actor's kind.
    pub kind: String,
    /// A worker's partition, a child's name or an entity's key. Empty if the problem concerns the whole kind.
    pub name: String,
    /// What is wrong with the actor.
    pub trouble: Trouble,
    /// The actor's message or its error, in human-readable form.
    pub detail: String,
    /// How long the problem had lasted at the node's last report, in milliseconds.
    pub for_ms: u64,
    /// Number of actors of this kind for which the node reports this problem, including actors that are not
    /// listed.
    pub of_kind: u64,
}

impl TroubledActor {
    pub(crate) fn all(runtime: &Runtime) -> Vec<Self> {
        let mut actors = Vec::new();
        for (node, report) in runtime.health().actor_reports() {
            for kind in &report.kinds {
                actors.extend(kind.cases().cloned().map(|Case { actor, detail, age }| Self {
                    node: node.clone(),
                    role: actor.role,
                    kind: actor.kind,
                    name: actor.name,
                    trouble: kind.trouble,
                    detail,
                    for_ms: age.as_millis() as u64,
                    of_kind: kind.actors,
                }));
            }
        }
        actors
    }

    /// Returns whether this is the child or singleton whose name is displayed as this text.
    pub(crate) fn is_child(&self, name: &str) -> bool {
        matches!(self.role, Role::Child | Role::Singleton) && self.name == name
    }
}
