//! Differences between two health checks.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Assessment, NodeHealth, Reason, Status};
use crate::ids::NodeName;
use crate::sorting::CollectOrdered;

/// A health status that has improved or worsened. No change is reported if only the numbers in a reason have
/// changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// The health of the whole cluster has changed.
    Cluster {
        /// The previous status, or `None` at the first check.
        from: Option<Status>,
        /// The new status.
        to: Status,
        /// The reasons that have become active.
        raised: Vec<Reason>,
        /// The reasons that have cleared, with their last numbers.
        cleared: Vec<Reason>,
    },
    /// The health of one member has changed.
    Node {
        /// The member.
        node: NodeName,
        /// The previous status.
        from: Status,
        /// The new status. `None` if the node is no longer a member.
        to: Option<Status>,
        /// The reasons for the new status.
        reasons: Vec<Reason>,
    },
}

impl Change {
    /// The new status.
    pub fn status(&self) -> Status {
        match self {
            Self::Cluster { to, .. } => *to,
            Self::Node { to, .. } => to.unwrap_or_default(),
        }
    }
}

impl fmt::Display for Change {
    /// One line for people.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |f: &mut fmt::Formatter<'_>, before: &str, reasons: &[Reason]| {
            for (at, reason) in reasons.iter().enumerate() {
                write!(f, "{}{reason}", if at == 0 { before } else { "; " })?;
            }
            Ok(())
        };
        match self {
            Self::Cluster { from, to, raised, cleared } => {
                match from {
                    Some(from) if from != to => write!(f, "the cluster is {to}, was {from}")?,
                    _ => write!(f, "the cluster is {to}")?,
                }
                list(f, ": ", raised)?;
                list(f, "; resolved: ", cleared)
            }
            Self::Node { node, from, to: Some(to), reasons } => {
                write!(f, "{node} is {to}, was {from}")?;
                list(f, ": ", reasons)
            }
            Self::Node { node, from, to: None, .. } => {
                write!(f, "{node} is no longer a member, was {from}")
            }
        }
    }
}

/// Returns the changes from one check to the next.
pub(super) fn between(before: Option<&Assessment>, after: &Assessment) -> Vec<Change> {
    let mut changes: Vec<Change> = before.map(|before| node_changes(before, after)).unwrap_or_default();
    let of = |assessment: &Assessment| {
        assessment.reasons.iter().map(|reason| (reason.code(), reason.node().cloned())).collect_set()
    };
    let none = Assessment::default();
    let was = of(before.unwrap_or(&none));
    let is = of(after);
    let key = |reason: &Reason| (reason.code(), reason.node().cloned());
    let without = |reasons: &[Reason], known: &BTreeSet<_>| -> Vec<Reason> {
        reasons.iter().filter(|reason| !known.contains(&key(reason))).cloned().collect()
    };
    let raised = without(&after.reasons, &was);
    let cleared = without(&before.unwrap_or(&none).reasons, &is);
    let from = before.map(|before| before.status);
    if from != Some(after.status) || !raised.is_empty() || !cleared.is_empty() {
        changes.push(Change::Cluster { from, to: after.status, raised, cleared });
    }
    changes
}

/// Returns the members that are better or worse than before, and unhealthy ones that were removed. A new member is reported
/// as a change of the snapshot instead.
fn node_changes(before: &Assessment, after: &Assessment) -> Vec<Change> {
    let now = |name: &NodeName| {
        let at = after.nodes.binary_search_by(|node| node.id.node.cmp(name));
        at.ok().map(|at| &after.nodes[at])
    };
    let change = |was: &NodeHealth| {
        let node = was.id.node.clone();
        let from = was.status;
        match now(&node) {
            Some(is) if is.status == from => None,
            Some(is) => Some(Change::Node { node, from, to: Some(is.status), reasons: is.reasons.clone() }),
            None if from == Status::Healthy => None,
            None => Some(Change::Node { node, from, to: None, reasons: Vec::new() }),
        }
    };
    before.nodes.iter().filter_map(change).collect()
}
