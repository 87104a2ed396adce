//! The state that the voters commit, and the commands that change it.
//!
//! ```text
//!          FoundCluster              Publish v1                Publish v2
//! nothing ─────────────▶ founded ─────────────▶ snapshot 1 ─────────────▶ snapshot 2 ─ ·· ─▶
//!                           │ FoundCluster          │ Publish based on 0
//!                           └─▶ AlreadyFounded      │ └─▶ Conflict { version: 1 }
//!                                                   └ UpdateInSync: other in-sync replicas ─▶ snapshot 1
//!                                                     AcceptLoss: a lost partition continues with the rest ─▶ snapshot 2
//! ```
//!
//! Every voter applies the same commands in the same order and gets the same state, because the result depends only on the
//! state and the command. A rejected command changes nothing, and its outcome states the reason.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::cluster::configuration::{self, Configuration, Written};
use crate::cluster::placement::proposed_snapshot::ProposedSnapshot;
use crate::cluster::placement::snapshot::{self, GroupPlan, GroupSpec, Snapshot};
use crate::cluster::replication::replica_set::{self, Change, ReplicaId};
use crate::ids::{ClusterId, ClusterName, Epoch, Generation, GroupId, PartitionId, Revision, Version};
use crate::time::UnixMillis;

/// The state that the voters commit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlState {
    /// Facts about the cluster's bootstrap. `None` if the cluster is not bootstrapped yet.
    #[serde(rename = "founding")]
    pub bootstrap: Option<BootstrapRecord>,
    /// The current snapshot. `None` if none was published yet.
    pub snapshot: Option<Arc<Snapshot>>,
    /// The cluster's own configuration.
    pub configuration: Arc<Configuration>,
}

/// Facts that are fixed when a cluster is bootstrapped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapRecord {
    /// The cluster's random identity.
    pub id: ClusterId,
    /// The name that its nodes are configured with.
    pub name: ClusterName,
    /// Time of the bootstrap.
    #[serde(rename = "founded_at")]
    pub bootstrapped_at: UnixMillis,
    /// Raised when the cluster continues without a quorum, for example on an operator's request.
    pub generation: Generation,
    /// Settings of each group, sorted by group. The users' group always exists.
    pub groups: Vec<(GroupId, GroupSpec)>,
}

/// A change that the voters are asked to commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Bootstrap the cluster. The outcome is [`CommandOutcome::Bootstrapped`], or [`CommandOutcome::AlreadyBootstrapped`] with the existing
    /// cluster.
    #[serde(rename = "FoundCluster")]
    Bootstrap(BootstrapRecord),
    /// Publish the next snapshot, if the current version is still `based_on`. Answered by [`CommandOutcome::Published`]. With
    /// [`CommandOutcome::Conflict`] or [`CommandOutcome::Invalid`] nothing changed.
    Publish {
        /// The current version when the snapshot was computed; [`Version::ZERO`] before the first.
        based_on: Version,
        /// The new snapshot. Its version is the one after `based_on`, and the in-sync replicas stay as they are.
        outline: ProposedSnapshot,
    },
    /// Change the in-sync replicas of some partitions in the current snapshot. Each update is checked separately.
    /// Answered by [`CommandOutcome::InSyncUpdated`].
    UpdateInSync(Vec<InSyncUpdate>),
    /// Let a lost partition continue with the replicas that are left, on an operator's request. This publishes the next
    /// snapshot, if the current version is still `based_on`. Answered like [`Command::Publish`].
    AcceptLoss {
        /// The current version when the snapshot was computed.
        based_on: Version,
        /// The new snapshot. The partition has its next epoch there, and only the survivors are in sync.
        outline: ProposedSnapshot,
        /// The lost partition.
        partition: PartitionId,
        /// The replicas that it continues with, sorted. If empty, the partition restarts empty.
        survivors: Vec<ReplicaId>,
    },
    /// Change the cluster's own configuration. Answered by [`CommandOutcome::Configured`].
    Configure(configuration::Write),
    /// Start with this piece of another cluster's configuration. A node sends this before it bootstraps a cluster that
    /// continues the other one. The outcome is [`CommandOutcome::ConfigurationInherited`]. With [`CommandOutcome::AlreadyBootstrapped`] or
    /// [`CommandOutcome::Invalid`] nothing changed.
    InheritConfiguration(configuration::Inherited),
    /// Like one [`Self::Configure`] for each write, in this order. Answered by [`CommandOutcome::ConfiguredAll`]. Needs a
    /// cluster of 0.2.0.
    ConfigureAll(Vec<configuration::Write>),
}

/// One change of a partition's in-sync replicas, requested by the primary of its epoch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct InSyncUpdate {
    /// The partition.
    pub partition: PartitionId,
    /// The current epoch at the time of the request.
    pub epoch: Epoch,
    /// The current revision at the time of the request.
    pub revision: Revision,
    /// The change.
    pub change: Change,
}

/// Result of a [`Command`], the same on every voter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandOutcome {
    /// The log entry contains no command.
    NoCommand,
    /// The cluster is bootstrapped.
    #[serde(rename = "Founded")]
    Bootstrapped,
    /// The cluster was already bootstrapped. Nothing changed.
    #[serde(rename = "AlreadyFounded")]
    AlreadyBootstrapped {
        /// Id of the existing cluster. It equals the command's if the command was sent twice.
        id: ClusterId,
    },
    /// The snapshot is the current one.
    Published {
        /// Its version.
        version: Version,
    },
    /// Result of each update, in the given order. Rejected updates changed nothing.
    InSyncUpdated(Vec<Result<(), InSyncUpdateRejected>>),
    /// Another snapshot or an update of the in-sync replicas came first. Nothing changed. Compute the snapshot again
    /// from the current one.
    Conflict {
        /// The current version.
        version: Version,
    },
    /// The command is invalid in the present state. Nothing changed.
    Invalid(Invalid),
    /// The write was carried out, or this error is the reason why nothing changed.
    Configured(Result<Written, configuration::Refused>),
    /// The piece was added.
    ConfigurationInherited,
    /// The outcome of each write.
    ConfiguredAll(Vec<Result<Written, configuration::Refused>>),
}

/// Why a command is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Invalid {
    /// A snapshot and a configuration need a bootstrapped cluster.
    #[error("the cluster is not founded yet; nothing changed; found it first")]
    #[serde(rename = "NotFounded")]
    NotBootstrapped,
    /// The groups in the bootstrap record are invalid.
    #[error(
        "the founding's groups are not sorted and unique, have no partitions or replicas, or lack the users' group"
    )]
    Groups,
    /// The snapshot is inconsistent in itself, or does not continue the current one.
    #[error("the snapshot is invalid: {0}")]
    Snapshot(#[from] snapshot::Invalid),
    /// The snapshot belongs to another cluster, or contradicts the committed bootstrap record.
    #[error("the snapshot does not match the cluster's founding: {0} differs")]
    #[serde(rename = "FoundingMismatch")]
    BootstrapMismatch(String),
    /// The inherited configuration exceeds the limits of a configuration.
    #[error("the inherited configuration exceeds the limits of a configuration; nothing changed")]
    ConfigurationTooLarge,
}

/// Why an update of the in-sync replicas was rejected. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum InSyncUpdateRejected {
    /// The current snapshot has no such partition.
    #[error("the cluster has no {0}")]
    NoPartition(PartitionId),
    /// Another primary's epoch, or another update, came first.
    #[error("the partition is at epoch {epoch}, revision {revision} by now; nothing changed")]
    Outdated {
        /// The current epoch.
        epoch: Epoch,
        /// The current revision.
        revision: Revision,
    },
    /// The change does not fit the present in-sync replicas.
    #[error(transparent)]
    Illegal(#[from] replica_set::Illegal),
}

impl ControlState {
    /// The current version; [`Version::ZERO`] if no snapshot was published yet.
    pub fn version(&self) -> Version {
        self.snapshot.as_ref().map_or(Version::ZERO, |snapshot| snapshot.version)
    }

    /// Applies one committed command. Every voter calls this with the same commands in the same order.
    pub fn apply(&mut self, command: &Command) -> CommandOutcome {
        match command {
            Command::Bootstrap(bootstrap) => self.apply_bootstrap(bootstrap),
            Command::Publish { based_on, outline } => self.apply_publish(*based_on, outline, None),
            Command::UpdateInSync(steps) => self.apply_in_sync_updates(steps),
            Command::AcceptLoss { based_on, outline, partition, survivors } => {
                self.apply_publish(*based_on, outline, Some((*partition, survivors)))
            }
            Command::Configure(_) | Command::ConfigureAll(_) if self.bootstrap.is_none() => {
                CommandOutcome::Invalid(Invalid::NotBootstrapped)
            }
            Command::Configure(write) => {
                CommandOutcome::Configured(Arc::make_mut(&mut self.configuration).write(write))
            }
            Command::ConfigureAll(writes) => {
                let configuration = Arc::make_mut(&mut self.configuration);
                CommandOutcome::ConfiguredAll(writes.iter().map(|write| configuration.write(write)).collect())
            }
            Command::InheritConfiguration(piece) => self.apply_inherit(piece),
        }
    }

    fn apply_inherit(&mut self, piece: &configuration::Inherited) -> CommandOutcome {
        if let Some(existing) = &self.bootstrap {
            return CommandOutcome::AlreadyBootstrapped { id: existing.id };
        }
        match Arc::make_mut(&mut self.configuration).inherit(piece) {
            true => CommandOutcome::ConfigurationInherited,
            false => CommandOutcome::Invalid(Invalid::ConfigurationTooLarge),
        }
    }

    fn apply_bootstrap(&mut self, bootstrap: &BootstrapRecord) -> CommandOutcome {
        if let Some(existing) = &self.bootstrap {
            return CommandOutcome::AlreadyBootstrapped { id: existing.id };
        }
        if let Err(err) = bootstrap.validate() {
            return CommandOutcome::Invalid(err);
        }
        self.bootstrap = Some(bootstrap.clone());
        CommandOutcome::Bootstrapped
    }

    fn apply_publish(
        &mut self,
        based_on: Version,
        outline: &ProposedSnapshot,
        loss: Option<(PartitionId, &[ReplicaId])>,
    ) -> CommandOutcome {
        let version = self.version();
        let previous = self.snapshot.as_deref();
        // In-sync replicas changed since it was computed. The leader can compute it again.
        if based_on != version || previous.is_some_and(|previous| previous.steps != outline.steps()) {
            return CommandOutcome::Conflict { version };
        }

        let checked = match (previous, loss) {
            (Some(previous), Some((partition, survivors))) => {
                self.check_accepted_loss(outline, previous, partition, survivors)
            }
            (None, Some((partition, _))) => Err(snapshot::Invalid::Members { partition }.into()),
            (previous, None) => self.check_next(outline.complete(previous)),
        };

        match checked {
            Ok(snapshot) => {
                let version = snapshot.version;
                self.snapshot = Some(Arc::new(snapshot));
                CommandOutcome::Published { version }
            }
            Err(err) => CommandOutcome::Invalid(err),
        }
    }

    fn apply_in_sync_updates(&mut self, updates: &[InSyncUpdate]) -> CommandOutcome {
        let Some(current) = &self.snapshot else {
            let rejected = |update: &InSyncUpdate| Err(InSyncUpdateRejected::NoPartition(update.partition));
            return CommandOutcome::InSyncUpdated(updates.iter().map(rejected).collect());
        };

        let mut next = Snapshot::clone(current);
        let outcomes: Vec<_> = updates.iter().map(|update| apply_in_sync_update(&mut next, update)).collect();
        if outcomes.iter().any(Result::is_ok) {
            next.steps += 1;
            self.snapshot = Some(Arc::new(next.sealed()));
        }
        CommandOutcome::InSyncUpdated(outcomes)
    }

    /// Returns the snapshot if it may be the next one.
    fn check_next(&self, snapshot: Snapshot) -> Result<Snapshot, Invalid> {
        let bootstrap = self.bootstrap.as_ref().ok_or(Invalid::NotBootstrapped)?;
        snapshot.validate()?;
        bootstrap.check_matches(&snapshot)?;
        match &self.snapshot {
            Some(previous) => snapshot.validate_after(previous)?,
            None => bootstrap.check_first(&snapshot)?,
        }
        Ok(snapshot)
    }

    /// Returns the snapshot if it may be the next one with this partition's loss accepted. It must follow the current one as
    /// if only the survivors had ever been in sync, and must give the partition another epoch.
    fn check_accepted_loss(
        &self,
        outline: &ProposedSnapshot,
        previous: &Snapshot,
        partition: PartitionId,
        survivors: &[ReplicaId],
    ) -> Result<Snapshot, Invalid> {
        let bootstrap = self.bootstrap.as_ref().ok_or(Invalid::NotBootstrapped)?;
        let after_loss = previous.with_loss_accepted(partition, survivors)?;
        let snapshot = outline.complete(Some(&after_loss));

        snapshot.validate()?;
        bootstrap.check_matches(&snapshot)?;
        if snapshot.epoch_of(partition) == after_loss.epoch_of(partition) {
            return Err(snapshot::Invalid::Members { partition }.into());
        }
        snapshot.validate_after(&after_loss)?;
        Ok(snapshot)
    }
}

/// Applies one update of the in-sync replicas, if it fits.
fn apply_in_sync_update(snapshot: &mut Snapshot, update: &InSyncUpdate) -> Result<(), InSyncUpdateRejected> {
    let assignment = snapshot
        .assignment_mut(update.partition)
        .ok_or(InSyncUpdateRejected::NoPartition(update.partition))?;
    let epoch = assignment.epoch;
    let revision = assignment.revision;
    if (update.epoch, update.revision) != (epoch, revision) {
        return Err(InSyncUpdateRejected::Outdated { epoch, revision });
    }

    let next = assignment.record().changed(&update.change)?;
    assignment.revision = next.revision;
    assignment.members = next.members;
    assignment.high = next.high;
    Ok(())
}

impl BootstrapRecord {
    /// Checks that the bootstrap record is consistent in itself.
    pub fn validate(&self) -> Result<(), Invalid> {
        let sorted = self.groups.windows(2).all(|pair| pair[0].0 < pair[1].0);
        let users = self.groups.iter().any(|(id, _)| *id == GroupId::Users);
        let sized = self.groups.iter().all(|(_, spec)| spec.partitions > 0 && spec.replication > 0);
        if sorted && users && sized { Ok(()) } else { Err(Invalid::Groups) }
    }

    /// Checks that `snapshot` belongs to this cluster.
    fn check_matches(&self, snapshot: &Snapshot) -> Result<(), Invalid> {
        let mismatch = |what: &str| Err(Invalid::BootstrapMismatch(what.to_owned()));
        if snapshot.cluster != self.id {
            return mismatch("the cluster's id");
        }
        if snapshot.name != self.name {
            return mismatch("the cluster's name");
        }
        if snapshot.generation != self.generation {
            return mismatch("the generation");
        }
        Ok(())
    }

    /// Checks that `snapshot` may be the first one: it has the committed groups, and all its counters are at their start.
    fn check_first(&self, snapshot: &Snapshot) -> Result<(), Invalid> {
        let mismatch = |what: &str| Err(Invalid::BootstrapMismatch(what.to_owned()));
        if snapshot.order() != (Version::ZERO.next(), 0) {
            return mismatch("the first version");
        }

        let is_agreed =
            |(group, (id, spec)): (&GroupPlan, &(GroupId, GroupSpec))| group.id == *id && group.spec == *spec;
        let same_count = snapshot.groups.len() == self.groups.len();
        if !same_count || !snapshot.groups.iter().zip(&self.groups).all(is_agreed) {
            return mismatch("a group's specification");
        }

        for (partition, assignment) in snapshot.partitions() {
            let served = !assignment.copies.is_empty();
            if assignment.epoch != (if served { Epoch::ZERO.next() } else { Epoch::ZERO }) {
                return mismatch(&format!("the first epoch of {partition}"));
            }
            if !assignment.members.is_empty() || assignment.high != 0 {
                return mismatch(&format!("the empty replica set of {partition}"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
