//! The JSON of a node's events, for `GET /events` and for logs.

use std::time::Duration;

use tumen_core::cluster::health::Reason;
use tumen_core::names::Name;
use tumen_core::{NodeBoot, NodeName};

use super::cluster_event::{self, EventKind, PartitionRef};
use crate::reports::events::{Event, Rejoined};
use crate::text::text_of;

impl From<&EventKind> for Event {
    /// Converts an event to the JSON that `GET /events` sends.
    fn from(event: &EventKind) -> Self {
        match event {
            EventKind::NodeUp { node: id, rejoined } => {
                let (node, boot) = node_and_boot(id);
                Self::NodeUp { node, boot, rejoined: rejoined.as_ref().map(rejoined_shape) }
            }
            EventKind::NodeDown { node: id, reason } => {
                let (node, boot) = node_and_boot(id);
                Self::NodeDown { node, boot, reason: reason.to_string() }
            }
            EventKind::NodeRemoved { node: id } => {
                let (node, boot) = node_and_boot(id);
                Self::NodeRemoved { node, boot }
            }
            EventKind::Snapshot { version, term, leader } => {
                Self::Snapshot { version: version.0, term: term.0, leader: leader.to_string() }
            }
            EventKind::PartitionMoved { partition, from, to, epoch, version, copies_from, reason } => {
                Self::PartitionMoved {
                    partition: partition.name.clone(),
                    from: from.as_ref().map(ToString::to_string),
                    to: to.as_ref().map(ToString::to_string),
                    epoch: epoch.0,
                    version: version.0,
                    copies_from: texts(copies_from),
                    reason: reason.to_string(),
                }
            }
            EventKind::PartitionCopies { partition, added, removed, copies_from, version } => {
                Self::PartitionCopies {
                    partition: partition.name.clone(),
                    added: texts(added),
                    removed: texts(removed),
                    copies_from: texts(copies_from),
                    version: version.0,
                }
            }
            EventKind::RebalanceStarted { trigger, nodes, moves, version } => Self::RebalanceStarted {
                trigger: trigger.to_string(),
                nodes: texts(nodes),
                moves: *moves,
                version: version.0,
            },
            EventKind::RebalanceCompleted { trigger, moves, version, took } => Self::RebalanceCompleted {
                trigger: trigger.to_string(),
                moves: *moves,
                version: version.0,
                took_ms: millis(*took),
            },
            EventKind::ConfigUpdated { key, version, deleted } => {
                Self::ConfigUpdated { key: key.clone(), version: version.0, deleted: *deleted }
            }
            EventKind::ConfigMissed { count } => Self::ConfigMissed { count: *count },
            EventKind::HandoverStarted { partition, from, to, bytes } => Self::HandoverStarted {
                partition: partition.name.clone(),
                from: from.to_string(),
                to: to.to_string(),
                bytes: *bytes,
            },
            EventKind::HandoverFinished { partition, from, to, bytes, took, failed } => {
                Self::HandoverFinished {
                    partition: partition.name.clone(),
                    from: from.to_string(),
                    to: to.to_string(),
                    bytes: *bytes,
                    took_ms: millis(*took),
                    failed: failed.clone(),
                }
            }
            EventKind::PartitionLost { partition, epoch } => {
                Self::PartitionLost { partition: partition.name.clone(), epoch: epoch.0 }
            }
            EventKind::PartitionFound { partition } => {
                Self::PartitionFound { partition: partition.name.clone() }
            }
            EventKind::Health { node, status, was, reasons, cleared } => Self::Health {
                node: node.as_ref().map(ToString::to_string),
                status: *status,
                was: *was,
                reasons: codes(reasons),
                cleared: codes(cleared),
            },
            EventKind::Leader { leader, term } => {
                Self::Leader { leader: leader.as_ref().map(ToString::to_string), term: term.0 }
            }
            EventKind::Missed { count } => Self::Missed { count: *count },
            EventKind::NameRegistered { name, node: id, actor, fence } => {
                let (node, boot) = node_and_boot(id);
                Self::NameRegistered { name: name_text(name), node, boot, actor: *actor, fence: fence.0 }
            }
            EventKind::NameUpdated { name, fence } => {
                Self::NameUpdated { name: name_text(name), fence: fence.0 }
            }
            EventKind::NameUnregistered { name, node, fence, reason } => Self::NameUnregistered {
                name: name_text(name),
                node: node.as_ref().map(|id| id.node.to_string()),
                fence: fence.0,
                reason: reason.to_string(),
            },
            EventKind::ChildStarted { name, kind, node: id, fence } => {
                let (node, boot) = node_and_boot(id);
                Self::ChildStarted {
                    name: name_text(name),
                    kind: kind.to_string(),
                    node,
                    boot,
                    fence: fence.0,
                }
            }
            EventKind::ChildMoving { name, kind, from, fence } => Self::ChildMoving {
                name: name_text(name),
                kind: kind.to_string(),
                from: from.as_ref().map(|id| id.node.to_string()),
                fence: fence.0,
            },
            EventKind::ChildEnded { name, kind, node, fence, reason, goes_on } => Self::ChildEnded {
                name: name_text(name),
                kind: kind.to_string(),
                node: node.as_ref().map(|id| id.node.to_string()),
                fence: fence.0,
                reason: reason.to_string(),
                goes_on: *goes_on,
            },
            EventKind::NamesMissed { count } => Self::NamesMissed { count: *count },
        }
    }
}

fn rejoined_shape(rejoined: &cluster_event::Rejoined) -> Rejoined {
    let names = |partitions: &[PartitionRef]| partitions.iter().map(|one| one.name.clone()).collect();
    Rejoined {
        away_ms: millis(rejoined.away),
        primaries_held: rejoined.primaries_held,
        replicas_held: rejoined.replicas_held,
        primaries: names(&rejoined.primaries),
        replicas: names(&rejoined.replicas),
    }
}

/// Returns the node's name, and its boot id in hexadecimal.
fn node_and_boot(id: &NodeBoot) -> (String, String) {
    (id.node.to_string(), format!("{:x}", id.boot.0))
}

fn name_text(name: &Name) -> String {
    text_of(name.as_bytes())
}

fn texts(nodes: &[NodeName]) -> Vec<String> {
    nodes.iter().map(ToString::to_string).collect()
}

fn codes(reasons: &[Reason]) -> Vec<String> {
    reasons.iter().map(|reason| reason.code().to_owned()).collect()
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
