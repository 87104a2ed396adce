//! The list of the cluster's troubled actors.

use serde::{Deserialize, Serialize};
use tumen_actors::node::Runtime;
use tumen_core::NodeName;
use tumen_core::supervision::{Case, Role, Trouble};

/// An actor that hangs, fails or does not run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TroubledActor {
    /// The node that reports it. A running actor is on that node.
    pub node: NodeName,
    /// Its role.
    pub role: Role,
    /// Its kind.
    pub kind: String,
    /// A worker's partition, a child's name or an entity's key. Empty for the whole kind.
    pub name: String,
    /// What is wrong with it.
    pub trouble: Trouble,
    /// Its message or its error, for people.
    pub detail: String,
    /// Age of the trouble at the node's last report, in milliseconds.
    pub for_ms: u64,
    /// Number of actors of this kind for which the node reports this trouble, also those that are not listed.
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
