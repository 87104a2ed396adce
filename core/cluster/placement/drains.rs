//! Drains: an operator's requests to move a node's replicas away, and the node's progress with them.
//!
//! ```text
//!  drain ───▶ `tumen:departure/NODE` = "BOOT:drain:27" ─ committed ─▶ the leader moves 27 replicas and primaries
//!                      │                                              Progress: 27 … 3 … 0 left
//!  undrain ─▶ removed ─┘                                              the node takes its share again
//! ```
//!
//! A drained node hands over the partitions that it is primary of, and each replica that another live node can hold instead.
//! A replica that no other node could hold stays, so a partition never has fewer replicas than before. With `leave` nothing
//! stays.

use std::collections::BTreeSet;

use super::coordinator::Departure;
use super::directory_replicas;
use super::snapshot::{Assignment, Snapshot};
use crate::cluster::configuration::{Configuration, ExpectedVersion, Json, Key};
use crate::cluster::membership::departures::{self, Departures};
use crate::cluster::membership::member::Member;
use crate::ids::{NodeName, PartitionId};

/// The write to a reserved key that carries out an operator's request. It fails if the key was changed concurrently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeOrder {
    /// The reserved key.
    pub key: Key,
    /// Expected present value.
    pub expected: ExpectedVersion,
    /// New value. `None` removes the key.
    pub value: Option<Json>,
}

/// Why a request is invalid. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeOrderError {
    /// The pins don't fit into their value.
    #[error("the cluster has too many pins; nothing changed; remove them with `tumen rebalance --unpin`")]
    TooManyPins,
    /// No member has this name.
    #[error("no member is named {0}")]
    NoSuchNode(NodeName),
    /// The node handed everything over and is no longer a member.
    #[error(
        "{0} has left the cluster: stop its process and start it again, then it joins and receives its share"
    )]
    Left(NodeName),
    /// The node's process is shutting down.
    #[error("{0} is stopping: start it again once its process has ended, then it receives its share")]
    Stopping(NodeName),
    /// The node does not respond, so the weight that it was started with is unknown.
    #[error("{0} cannot be reached: change its weight when it is running, or start it with `--weight`")]
    Unreachable(NodeName),
    /// A node of weight 0 would hold nothing. A drain has that effect.
    #[error(
        "the weight of a running node is 1 to {max}, not {0}; to move its replicas away use `tumen drain NODE`",
        max = crate::cluster::membership::member::WEIGHT_MAX
    )]
    Weight(u32),
}

/// Stage of a node's drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Stage {
    /// The node is not being drained.
    None,
    /// The node is handing over everything that other nodes can take.
    Draining,
    /// The node has nothing left that other nodes could take. It remains a member, and still votes.
    Drained,
    /// The node is handing over everything, and will then leave the cluster.
    Leaving,
    /// The node is no longer a member.
    Left,
    /// The node's process is shutting down.
    Stopping,
}

impl Stage {
    /// The stage's name, as used in both text and machine-readable output.
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Draining => "draining",
            Self::Drained => "drained",
            Self::Leaving => "leaving",
            Self::Left => "left",
            Self::Stopping => "stopping",
        }
    }
}

/// Progress of a node's drain, according to one snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// Stage of the drain.
    pub stage: Stage,
    /// True if the node leaves the cluster once it has nothing left.
    pub leaves: bool,
    /// Number of the node's primaries that another node can take over.
    pub primaries: u32,
    /// Number of the node's other replicas that can move to another node.
    pub replicas: u32,
    /// Number of the node's replicas that stay, because no other node can host them.
    pub staying: u32,
    /// Number of primaries and replicas that the node had to hand over when the drain was requested, or
    /// `None` if that number is unknown.
    pub had: Option<u32>,
    /// Number of the node's children and singletons that are not running on another node yet.
    pub children: u32,
    /// Number of the node's children and singletons that no other node can run.
    pub children_staying: u32,
    /// The first few children for which the drain is waiting, each with the reason.
    pub waits_for: Vec<String>,
    /// The partitions whose replica has to move.
    moving: BTreeSet<PartitionId>,
    /// True if another node could take anything.
    has_receiver: bool,
}

impl Progress {
    /// Computes a node's progress from this snapshot and configuration. Returns `None` if the node is not a
    /// member and did not leave recently.
    pub fn of(snapshot: &Snapshot, configuration: &Configuration, node: &NodeName) -> Option<Self> {
        let departures = Departures::of(configuration);
        let Some(member) = snapshot.member(node.as_str()) else {
            let (.., how) = departures.iter().find(|(name, ..)| *name == node)?;
            let leaves = how != Departure::Drain { leave: false };
            return Some(Self {
                stage: Stage::Left,
                leaves,
                had: departures::ordered_moves(configuration, node),
                ..Self::none()
            });
        };

        let (stage, leave) = match departures.get(member.id()) {
            None => return Some(Self::none()),
            Some(Departure::Stop { .. }) => (Stage::Stopping, true),
            Some(Departure::Drain { leave: true }) => (Stage::Leaving, true),
            Some(Departure::Drain { leave: false }) => (Stage::Draining, false),
        };

        let mut progress = Self { stage, leaves: leave, ..Self::count(snapshot, &departures, member, leave) };
        progress.had = departures::ordered_moves(configuration, node);
        // The leader has not acted on the drain yet while the member's status is `Up`.
        if stage == Stage::Draining && progress.left() == 0 && !member.status.may_lead() {
            progress.stage = Stage::Drained;
        }
        Some(progress)
    }

    const fn none() -> Self {
        Self {
            stage: Stage::None,
            leaves: false,
            primaries: 0,
            replicas: 0,
            staying: 0,
            had: None,
            children: 0,
            children_staying: 0,
            waits_for: Vec::new(),
            moving: BTreeSet::new(),
            has_receiver: false,
        }
    }

    /// Counts a member's primaries and replicas, and how many of them other nodes can take.
    fn count(snapshot: &Snapshot, departures: &Departures, member: &Member, leave: bool) -> Self {
        let can_receive = |other: &Member| {
            let stays = other.status.may_lead() && departures.get(other.id()).is_none();
            other.name() != member.name() && other.info.weight > 0 && stays
        };
        let receivers: Vec<bool> = snapshot.members.iter().map(can_receive).collect();
        let receiver_count = receivers.iter().filter(|can_receive| **can_receive).count();
        let own = snapshot.member_index(member.name().as_str());

        let mut progress = Self { has_receiver: receiver_count > 0, ..Self::none() };
        for group in &snapshot.groups {
            let wanted = directory_replicas::wanted(group.id, &group.spec, receiver_count)
                .min(group.spec.replication) as usize;
            for (index, assignment) in (0..).zip(&group.assignments) {
                let is_assigned = assignment.copies.iter().any(|at| Some(*at as usize) == own);
                if !is_assigned && !assignment.is_in_sync(member.name()) {
                    continue;
                }

                let held = assignment.copies.iter().filter(|at| receivers[**at as usize]).count();
                let moves_away = match leave {
                    true => receiver_count > 0,
                    // The replica stays in sync until another one replaces it.
                    false => !is_assigned || held >= wanted || held < receiver_count,
                };
                if leads(snapshot, assignment, member) && receiver_count > 0 {
                    progress.primaries += 1;
                } else if moves_away {
                    progress.replicas += 1;
                } else {
                    progress.staying += 1;
                }
                if moves_away {
                    progress.moving.insert(PartitionId { group: group.id, index });
                }
            }
        }
        progress
    }

    /// Number of primaries and replicas that remain to be handed over.
    pub const fn left(&self) -> u32 {
        self.primaries + self.replicas
    }

    /// Returns whether no further replica or child will move.
    pub const fn is_done(&self) -> bool {
        match self.stage {
            _ if self.children > 0 => false,
            Stage::Draining => false,
            // If no other node can take anything, the node stays with all that it has.
            Stage::Leaving => !self.has_receiver,
            Stage::Stopping => self.primaries == 0,
            Stage::None | Stage::Drained | Stage::Left => true,
        }
    }

    /// Returns whether the replica of this partition has to move.
    pub fn concerns(&self, partition: PartitionId) -> bool {
        self.moving.contains(&partition)
    }
}

fn leads(snapshot: &Snapshot, assignment: &Assignment, member: &Member) -> bool {
    snapshot.primary(assignment).is_some_and(|primary| primary.id() == member.id())
}

/// Returns the write that drains a node. With `leave` it hands over all its replicas and leaves. `None` if it does so
/// already, or is stopping.
///
/// # Errors
/// The node is not a member.
pub fn drain(
    snapshot: &Snapshot,
    configuration: &Configuration,
    node: &NodeName,
    leave: bool,
) -> Result<Option<NodeOrder>, NodeOrderError> {
    let member = snapshot.member(node.as_str()).ok_or_else(|| NodeOrderError::NoSuchNode(node.clone()))?;
    let departures = Departures::of(configuration);
    let how = Departure::Drain { leave };
    match departures.get(member.id()) {
        Some(Departure::Stop { .. }) => return Ok(None),
        Some(known) if known == how => return Ok(None),
        Some(_) | None => {}
    }
    let moves = Progress::count(snapshot, &departures, member, leave).left();
    let value = departures::value_with_moves(member.info.boot(), how, moves);
    Ok(Some(NodeOrder { value: Some(value), ..removal(configuration, departures::key(node)) }))
}

/// Returns the write that cancels a node's drain, so that the node takes its share again. `None` if the node is not
/// drained.
///
/// # Errors
/// The node is not a member, has left, or is stopping.
pub fn undrain(
    snapshot: &Snapshot,
    configuration: &Configuration,
    node: &NodeName,
) -> Result<Option<NodeOrder>, NodeOrderError> {
    let departures = Departures::of(configuration);
    let Some(member) = snapshot.member(node.as_str()) else {
        let left = departures.iter().any(|(name, ..)| name == node);
        return Err(if left {
            NodeOrderError::Left(node.clone())
        } else {
            NodeOrderError::NoSuchNode(node.clone())
        });
    };
    match departures.get(member.id()) {
        None => Ok(None),
        Some(Departure::Stop { .. }) => Err(NodeOrderError::Stopping(node.clone())),
        Some(Departure::Drain { .. }) => Ok(Some(removal(configuration, departures::key(node)))),
    }
}

/// Returns the write that removes a key. The write fails if the key is changed first.
pub(crate) fn removal(configuration: &Configuration, key: Key) -> NodeOrder {
    let found = configuration.get(key.as_str()).map(|entry| entry.version);
    NodeOrder { key, expected: found.map_or(ExpectedVersion::Nothing, ExpectedVersion::Version), value: None }
}

#[cfg(test)]
mod tests;
