//! Requests to the leader: create partitions, balance them, change their in-sync replicas, or let a node depart.

use serde::{Deserialize, Serialize};

use super::{Coordinator, Departure, Effect, Now};
use crate::cluster::control::InSyncUpdate;
use crate::cluster::settings::InvalidSetting;
use crate::ids::{NodeName, PartitionId, Term};

/// Why the coordinator did not carry out a request. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AskError {
    /// Another node leads.
    #[error(
        "this node is not the leader; nothing changed; {}",
        .leader.as_ref().map_or_else(|| "retry later".to_owned(), |l| format!("ask {l}"))
    )]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<NodeName>,
    },
    /// Fewer nodes are present than `--min-nodes` requires.
    #[error(
        "{present} of {wanted} required nodes are present (--min-nodes {wanted}); nothing changed; start {} more",
        .wanted - .present
    )]
    TooFewNodes {
        /// Number of present nodes.
        present: usize,
        /// Required number of nodes.
        wanted: usize,
    },
    /// There are no partitions yet.
    #[error("no partitions exist yet; nothing changed; create them first")]
    NoPlan,
    /// No member has this name.
    #[error("no member is named {0}")]
    NoSuchNode(NodeName),
    /// The snapshot has no such partition.
    #[error("the cluster has no {0}")]
    NoSuchPartition(PartitionId),
    /// The partition is not lost, so none of its data is abandoned.
    #[error("the loss of {partition} was not accepted: {why}; nothing changed")]
    NotLost {
        /// The partition.
        partition: PartitionId,
        /// Reason why it is not lost.
        why: String,
    },
    /// No node may serve the partition.
    #[error("no present node can serve {0}; nothing changed; start a node that can, then retry")]
    Unserved(PartitionId),
    /// The node that should serve the partition did not report its state.
    #[error("{node} did not report the remaining replicas of {partition} in time; nothing changed; retry")]
    Unanswered {
        /// The partition.
        partition: PartitionId,
        /// The node.
        node: NodeName,
    },
    /// The partition has another primary or other replicas by now.
    #[error("{0} has another primary by now; nothing changed; retry if it is still lost")]
    Overtaken(PartitionId),
    /// Too many losses are being accepted already.
    #[error("the loss of {0} other partitions is being accepted; nothing changed; retry in a moment")]
    TooManyLosses(usize),
    /// The snapshot is too large to be committed.
    #[error(
        "the snapshot has {len} bytes, and the voters can commit at most {max}; nothing changed; use fewer \
         partitions, replicas or members"
    )]
    PlanTooLong {
        /// Its size in bytes.
        len: usize,
        /// Maximum size in bytes.
        max: usize,
    },
    /// The strategy failed, or its layout was rejected.
    #[error("strategy {strategy:?} returned no valid layout: {why}; nothing changed")]
    Strategy {
        /// The strategy's name.
        strategy: String,
        /// Reason.
        why: String,
    },
    /// Members run a version that does not support the request.
    #[error(
        "{} run an older version of tumen, which does not support this request; nothing changed; \
         upgrade them first", .0.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", ")
    )]
    OlderNodes(Vec<NodeName>),
    /// The setting does not exist, is fixed, or cannot have this value.
    #[error("{0}; nothing changed")]
    Setting(#[from] InvalidSetting),
    /// Another setting is being changed. Settings change one by one.
    #[error("another setting is being changed; this request changed nothing; retry in a moment")]
    SettingChanging,
    /// A primary did not release a partition that was to start in the new mode.
    #[error("{node} did not stop serving {partition} in time; the setting was not changed; retry")]
    NotReleased {
        /// The partition.
        partition: PartitionId,
        /// Its primary.
        node: NodeName,
    },
}

impl Coordinator {
    /// A node announced its departure, or an operator ordered it. It is carried out once the voters have committed it.
    pub fn handle_departure(
        &mut self,
        now: Now,
        node: &NodeName,
        departure: Departure,
    ) -> Result<Vec<Effect>, AskError> {
        self.check_is_leader()?;
        let member = self.control.snapshot.as_ref().and_then(|s| s.member(node.as_str()));
        let Some(id) = member.map(|member| member.id().clone()) else {
            return Err(AskError::NoSuchNode(node.clone()));
        };
        self.departures.request(&id, departure);
        self.planning_paused_until = now.moment;
        Ok(self.decide(now))
    }

    /// Creates the partitions on request. If they exist already, nothing changes. Also returns whether this request is the
    /// one that creates them: no earlier request did, and they were not being created.
    pub fn handle_create_request(&mut self, now: Now) -> Result<(Vec<Effect>, bool), AskError> {
        self.check_is_leader()?;
        let first =
            self.control.snapshot.is_none() && !self.creation_requested && self.proposed_snapshot.is_none();
        if self.control.snapshot.is_none() {
            let present = self.present_members();
            let wanted = self.config.min_nodes;
            if present.len() < wanted {
                return Err(AskError::TooFewNodes { present: present.len(), wanted });
            }
            if let Some(founding) = self.control.founding.clone() {
                // Tried once here, so that the requester receives the error of a failing strategy.
                self.first_snapshot(&founding, present, Term::ZERO, now.unix)?;
            }
            self.creation_requested = true;
            self.planning_paused_until = now.moment;
        }
        Ok((self.decide(now), first))
    }

    /// Balances the partitions on request.
    pub fn handle_rebalance_request(&mut self, now: Now) -> Result<Vec<Effect>, AskError> {
        self.check_is_leader()?;
        let snapshot = self.control.snapshot.clone().ok_or(AskError::NoPlan)?;
        // Tried once here, so that the requester receives the error of a failing strategy.
        self.draft_balanced(&snapshot, snapshot.members.clone())?;
        self.rebalance_requested = true;
        self.failbacks.end_pauses(now.moment);
        self.planning_paused_until = now.moment;
        Ok(self.decide(now))
    }

    /// A partition's primary requests a change of its in-sync replicas. A later request for a partition replaces an earlier
    /// one.
    pub fn handle_in_sync_updates(
        &mut self,
        now: Now,
        updates: Vec<InSyncUpdate>,
    ) -> Result<Vec<Effect>, AskError> {
        self.check_is_leader()?;
        self.in_sync_updates.extend(updates.into_iter().map(|update| (update.partition, update)));
        Ok(self.decide(now))
    }

    pub(super) fn check_is_leader(&self) -> Result<(), AskError> {
        match self.leading {
            Some(_) => Ok(()),
            None => Err(AskError::NotLeader { leader: self.leader.clone() }),
        }
    }
}
