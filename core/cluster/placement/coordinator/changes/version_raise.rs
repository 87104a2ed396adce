//! Raises the [cluster's version](crate::cluster::deploys::version) once all members run this release.
//!
//! A cluster that was never raised to 0.2.0 takes that step first, whatever its settings say. See [`crate::migrations`].

use std::time::Duration;

use crate::cluster::configuration::Configuration;
use crate::cluster::consensus::control::BootstrapRecord;
use crate::cluster::consensus::lease::SnapshotId;
use crate::cluster::deploys::release::Release;
use crate::cluster::deploys::version::{ClusterVersion, has_consent};
use crate::cluster::membership::member::{Member, NodeInfo};
use crate::cluster::membership::start_marks::Mark;
use crate::cluster::placement::coordinator::UpgradePolicy;
use crate::cluster::placement::coordinator::ask_error::AskError;
use crate::cluster::placement::coordinator::members::known_nodes::KnownNodes;
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::{Generation, NodeName};
use crate::time::MonotonicTime;

/// Time between two attempts to change the mode. An attempt fails if a partition isn't released in time, and interrupts
/// all other partitions for a moment.
const MODE_RETRY_EVERY: Duration = Duration::from_secs(60);

/// The leader's part in raising the version.
#[derive(Debug, Default)]
pub(crate) struct VersionRaise {
    /// True if an operator has asked this leader for the raise, and no snapshot has begun it.
    is_requested: bool,
    /// The target of the raise that is in progress, and the first snapshot in which this node saw that raise.
    begun_in: Option<(Release, SnapshotId)>,
    /// Earliest time for the next attempt to change the mode.
    mode_change_due: MonotonicTime,
}

/// What the decisions of a [`VersionRaise`] depend on.
#[derive(Clone, Copy)]
pub(crate) struct Situation<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) configuration: &'a Configuration,
    pub(crate) nodes: &'a KnownNodes,
    /// True while a change of a setting is unfinished.
    pub(crate) is_changing_setting: bool,
}

impl VersionRaise {
    /// Records the version on the members of a cluster's first snapshot.
    pub(crate) fn record_first(bootstrap: &BootstrapRecord, members: &mut [Member]) {
        // A side of a split, or a cluster with an arbiter, may continue one that an operator still wants to roll back.
        let may_continue = bootstrap.generation != Generation::ZERO
            || members.iter().any(|member| member.info.shows(Mark::Arbiter));
        let waits = may_continue && members.iter().any(|member| waits_for_operator(&member.info));

        let is_raised = !waits && members.iter().all(|member| is_current(&member.info));
        if is_raised { ClusterVersion::CURRENT } else { ClusterVersion::PREVIOUS }.record_in(members);
    }

    /// This node no longer leads in the term of the request.
    pub(crate) const fn forget_request(&mut self) {
        self.is_requested = false;
    }

    /// This snapshot was applied.
    pub(crate) fn handle_snapshot(&mut self, snapshot: &Snapshot) {
        let version = snapshot.cluster_version();
        self.begun_in.take_if(|(target, _)| !version.is_raising() || *target != version.oldest_admitted);
        if version.is_raising() {
            self.begun_in.get_or_insert((version.oldest_admitted, snapshot.into()));
        }

        let has_begun = version.oldest_admitted == Release::CURRENT;
        if has_begun || snapshot.oldest_release() < Release::CURRENT {
            self.is_requested = false;
        }
    }

    /// An operator requests the raise. It is rejected if a member or a connected node runs an older release.
    pub(crate) fn request(&mut self, snapshot: &Snapshot, nodes: &KnownNodes) -> Result<(), AskError> {
        if snapshot.is_at(Release::CURRENT) {
            return Ok(());
        }
        let older = older_nodes(snapshot, nodes);
        if !older.is_empty() {
            return Err(AskError::OlderNodes(older));
        }

        self.is_requested = true;
        self.mode_change_due = MonotonicTime::ZERO;
        Ok(())
    }

    /// Returns whether a requested raise is complete, or can't complete because an older node has joined first.
    pub(crate) fn has_ended(snapshot: &Snapshot) -> bool {
        snapshot.is_at(Release::CURRENT) || snapshot.oldest_release() < Release::CURRENT
    }

    /// Returns whether the raise should begin.
    fn is_wanted(&self, now: Situation<'_>) -> bool {
        let Situation { snapshot, configuration, nodes, .. } = now;
        if snapshot.is_at(Release::CURRENT) || !older_nodes(snapshot, nodes).is_empty() {
            return false;
        }
        self.is_requested
            || has_consent(configuration)
            || !snapshot.members.iter().any(|member| waits_for_operator(&member.info))
    }

    /// Returns whether the leader should change the mode to `strong` now. If so, the attempt counts as begun.
    pub(crate) fn begin_mode_change(&mut self, moment: MonotonicTime, now: Situation<'_>) -> bool {
        let is_due = moment >= self.mode_change_due && self.may_settle_mode(now);
        if !is_due || !now.snapshot.has_old_default_mode(now.configuration) {
            return false;
        }
        self.mode_change_due = moment + MODE_RETRY_EVERY;
        true
    }

    /// Returns the version of the next snapshot, which has these members.
    pub(crate) fn next(&self, now: Situation<'_>, members: &[Member]) -> ClusterVersion {
        let version = now.snapshot.cluster_version();
        if version.release == Release::CURRENT {
            return version;
        }
        if version.release < Release::V0_2_0 {
            let is_done = self.may_settle_mode(now) && !now.snapshot.has_old_default_mode(now.configuration);
            return if is_done { ClusterVersion::PREVIOUS } else { version.without_outdated_nodes() };
        }
        // An older node may have joined at the same moment, or have led before the others knew that they reject it.
        if !members.iter().all(|member| is_current(&member.info)) {
            return ClusterVersion::PREVIOUS;
        }

        if !version.is_raising() {
            return if self.is_wanted(now) { version.raising() } else { version };
        }
        if self.is_known_to_all(now) { ClusterVersion::CURRENT } else { version }
    }

    /// Returns whether the raise to 0.2.0 waits only for the mode. An older member is usually a boot from before the
    /// restart of all nodes, and its successor may choose another mode.
    fn may_settle_mode(&self, now: Situation<'_>) -> bool {
        !now.snapshot.is_at(Release::V0_2_0)
            && now.snapshot.oldest_release() >= Release::V0_3_0
            && self.is_known_to_all(now)
            && !now.is_changing_setting
    }

    /// Returns whether a raise is in progress, and every serving member has applied its first step.
    fn is_known_to_all(&self, now: Situation<'_>) -> bool {
        self.begun_in.is_some_and(|(_, first)| now.nodes.all_applied(now.snapshot, first))
    }
}

fn is_current(node: &NodeInfo) -> bool {
    node.release() >= Release::CURRENT
}

fn waits_for_operator(node: &NodeInfo) -> bool {
    node.facts().is_some_and(|facts| facts.upgrade == UpgradePolicy::Manual)
}

/// Returns the members, including stopped ones, and the connected nodes that run an older release.
fn older_nodes(snapshot: &Snapshot, nodes: &KnownNodes) -> Vec<NodeName> {
    let mut older = snapshot.members_before(Release::CURRENT);
    let connected = nodes.present().map(|seen| &seen.info);
    older.extend(connected.filter(|info| !is_current(info)).map(|info| info.name().clone()));
    older.sort();
    older.dedup();
    older
}
