//! Requests of operators and primaries to the leader, and their outcomes.

use std::sync::Arc;
use std::time::Duration;

use super::ask_error::AskError;
use super::changes::losses::LossOutcome;
use super::changes::version_raise::VersionRaise;
use super::members::known_nodes::Departure;
use super::replicas::strategies::Preview;
use super::{Action, Coordinator, Now};
use crate::cluster::configuration::settings::ClusterSetting;
use crate::cluster::consensus::control::InSyncUpdate;
use crate::cluster::health::margin::{Exit, Facts};
use crate::cluster::membership::member::{Member, Status};
use crate::cluster::replication::replica_set::{LossNotAccepted, SealProgress};
use crate::ids::{Epoch, NodeName, PartitionId, Term};

impl Coordinator {
    /// A node announced its departure, or an operator ordered it. It is carried out once the voters have committed it.
    pub fn handle_departure(
        &mut self,
        now: Now,
        node: &NodeName,
        departure: Departure,
    ) -> Result<Vec<Action>, AskError> {
        self.leadership.check_is_leader()?;
        let member = self.control.snapshot.as_ref().and_then(|s| s.member(node.as_str()));
        let Some(id) = member.map(|member| member.id().clone()) else {
            return Err(AskError::NoSuchNode(node.clone()));
        };
        self.departures.request(&id, departure);
        self.planning_paused_until = now.moment;
        Ok(self.decide(now))
    }

    /// Returns whether this node has handed over what it can: it has no primaries, and if it is stopping, the other
    /// nodes can commit writes without its replicas.
    pub fn has_departed(&self, node: &NodeName) -> bool {
        let Some(snapshot) = &self.control.snapshot else { return false };
        let Some(member) = snapshot.member(node.as_str()) else { return true };
        let can_take_over = |m: &Member| m.name() != node && m.status.may_lead() && m.info.weight > 0;
        let leads = |assignment| snapshot.primary(assignment).is_some_and(|member| member.name() == node);
        // If no other node can serve, there is nothing to wait for.
        let leads =
            snapshot.members.iter().any(can_take_over) && snapshot.partitions().any(|(_, a)| leads(a));
        if leads {
            return false;
        }
        if !self.departures.is_stopping(member) {
            return self.are_needed_moves_done();
        }
        if !self.is_idle() || member.status == Status::Up {
            return false;
        }

        let reached = snapshot.members.iter().map(|member| member.id().clone()).collect();
        let lagging = self.primaries.lagging().reports();
        let facts = Facts::of_replicas(Arc::clone(snapshot), reached, lagging, &self.control.configuration);
        !Exit::of(&facts, node).awaits_quorum
    }

    /// Creates the partitions on request. If they exist already, nothing changes. Also returns whether this request is the
    /// one that creates them: no earlier request did, and they were not being created.
    pub fn handle_create_request(&mut self, now: Now) -> Result<(Vec<Action>, bool), AskError> {
        self.leadership.check_is_leader()?;
        let first =
            self.control.snapshot.is_none() && !self.creation_requested && !self.proposals.awaits_snapshot();
        if self.control.snapshot.is_none() {
            let present = self.known_nodes.present_members();
            let wanted = self.config.min_nodes;
            if present.len() < wanted {
                return Err(AskError::TooFewNodes { present: present.len(), wanted });
            }
            if let Some(bootstrap) = self.control.bootstrap.clone() {
                // Tried once here, so that the requester receives the error of a failing strategy.
                self.first_snapshot(&bootstrap, present, Term::ZERO, now.unix)?;
            }
            self.creation_requested = true;
            self.planning_paused_until = now.moment;
        }
        Ok((self.decide(now), first))
    }

    /// Balances the partitions on request.
    pub fn handle_rebalance_request(&mut self, now: Now) -> Result<Vec<Action>, AskError> {
        self.leadership.check_is_leader()?;
        let snapshot = self.control.snapshot.clone().ok_or(AskError::NoPlan)?;
        // Tried once here, so that the requester receives the error of a failing strategy.
        self.draft_balanced(&snapshot, snapshot.members.clone())?;
        self.rebalance_requested = true;
        self.primaries.handle_rebalance_request(now.moment);
        self.planning_paused_until = now.moment;
        Ok(self.decide(now))
    }

    /// Computes the moves if `add` nodes of the default weight joined and those in `remove` left. Changes nothing.
    pub fn preview(&self, add: usize, remove: &[NodeName]) -> Result<Preview, AskError> {
        let snapshot = self.control.snapshot.as_ref().ok_or(AskError::NoPlan)?;
        self.strategies.preview(snapshot, add, remove, &self.me, &self.departures, &self.primaries)
    }

    /// A partition's primary requests a change of its in-sync replicas. A later request for a partition replaces an earlier
    /// one.
    pub fn handle_in_sync_updates(
        &mut self,
        now: Now,
        updates: Vec<InSyncUpdate>,
    ) -> Result<Vec<Action>, AskError> {
        self.leadership.check_is_leader()?;
        self.proposals.queue_in_sync_updates(updates);
        Ok(self.decide(now))
    }

    /// Changes a setting on request. If it has this value already, nothing changes. The change is complete once
    /// [`Self::is_changing_setting`] returns false, unless [`Self::take_setting_failure`] returns a reason why it failed.
    ///
    /// # Errors
    /// The request was rejected. Nothing changed, and nothing will.
    pub fn handle_setting_request(
        &mut self,
        now: Now,
        setting: ClusterSetting,
    ) -> Result<Vec<Action>, AskError> {
        self.leadership.check_is_leader()?;
        let snapshot = self.control.snapshot.clone().ok_or(AskError::NoPlan)?;
        if !self.setting_change.begin(setting, &snapshot)? {
            return Ok(self.decide(now));
        }
        // Tried once here, so that the requester receives the error of a failing strategy.
        if let Err(error) = self.draft_balanced(&snapshot, snapshot.members.clone()) {
            self.setting_change.clear();
            return Err(error);
        }
        self.planning_paused_until = now.moment;
        Ok(self.decide(now))
    }

    /// Changes the lease on request. `None` lets the cluster choose. See [`Self::take_lease_completed`].
    ///
    /// # Errors
    /// The request was rejected. Nothing changed.
    pub fn handle_set_lease(&mut self, now: Now, length: Option<Duration>) -> Result<Vec<Action>, AskError> {
        self.leadership.check_is_leader()?;
        self.control.snapshot.as_ref().ok_or(AskError::NoPlan)?;
        self.lease_change.request(length)?;
        Ok(self.decide(now))
    }

    /// Returns true once, when a requested change of the lease is complete.
    pub fn take_lease_completed(&mut self) -> bool {
        let is_current = self.leadership.ready_term().is_some() && !self.proposals.awaits_snapshot();
        let snapshot = self.control.snapshot.as_ref().filter(|_| is_current);
        snapshot.is_some_and(|snapshot| self.lease_change.take_completed(snapshot, &self.known_nodes))
    }

    /// Returns whether a setting is being changed, or members have not yet applied the snapshot that changed it.
    pub const fn is_changing_setting(&self) -> bool {
        self.setting_change.is_under_way()
    }

    /// Returns the reason why the last change of a setting was abandoned, once.
    pub fn take_setting_failure(&mut self) -> Option<AskError> {
        self.setting_change.take_failure()
    }

    /// An operator accepts that a partition is lost. [`Self::take_loss_outcomes`] returns the outcome.
    pub fn handle_loss_request(&mut self, now: Now, partition: PartitionId) -> Result<Vec<Action>, AskError> {
        self.leadership.check_is_leader()?;
        let snapshot = self.control.snapshot.clone().ok_or(AskError::NoPlan)?;
        self.losses.begin(now.moment, &snapshot, partition)
    }

    /// The partition's primary released the epoch of a lost partition, or reported why it didn't. `None` means that it
    /// did not respond.
    pub fn handle_lost_release(
        &mut self,
        now: Now,
        partition: PartitionId,
        epoch: Epoch,
        response: Option<Result<SealProgress, LossNotAccepted>>,
    ) -> Vec<Action> {
        // A snapshot that is being made may have caused the primary to release its epoch just before.
        let changing = self.pending_draft.is_some() || self.proposals.awaits_snapshot();
        if !self.losses.contains(partition, epoch) {
            return Vec::new();
        }
        self.losses.handle_release(partition, response, self.control.snapshot.as_deref(), changing);
        self.decide(now)
    }

    /// Returns the outcomes of requests to accept a loss since the last call.
    pub fn take_loss_outcomes(&mut self) -> Vec<(PartitionId, LossOutcome)> {
        self.losses.take_outcomes()
    }

    /// Raises the cluster's version on request, if that is still necessary. See [`Self::has_upgrade_ended`].
    ///
    /// # Errors
    /// A member, or a node that is about to become one, is too old. Nothing changed.
    pub fn handle_upgrade_request(&mut self, now: Now) -> Result<Vec<Action>, AskError> {
        self.leadership.check_is_leader()?;
        let snapshot = self.control.snapshot.as_ref().ok_or(AskError::NoPlan)?;
        self.version_raise.request(snapshot, &self.known_nodes)?;
        Ok(self.decide(now))
    }

    /// Returns whether a requested raise is complete, or a node with an older version has joined first.
    pub fn has_upgrade_ended(&self) -> bool {
        self.control.snapshot.as_deref().is_some_and(VersionRaise::has_ended)
    }
}
