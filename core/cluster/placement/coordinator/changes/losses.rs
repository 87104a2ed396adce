//! Accepted losses: on an operator's request, a lost or stalled partition continues with the replicas that are left.
//!
//! ```text
//!  requested ─▶ its primary: is it lost? ─ no ─▶ rejected
//!                 │ yes: it releases its epoch, and reports the replicas that are left
//!                 ▼
//!           fewer than S members can answer, by the committed list too? ─ no ─▶ rejected; it serves under the next epoch
//!                 │ yes                                                         (as it does if a later step fails)
//!                 ▼
//!           its release has arrived here ─▶ snapshot: the next epoch, only survivors in sync ─ majority ─▶ accepted
//! ```
//!
//! The primary reports the remaining replicas and releases its epoch in one step. A replica that returns later therefore has
//! no newer acknowledged entries that could be abandoned by mistake, because no write is acknowledged under a released
//! epoch.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::SortedMap;
use crate::cluster::consensus::control::{Command, CommandOutcome};
use crate::cluster::consensus::lease::Grantor;
use crate::cluster::consensus::requests::AcceptLossOutcome;
use crate::cluster::membership::start_marks::Mark;
use crate::cluster::placement::coordinator::ask_error::AskError;
use crate::cluster::placement::coordinator::proposals::Proposals;
use crate::cluster::placement::coordinator::{Action, Now};
use crate::cluster::placement::draft::Draft;
use crate::cluster::placement::snapshot::Snapshot;
use crate::cluster::recovery::accepted_losses::AcceptedLosses;
use crate::cluster::replication::replica_set::{LossNotAccepted, ReplicaId, SealProgress};
use crate::ids::{Epoch, GroupId, NodeBoot, NodeName, PartitionId, Term, Version};
use crate::time::MonotonicTime;

/// Maximum number of losses that are being accepted together.
const LOSSES_MAX: usize = 1024;
/// Time limit from the request to the snapshot.
const ACCEPT_WITHIN: Duration = Duration::from_secs(12);

/// Outcome of a request to accept a loss.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LossOutcome {
    /// The loss is accepted and committed.
    Accepted(AcceptLossOutcome),
    /// The request was rejected. No data was abandoned.
    Rejected(AskError),
    /// The snapshot was proposed, and its outcome is unknown.
    Unknown,
}

/// Losses that are being accepted.
#[derive(Debug, Default)]
pub(crate) struct PendingLosses {
    pending: SortedMap<PartitionId, PendingLoss>,
    proposed: Option<ProposedLoss>,
    finished: Vec<(PartitionId, LossOutcome)>,
}

/// The partition whose loss was proposed, with the version of its snapshot.
#[derive(Clone, Copy, Debug)]
struct ProposedLoss {
    partition: PartitionId,
    version: Version,
}

#[derive(Debug)]
struct PendingLoss {
    primary: NodeBoot,
    epoch: Epoch,
    deadline: MonotonicTime,
    /// The in-sync replicas.
    in_sync: Vec<ReplicaId>,
    /// The replicas that are left, once the primary has reported them.
    remaining: Option<SealProgress>,
}

impl PendingLosses {
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Returns whether the release of this partition belongs to a loss that is being accepted. If so, only the snapshot
    /// that accepts the loss may give the partition its next epoch.
    pub(crate) fn contains(&self, partition: PartitionId, epoch: Epoch) -> bool {
        self.pending.get(&partition).is_some_and(|loss| loss.epoch == epoch)
    }

    pub(crate) fn deadlines(&self) -> impl Iterator<Item = MonotonicTime> {
        self.pending.values().map(|loss| loss.deadline)
    }

    fn finish(&mut self, partition: PartitionId, outcome: LossOutcome) {
        self.pending.remove(&partition);
        self.finished.push((partition, outcome));
    }

    fn reject(&mut self, partition: PartitionId, err: AskError) {
        self.finish(partition, LossOutcome::Rejected(err));
    }

    pub(crate) fn begin(
        &mut self,
        now: MonotonicTime,
        snapshot: &Snapshot,
        partition: PartitionId,
    ) -> Result<Vec<Action>, AskError> {
        let group = snapshot.group(partition.group).ok_or(AskError::NoSuchPartition(partition))?;
        let assignment = snapshot.assignment(partition).ok_or(AskError::NoSuchPartition(partition))?;
        if !group.spec.replicated {
            let reason = "its workers have no replicated state".to_owned();
            return Err(AskError::NotLost { partition, why: reason });
        }
        let Some(primary) = snapshot.primary(assignment) else { return Err(AskError::Unserved(partition)) };

        if self.contains(partition, assignment.epoch) {
            return Ok(Vec::new());
        }
        if self.pending.len() >= LOSSES_MAX {
            return Err(AskError::TooManyLosses(LOSSES_MAX));
        }

        let from = primary.id().clone();
        let epoch = assignment.epoch;
        let deadline = now + ACCEPT_WITHIN;
        let loss = PendingLoss {
            primary: from.clone(),
            epoch,
            deadline,
            in_sync: assignment.members.clone(),
            remaining: None,
        };
        self.pending.insert(partition, loss);
        Ok(vec![Action::RequestLostRelease { to: from, partition, epoch }])
    }

    /// The primary has responded. `changing` is true while a snapshot is being made.
    pub(crate) fn handle_release(
        &mut self,
        partition: PartitionId,
        response: Option<Result<SealProgress, LossNotAccepted>>,
        snapshot: Option<&Snapshot>,
        changing: bool,
    ) {
        let Some(loss) = self.pending.get_mut(&partition) else {
            return;
        };

        // The primary decided by the members that it knows. This node decides by the committed members.
        let alive = |node: &NodeName| {
            let member = snapshot.and_then(|snapshot| snapshot.member(node.as_str()));
            member.is_some_and(|member| member.status.may_serve())
        };
        let node = loss.primary.node.clone();
        let checked = match response {
            None => Err(AskError::Unanswered { partition, node }),
            Some(Err(LossNotAccepted::NotSealing)) if changing => Err(AskError::Overtaken(partition)),
            Some(Err(err)) => Err(AskError::NotLost { partition, why: err.to_string() }),
            Some(Ok(standing)) => match standing.check_lost(alive) {
                Ok(()) => Ok(standing),
                Err(err) => Err(AskError::NotLost { partition, why: err.to_string() }),
            },
        };

        match checked {
            Ok(standing) => loss.remaining = Some(standing),
            Err(err) => self.reject(partition, err),
        }
    }

    /// Proposes the snapshot that accepts the next loss, if its primary released the partition.
    pub(crate) fn propose(
        &mut self,
        now: Now,
        term: Term,
        leader: &NodeName,
        snapshot: &Snapshot,
        grantor: &mut Grantor,
        proposals: &mut Proposals,
    ) -> Option<Action> {
        self.drop_old(now.moment, snapshot);
        let (partition, remaining) = self.next_released(now.moment, grantor)?;
        let survivors = remaining.best_survivors();
        let Some(next) = draft_loss(now, term, leader, snapshot, partition, remaining, &survivors) else {
            self.reject(partition, AskError::Overtaken(partition));
            return None;
        };

        let version = next.version;
        let outline = proposals.begin(now.moment, grantor, snapshot, next)?;
        self.proposed = Some(ProposedLoss { partition, version });
        Some(Action::Propose(Command::AcceptLoss {
            based_on: snapshot.version,
            outline,
            partition,
            survivors,
        }))
    }

    /// Returns the outcomes of requests to accept a loss since the last call.
    pub(crate) fn take_outcomes(&mut self) -> Vec<(PartitionId, LossOutcome)> {
        std::mem::take(&mut self.finished)
    }

    /// Returns the next loss to propose, with the replicas that are left.
    fn next_released(&self, now: MonotonicTime, grantor: &Grantor) -> Option<(PartitionId, &SealProgress)> {
        // A snapshot may be applied before the response to its proposal arrives. Losses are proposed one by one, so
        // that each response can be matched to its proposal.
        if self.proposed.is_some() {
            return None;
        }
        self.pending.iter().find_map(|(partition, loss)| {
            let remaining = loss.remaining.as_ref()?;
            grantor
                .allows_new_epoch(now, &loss.primary, *partition, loss.epoch)
                .then_some((*partition, remaining))
        })
    }

    /// Raft responded to the proposal that accepts a loss.
    pub(crate) fn handle_outcome(&mut self, outcome: Option<&CommandOutcome>) {
        // This response belongs to an earlier snapshot, which was current when this one was proposed.
        let earlier = |version: Version| matches!(outcome, Some(CommandOutcome::Published { version: v }) if *v < version);
        let Some(ProposedLoss { partition, version }) = self.proposed.take_if(|it| !earlier(it.version))
        else {
            return;
        };

        match outcome {
            Some(CommandOutcome::Published { .. }) => {
                let Some(loss) = self.pending.get(&partition) else { return };
                let standing = loss.remaining.clone().unwrap_or_default();
                let heirs = standing.best_survivors();
                let epoch = loss.epoch.next();
                let given_up =
                    loss.in_sync.iter().filter(|replica| !heirs.contains(replica)).cloned().collect();
                let survivors = standing.survivors.into_iter().filter(|(replica, _)| heirs.contains(replica));
                let survivors = survivors.collect();
                let accepted = AcceptLossOutcome { version, partition, epoch, survivors, given_up };
                self.finish(partition, LossOutcome::Accepted(accepted));
            }
            // The loss is proposed again, on top of the change that was committed first.
            Some(_) => {}
            None => self.finish(partition, LossOutcome::Unknown),
        }
    }

    fn drop_old(&mut self, now: MonotonicTime, snapshot: &Snapshot) {
        let proposed = self.proposed.map(|it| it.partition);
        let old = |(partition, loss): (&PartitionId, &PendingLoss)| {
            let same = snapshot.epoch_of(*partition) == Some(loss.epoch);
            let reason = match (same, now < loss.deadline) {
                (true, true) => return None,
                (true, false) => {
                    AskError::Unanswered { partition: *partition, node: loss.primary.node.clone() }
                }
                (false, _) => AskError::Overtaken(*partition),
            };
            (proposed != Some(*partition)).then_some((*partition, reason))
        };
        let old: Vec<(PartitionId, AskError)> = self.pending.iter().filter_map(old).collect();
        old.into_iter().for_each(|(partition, reason)| self.reject(partition, reason));
    }
}

fn draft_loss(
    now: Now,
    term: Term,
    leader: &NodeName,
    snapshot: &Snapshot,
    partition: PartitionId,
    remaining: &SealProgress,
    survivors: &[ReplicaId],
) -> Option<Snapshot> {
    let after_loss = snapshot.with_loss_accepted(partition, survivors).ok()?;
    let mut draft = Draft::new(&after_loss, snapshot.members.clone());
    draft.prefer_replicas(partition, &after_loss, survivors);
    let renewed = BTreeSet::from([partition]);

    let mut next = Snapshot {
        version: snapshot.version.next(),
        term,
        leader: leader.clone(),
        groups: draft.groups(&after_loss, &renewed),
        computed_at: snapshot.next_time(now.unix),
        ..after_loss
    };

    // Without disks there is no replica to quarantine. But the children of a name directory have to be stopped, and the
    // projections in a surviving log have to start over, so those losses are always recorded.
    if partition.group == GroupId::Names
        || remaining.newest_entry().sequence > 0
        || !snapshot.servers().all(|member| member.info.shows(Mark::InMemory))
    {
        let mut losses = AcceptedLosses::recorded_in(snapshot);
        losses.add(partition, remaining.newest_entry(), next.epoch_of(partition)?);
        losses.record_in(&mut next.members);
    }
    Some(next.sealed())
}
