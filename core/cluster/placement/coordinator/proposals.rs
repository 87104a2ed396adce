//! The leader's proposals to Raft: one snapshot at a time, in-sync updates between them, and a pause after a failure.

use std::time::Duration;

use super::Action;
use crate::SortedMap;
use crate::cluster::consensus::control::{Command, CommandOutcome, InSyncUpdate};
use crate::cluster::consensus::lease::{Grantor, ProposalId, SnapshotId};
use crate::cluster::placement::proposed_snapshot::ProposedSnapshot;
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::{PartitionId, Version};
use crate::mark;
use crate::time::MonotonicTime;

/// Maximum number of in-sync updates in one command.
const IN_SYNC_UPDATES_MAX: usize = 4096;

/// Delay between a failed proposal and the next one.
const PROPOSE_RETRY_DELAY: Duration = Duration::from_millis(20);

/// A proposed snapshot, with the grantor's approval if it needed one.
#[derive(Clone, Copy, Debug)]
struct Proposal {
    snapshot: SnapshotId,
    approval: Option<ProposalId>,
}

/// The proposals that are waiting or in flight.
#[derive(Debug)]
pub(super) struct Proposals {
    /// The proposed snapshot whose outcome is not known yet.
    proposed_snapshot: Option<Proposal>,
    /// Requested in-sync updates that were not proposed yet: the newest one for each partition.
    in_sync_updates: SortedMap<PartitionId, InSyncUpdate>,
    /// True while the outcome of proposed in-sync updates is unknown.
    in_sync_updates_proposed: bool,
    /// Nothing is proposed until then, after a proposal failed. Without this pause, a Raft node that rejects proposals
    /// immediately would receive them in an endless loop.
    paused_until: MonotonicTime,
    /// Reason why the last snapshot that failed wasn't made or committed.
    last_error: Option<String>,
}

impl Proposals {
    pub(super) const fn new() -> Self {
        Self {
            proposed_snapshot: None,
            in_sync_updates: SortedMap::new(),
            in_sync_updates_proposed: false,
            paused_until: MonotonicTime::ZERO,
            last_error: None,
        }
    }

    /// Forgets the proposals of an earlier term.
    pub(super) fn start_term(&mut self) {
        self.proposed_snapshot = None;
        self.in_sync_updates.clear();
        self.in_sync_updates_proposed = false;
    }

    /// Begins the proposal of a cluster's first snapshot. That snapshot terminates no epoch, so it needs no approval by
    /// the grantor.
    pub(super) fn begin_first(&mut self, first: Snapshot) -> ProposedSnapshot {
        self.proposed_snapshot = Some(Proposal { snapshot: (&first).into(), approval: None });
        ProposedSnapshot::of(first)
    }

    /// Begins the proposal of `next`. The grantor has the final decision: a snapshot that it rejects is tried again later.
    pub(super) fn begin(
        &mut self,
        now: MonotonicTime,
        grantor: &mut Grantor,
        previous: &Snapshot,
        next: Snapshot,
    ) -> Option<ProposedSnapshot> {
        match grantor.approve_proposal(now, previous, &next) {
            Ok(approval) => {
                self.proposed_snapshot =
                    Some(Proposal { snapshot: (&next).into(), approval: Some(approval) });
                Some(ProposedSnapshot::of(next))
            }
            Err(held) => {
                self.last_error = Some(held.to_string());
                self.retry_later(now);
                None
            }
        }
    }

    /// The snapshot of this version was applied.
    pub(super) fn handle_applied(&mut self, version: Version) {
        self.proposed_snapshot.take_if(|it| version >= it.snapshot.version);
    }

    /// Raft responded to a proposal. `None` means that the outcome is unknown.
    pub(super) fn handle_snapshot_outcome(
        &mut self,
        now: MonotonicTime,
        outcome: Option<&CommandOutcome>,
        grantor: &mut Grantor,
    ) {
        match outcome {
            Some(CommandOutcome::Published { .. }) => {}
            Some(CommandOutcome::Conflict { .. } | CommandOutcome::Invalid(_)) => {
                mark!("coordinator: the voters reject a snapshot");
                self.last_error =
                    outcome.map(|outcome| format!("the voters rejected the proposed snapshot: {outcome:?}"));
                self.withdraw(grantor);
                self.retry_later(now);
            }
            Some(
                CommandOutcome::NoCommand
                | CommandOutcome::Bootstrapped
                | CommandOutcome::AlreadyBootstrapped { .. }
                | CommandOutcome::InSyncUpdated(_)
                | CommandOutcome::Configured(_)
                | CommandOutcome::ConfiguredAll(_)
                | CommandOutcome::ConfigurationInherited,
            )
            | None => {
                mark!("coordinator: the outcome of a proposed snapshot is unknown");
                self.proposed_snapshot = None;
                self.retry_later(now);
            }
        }
    }

    /// The proposed snapshot will certainly not be committed.
    pub(super) fn withdraw(&mut self, grantor: &mut Grantor) {
        if let Some(approval) = self.proposed_snapshot.take().and_then(|it| it.approval) {
            grantor.handle_proposal_failed(approval);
        }
    }

    pub(super) fn queue_in_sync_updates(&mut self, updates: Vec<InSyncUpdate>) {
        self.in_sync_updates.extend(updates.into_iter().map(|update| (update.partition, update)));
    }

    pub(super) fn propose_in_sync_updates(&mut self) -> Option<Action> {
        // In-sync updates wait for the outcome of a proposed snapshot, because it may end their epochs.
        if self.awaits_snapshot() || self.in_sync_updates_proposed || self.in_sync_updates.is_empty() {
            return None;
        }
        self.in_sync_updates_proposed = true;
        let first = std::iter::from_fn(|| self.in_sync_updates.pop_first()).take(IN_SYNC_UPDATES_MAX);
        Some(Action::Propose(Command::UpdateInSync(first.map(|(_, update)| update).collect())))
    }

    pub(super) const fn handle_in_sync_outcome(&mut self) {
        self.in_sync_updates_proposed = false;
    }

    /// Pauses briefly after a failed proposal.
    pub(super) fn retry_later(&mut self, now: MonotonicTime) {
        self.pause_until(now + PROPOSE_RETRY_DELAY);
    }

    pub(super) const fn pause_until(&mut self, at: MonotonicTime) {
        self.paused_until = at;
    }

    /// Stores why a snapshot failed. Returns whether the reason differs from the last one.
    pub(super) fn record_error(&mut self, reason: String) -> bool {
        self.last_error.replace(reason) != self.last_error
    }

    /// Returns whether the outcome of a proposed snapshot is not known yet.
    pub(super) const fn awaits_snapshot(&self) -> bool {
        self.proposed_snapshot.is_some()
    }

    /// The version of the proposed snapshot, and whether the grantor has approved it.
    #[cfg(feature = "self-checks")]
    pub(super) fn proposed(&self) -> Option<(Version, bool)> {
        self.proposed_snapshot.map(|it| (it.snapshot.version, it.approval.is_some()))
    }

    /// Returns whether the outcome of proposed in-sync updates is not known yet.
    pub(super) const fn awaits_in_sync_updates(&self) -> bool {
        self.in_sync_updates_proposed
    }

    /// Returns whether in-sync updates are waiting or were proposed.
    pub(super) fn is_updating_in_sync(&self) -> bool {
        self.in_sync_updates_proposed || !self.in_sync_updates.is_empty()
    }

    pub(super) const fn paused_until(&self) -> MonotonicTime {
        self.paused_until
    }

    /// Reason why the last planning failed, if it did.
    pub(super) fn last_error(&self) -> Option<&str> {
        self.last_error.as_deref()
    }
}
