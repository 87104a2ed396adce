//! Chooses the format of a new cluster, and commits the [stages](SwitchStage) of the switch to the newest one.

use std::time::Duration;

use crate::cluster::consensus::control::BootstrapRecord;
use crate::cluster::consensus::lease::SnapshotId;
use crate::cluster::deploys::format::{SwitchStage, older_members};
use crate::cluster::feature::Feature;
use crate::cluster::membership::member::{Member, NodeInfo};
use crate::cluster::membership::start_marks::Mark;
use crate::cluster::placement::coordinator::AskError;
use crate::cluster::placement::coordinator::members::known_nodes::KnownNodes;
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::Generation;
use crate::time::MonotonicTime;

/// Shortest time in [`SwitchStage::Closed`]. Nodes report a snapshot as applied before their disks have it.
const CLOSED_FOR: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug)]
struct Reached {
    stage: SwitchStage,
    first: SnapshotId,
    at: MonotonicTime,
}

/// The leader's part of the switch.
#[derive(Debug, Default)]
pub(crate) struct FormatSwitch {
    /// True if an operator asked this leader for the switch, and no snapshot has begun it.
    is_requested: bool,
    /// The present stage, with the first snapshot in which this node saw it.
    reached: Option<Reached>,
    /// Stage of the cluster that this node was in before. A side of a split continues with it.
    former: SwitchStage,
}

impl FormatSwitch {
    /// This node no longer leads in the term of the request.
    pub(crate) const fn forget_request(&mut self) {
        self.is_requested = false;
    }

    /// This snapshot was applied.
    pub(crate) fn handle_snapshot(&mut self, now: MonotonicTime, snapshot: &Snapshot) {
        let stage = snapshot.switch_stage();
        if self.reached.is_none_or(|it| it.stage != stage) {
            self.reached = Some(Reached { stage, first: snapshot.into(), at: now });
        }
        self.is_requested &= stage == SwitchStage::Open && snapshot.all_have(Feature::Tables);
    }

    /// An operator requests the switch. It is rejected if a member or a connected node can't read the newest format.
    pub(crate) fn request(&mut self, snapshot: &Snapshot, nodes: &KnownNodes) -> Result<(), AskError> {
        if snapshot.switch_stage() == SwitchStage::Open {
            let mut older = older_members(snapshot);
            let connected = nodes.present().map(|seen| &seen.info);
            older.extend(connected.filter(|info| !info.has(Feature::Tables)).map(|info| info.name().clone()));
            older.sort();
            older.dedup();
            if !older.is_empty() {
                return Err(AskError::OlderNodes(older));
            }
            self.is_requested = true;
        }
        Ok(())
    }

    /// Result of a requested switch: either every serving member has applied it, or an older node joined first. `None`
    /// while the switch is in progress.
    pub(crate) fn outcome(&self, snapshot: &Snapshot, nodes: &KnownNodes) -> Option<Result<(), AskError>> {
        if snapshot.has_tables() {
            return self.all_applied_stage(snapshot, nodes).then_some(Ok(()));
        }
        let older = older_members(snapshot);
        (!older.is_empty()).then_some(Err(AskError::OlderNodes(older)))
    }

    /// Sets the initial stage of a new side of a split cluster, if this node bootstraps that side.
    pub(crate) const fn set_previous_stage(&mut self, stage: SwitchStage) {
        self.former = stage;
    }

    /// Completes the members of a cluster's first snapshot, and returns its stage.
    pub(crate) fn record_first(&self, bootstrap: &BootstrapRecord, members: &mut Vec<Member>) -> SwitchStage {
        let wants_tables =
            |member: &Member| member.info.has(Feature::Tables) && !member.info.shows(Mark::FoundsOldFormat);
        let stage = if bootstrap.generation != Generation::ZERO {
            self.former
        } else if members.iter().all(wants_tables) {
            SwitchStage::Done
        } else {
            SwitchStage::Open
        };
        members.retain(|member| reads_format(stage, &member.info));
        stage.record_in(members);
        stage
    }

    /// Returns the stage of the snapshot that follows `previous` with these members.
    pub(crate) fn next_stage(
        &self,
        now: MonotonicTime,
        previous: &Snapshot,
        members: &[Member],
        nodes: &KnownNodes,
    ) -> SwitchStage {
        let is_stored = || self.reached.is_some_and(|it| now.since(it.at) >= CLOSED_FOR);
        match previous.switch_stage() {
            SwitchStage::Done => SwitchStage::Done,
            SwitchStage::Open if !self.is_requested => SwitchStage::Open,
            // An older node joined at the same moment, or led before the nodes had persisted that they reject it.
            _ if !members.iter().all(|member| member.info.has(Feature::Tables)) => SwitchStage::Open,
            SwitchStage::Closed if is_stored() && self.all_applied_stage(previous, nodes) => {
                SwitchStage::Done
            }
            SwitchStage::Open | SwitchStage::Closed => SwitchStage::Closed,
        }
    }

    /// Returns whether every serving member has applied a snapshot with the present stage.
    fn all_applied_stage(&self, snapshot: &Snapshot, nodes: &KnownNodes) -> bool {
        self.reached.is_some_and(|it| nodes.all_applied(snapshot, it.first))
    }
}

/// Returns whether a node may be a member at this stage.
pub(crate) fn reads_format(stage: SwitchStage, node: &NodeInfo) -> bool {
    !stage.refuses_older_nodes() || node.has(Feature::Tables)
}
