//! Changes a setting of the running cluster. The change is committed with a snapshot, and the requester gets a response
//! once every node has applied that snapshot.
//!
//! ```text
//!  requested ─▶ Commit: a snapshot with the new setting ─▶ Apply: every serving member applies it ─▶ answered
//!                 │ a mode: the primaries release their             │ `strong`
//!                 │ epochs first, and start the                     └▶ RenewEpochs: once more ─▶ answered
//!                 └ next ones in the new mode
//! ```
//!
//! A primary keeps the mode with which it started its epoch. So a change of the mode is one snapshot with the new mode
//! and the next epoch of every partition. Once that snapshot is committed, no write is acknowledged in the previous
//! mode.
//!
//! Other replicas receive the mode with the same snapshot, some a little later than the primary. Entries that they
//! acknowledged until then may not be on their disks. An epoch that starts after every member has applied the snapshot opens
//! only once a majority of the replicas has the whole log on disk. So the epochs are renewed for `strong`.

use std::sync::Arc;

use crate::cluster::configuration::settings::ClusterSetting;
use crate::cluster::consensus::lease::SnapshotId;
use crate::cluster::membership::member::Member;
use crate::cluster::placement::coordinator::ask_error::AskError;
use crate::cluster::placement::coordinator::members::known_nodes::KnownNodes;
use crate::cluster::placement::draft::{Draft, Handover};
use crate::cluster::placement::snapshot::{GroupPlan, Mode, Snapshot};

/// The setting that is being changed, if any.
#[derive(Debug, Default)]
pub(crate) struct SettingChange {
    stage: Option<Stage>,
    /// True if this leader has renewed the epochs for `strong`, so that a repeated request has nothing left to do. A leader
    /// that was elected during a change cannot know this, and renews them once more.
    epochs_renewed: bool,
    /// Reason why the last change was abandoned, until the requester is told.
    failure: Option<AskError>,
}

#[derive(Debug)]
enum Stage {
    /// The current snapshot does not have the setting yet.
    Commit(ClusterSetting),
    /// This snapshot has the setting. Members may still use an earlier snapshot.
    Apply { snapshot: Arc<Snapshot>, then_renew: bool },
    /// Every member has applied the setting. The `strong` partitions now need a later epoch than they have in this
    /// snapshot.
    RenewEpochs { snapshot: Arc<Snapshot> },
}

impl SettingChange {
    /// This node no longer leads, or cannot commit the snapshot.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Abandons the change, unless it is committed already. Returns whether it was abandoned.
    pub(crate) fn abandon(&mut self, err: AskError) -> bool {
        let abandoned = matches!(self.stage, Some(Stage::Commit(_)));
        if abandoned {
            self.stage = None;
            self.failure = Some(err);
        }
        abandoned
    }

    /// Returns whether a snapshot has to be made for the change.
    pub(crate) const fn is_due(&self) -> bool {
        matches!(self.stage, Some(Stage::Commit(_) | Stage::RenewEpochs { .. }))
    }

    /// Returns whether replicas have to be placed again for the change.
    pub(crate) const fn places_replicas(&self) -> bool {
        matches!(
            self.stage,
            Some(Stage::Commit(ClusterSetting::Replication(_) | ClusterSetting::Strategy(_)))
        )
    }

    /// Creates a draft with these members and the setting that is to be committed.
    pub(crate) fn draft(&self, snapshot: &Snapshot, members: Vec<Member>) -> Draft {
        let mut draft = Draft::new(snapshot, members);
        for (group, spec) in snapshot.groups.iter().zip(&mut draft.specs) {
            let renews = match &self.stage {
                Some(Stage::Commit(setting)) => {
                    *spec = setting.applied(group.id, &group.spec);
                    spec.mode != group.spec.mode && spec.replicated
                }
                Some(Stage::RenewEpochs { .. }) => waits_for_disks(group),
                Some(Stage::Apply { .. }) | None => false,
            };
            if renews {
                draft.renewed_groups.insert(group.id);
            }
        }
        draft
    }

    /// This snapshot was applied.
    pub(crate) fn handle_snapshot(&mut self, snapshot: &Arc<Snapshot>) {
        match &self.stage {
            Some(Stage::Commit(setting)) if is_in_force(setting, snapshot) => {
                let then_renew = is_strong(setting, snapshot);
                self.stage = Some(Stage::Apply { snapshot: Arc::clone(snapshot), then_renew });
            }
            Some(Stage::RenewEpochs { snapshot: plan }) if is_renewed(plan, snapshot) => {
                self.stage = None;
                self.epochs_renewed = true;
            }
            Some(Stage::Commit(_) | Stage::Apply { .. } | Stage::RenewEpochs { .. }) | None => {}
        }
    }

    /// Begins a change. Returns whether it has to be committed, which it need not if the snapshot has the setting.
    pub(crate) fn begin(
        &mut self,
        setting: ClusterSetting,
        snapshot: &Arc<Snapshot>,
    ) -> Result<bool, AskError> {
        setting.validate()?;
        if self.stage.is_some() {
            return Err(AskError::SettingChanging);
        }
        if is_in_force(&setting, snapshot) {
            let then_renew = is_strong(&setting, snapshot) && !self.epochs_renewed;
            self.stage = Some(Stage::Apply { snapshot: Arc::clone(snapshot), then_renew });
            return Ok(false);
        }
        self.stage = Some(Stage::Commit(setting));
        Ok(true)
    }

    /// Advances the change of a setting once every serving member has applied the snapshot that has it.
    pub(crate) fn advance(&mut self, snapshot: &Snapshot, nodes: &KnownNodes) {
        let Some(Stage::Apply { snapshot: plan, then_renew }) = &self.stage else { return };
        if nodes.all_applied(snapshot, SnapshotId::from(&**plan)) {
            self.stage = then_renew.then(|| Stage::RenewEpochs { snapshot: Arc::clone(plan) });
        }
    }

    /// The partitions in `late` were not released in time for a snapshot that changes a setting. The snapshot continues
    /// without the change, because a partition that kept its epoch would keep the previous mode.
    pub(crate) fn abandon_unreleased(&mut self, draft: &mut Draft, snapshot: &Snapshot, late: &[Handover]) {
        if draft.renewed_groups.is_empty() {
            return;
        }
        let Some(Handover { partition, from, .. }) = late.first() else { return };
        self.abandon(AskError::NotReleased { partition: *partition, node: from.node.clone() });
        draft.renewed_groups.clear();
        draft.specs = snapshot.groups.iter().map(|group| group.spec.clone()).collect();
    }

    /// Returns whether a setting is being changed, or members have not yet applied the snapshot that changed it.
    pub(crate) const fn is_under_way(&self) -> bool {
        self.stage.is_some()
    }

    /// Returns the reason why the last change of a setting was abandoned, once.
    pub(crate) fn take_failure(&mut self) -> Option<AskError> {
        self.failure.take()
    }
}

fn is_in_force(setting: &ClusterSetting, snapshot: &Snapshot) -> bool {
    snapshot.groups.iter().all(|group| setting.applied(group.id, &group.spec) == group.spec)
}

/// Returns whether this is the mode that guarantees data on disk, and a group writes to disk.
fn is_strong(setting: &ClusterSetting, snapshot: &Snapshot) -> bool {
    matches!(setting, ClusterSetting::Mode(Mode::Strong)) && snapshot.groups.iter().any(waits_for_disks)
}

/// Returns whether a write of the group is acknowledged only once replicas have it on disk.
fn waits_for_disks(group: &GroupPlan) -> bool {
    group.spec.replicated && group.spec.mode == Mode::Strong
}

/// Returns whether each partition whose acknowledgements wait for disks has a later epoch than before.
fn is_renewed(before: &Snapshot, now: &Snapshot) -> bool {
    now.groups.iter().filter(|group| waits_for_disks(group)).all(|group| {
        let before = before.group(group.id).map(|group| &group.assignments[..]).unwrap_or_default();
        // A partition without a primary qualifies too, because its next primary starts another epoch.
        before
            .iter()
            .zip(&group.assignments)
            .all(|(before, assignment)| assignment.epoch > before.epoch || now.primary(assignment).is_none())
    })
}
