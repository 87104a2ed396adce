//! The leader's side of leases: it grants them, and knows when each has certainly expired and which partitions were
//! released.
//!
//! ```text
//!   elected ──▶ settling ──first entry of the own term applied──▶ granting
//!      │                                                             │
//!      └── everybody is leased until contact + L + drift ──▶ run out, proven gone, returned ──▶ is_lease_over
//!                                                                         a release of it ──▶ allows_new_epoch
//! ```

#[cfg(feature = "self-checks")]
mod invariants;

use std::collections::BTreeSet;

use super::{Config, Decision, LeaseDenial, Origin, Release, Reply, Request, Setting, SnapshotId};
use crate::SortedMap;
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::{Epoch, NodeBoot, NodeName, PartitionId, Term};
use crate::mark;
use crate::time::MonotonicTime;

/// Result of a lease request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestOutcome {
    /// The reply to send.
    pub reply: Reply,
    /// True if the request contained a new release, or returned the lease. Then plan again.
    pub releases_changed: bool,
}

/// Why a snapshot may not be proposed now: a node may still serve what the snapshot takes away. Nothing changed. Leave
/// that part as it is, or try again after a release or once the lease has expired.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposalError {
    /// This node does not lead, or has not applied its own term's first entry.
    #[error("this node is not the leader, or has not applied the newest snapshot yet")]
    NotReady,
    /// The previous primary may still reply.
    #[error("{holder} may still serve {partition} under epoch {epoch}")]
    Partition {
        /// The previous primary.
        holder: NodeBoot,
        /// The partition.
        partition: PartitionId,
        /// The epoch under which it serves.
        epoch: Epoch,
    },
    /// The member may still hold names and children.
    #[error("{holder} may still hold a lease")]
    Member {
        /// The member.
        holder: NodeBoot,
    },
}

/// Identifies a snapshot that [`Grantor::approve_proposal`] allowed, in case its proposal fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProposalId {
    term: Term,
    number: u64,
}

/// The leader's records of all leases. Every voter has a grantor, which holds records only while the voter leads.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Grantor {
    config: Config,
    /// The lease under the newest snapshot.
    setting: Setting,
    /// The leader, while this node does not lead.
    leader: Option<NodeName>,
    leader_state: Option<LeaderState>,
}

/// Records of one term of leadership. All of them are dropped with the term.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct LeaderState {
    term: Term,
    /// Until then, any node may hold a lease from an earlier leader.
    inherited_until: MonotonicTime,
    elected_at: MonotonicTime,
    /// The electors' last contact with an earlier leader, if all of them have reported it.
    last_contact: Option<MonotonicTime>,
    /// Until then, grants of this term may run that are longer than the present length.
    longer_until: MonotonicTime,
    /// The current snapshot when the first entry of this term was applied.
    first_snapshot: Option<SnapshotId>,
    /// The latest stamp that a majority has acknowledged in this term.
    quorum_ack: Option<MonotonicTime>,
    /// Time at which each boot's lease has certainly expired.
    lease_ends: SortedMap<NodeBoot, MonotonicTime>,
    /// Boots that returned their lease. They never serve again.
    returned: BTreeSet<NodeBoot>,
    /// Boots whose process is proven gone. A proof can be wrong, if something other than the node rejected the probe.
    crashed: BTreeSet<NodeBoot>,
    /// Boots whose lease was counted as expired, with each proposal that relied on that, and its snapshot. The key
    /// contains the proposal, because two proposals can have the same version, and the rejection of the second proves
    /// nothing about the first.
    expired: SortedMap<(NodeBoot, u64), SnapshotId>,
    /// Number of snapshots that were proposed in this term.
    proposal_count: u64,
    /// Partitions that the snapshot's primaries have released, each with the boot and the epoch.
    released: SortedMap<PartitionId, (NodeBoot, Epoch)>,
}

impl Grantor {
    /// Creates the grantor of a voter that does not lead.
    pub const fn new(config: Config) -> Self {
        Self {
            config,
            setting: Setting::new(Origin::Inherited, config.length),
            leader: None,
            leader_state: None,
        }
    }

    /// This node has won the election of `term`. Call this after the election, never before.
    pub fn handle_elected(&mut self, now: MonotonicTime, term: Term) {
        if self.term().is_some_and(|known| term <= known) {
            return;
        }
        self.leader = None;
        self.leader_state = Some(LeaderState {
            term,
            // Each earlier leader's last quorum responded before this election, and its grants expire at most a lease
            // after that.
            inherited_until: now + self.config.with_drift(self.setting.bound),
            elected_at: now,
            last_contact: None,
            longer_until: MonotonicTime::ZERO,
            first_snapshot: None,
            quorum_ack: None,
            lease_ends: SortedMap::new(),
            returned: BTreeSet::new(),
            crashed: BTreeSet::new(),
            expired: SortedMap::new(),
            proposal_count: 0,
            released: SortedMap::new(),
        });
    }

    /// No voter that elected this node had contact with an earlier leader after `contact`. Call this before
    /// [`Self::handle_first_entry_applied`], with the result of [`Contacts`](super::Contacts).
    pub fn handle_last_contact(&mut self, term: Term, contact: MonotonicTime) {
        if let Some(state) = self.leader_state_in(term) {
            state.last_contact = Some(contact);
        }
    }

    /// This node does not lead. `leader` does, if it is known.
    pub fn handle_not_leading(&mut self, leader: Option<NodeName>) {
        self.leader_state = None;
        self.leader = leader;
    }

    /// The first entry of this node's own `term` was applied, and `newest` is the current snapshot. Every snapshot of an
    /// earlier leader is included in it, or will never be committed. Pass it to [`Self::handle_applied`] first.
    pub fn handle_first_entry_applied(&mut self, term: Term, newest: SnapshotId) {
        let Self { config, setting, .. } = *self;
        if let Some(state) = self.leader_state_in(term).filter(|state| state.first_snapshot.is_none()) {
            state.first_snapshot = Some(newest);
            // Only now is the bound known: a predecessor may have committed a longer one just before the election.
            state.inherited_until = match state.last_contact {
                Some(contact) => contact + config.with_drift(setting.bound),
                None => state.elected_at + config.with_drift(setting.bound),
            };
        }
    }

    /// A majority has confirmed that this node leads `term`, some time after `stamp`.
    ///
    /// Read the stamp from the boot-time clock *before* the request leaves. A time after the response would include any
    /// freeze in between, during which another leader may have been elected.
    pub fn handle_quorum_ack(&mut self, term: Term, stamp: MonotonicTime) {
        if let Some(state) = self.leader_state_in(term) {
            state.quorum_ack = state.quorum_ack.max(Some(stamp));
        }
    }

    /// A node requests its lease. `newest` is the newest snapshot that this node has applied, if any.
    pub fn handle_request(
        &mut self,
        now: MonotonicTime,
        request: &Request,
        newest: Option<&Snapshot>,
    ) -> RequestOutcome {
        let mut releases_changed = false;
        let decision = match self.decide(now, request, newest, &mut releases_changed) {
            Ok(granted) => granted,
            Err(err) => Decision::Rejected(err),
        };
        RequestOutcome {
            reply: Reply { to: request.from.clone(), number: request.number, decision },
            releases_changed,
        }
    }

    /// Handles the request of a leaving member that has handed everything over. Its releases are recorded, but it gets no
    /// further lease, so that [`Self::is_lease_over`] becomes true in time.
    pub fn handle_last_request(&mut self, request: &Request, newest: &Snapshot) -> RequestOutcome {
        let releases_changed =
            self.leader_state.as_mut().is_some_and(|state| state.record_releases(request, newest));
        let decision = Decision::Rejected(LeaseDenial::Leaving);
        RequestOutcome {
            reply: Reply { to: request.from.clone(), number: request.number, decision },
            releases_changed,
        }
    }

    /// The process of this boot is surely gone.
    pub fn handle_crash_proof(&mut self, boot: NodeBoot) {
        if let Some(state) = &mut self.leader_state {
            state.crashed.insert(boot);
        }
    }

    /// This boot is alive, although its process was proven gone. It counts as having its lease for as long as that was
    /// granted. Like every node whose lease was counted as expired, it gets another lease once it has applied the
    /// snapshot that was made because of the expiry.
    pub fn handle_alive(&mut self, boot: &NodeBoot) {
        if let Some(state) = &mut self.leader_state {
            state.crashed.remove(boot);
        }
    }

    /// Final check before `next` is proposed to follow `previous`, the newest snapshot. Every boot that `next` deposes or
    /// removes must have stopped serving. Boots that count as stopped because their lease is over get no other lease until
    /// the outcome is known and applied, so propose `next` immediately.
    ///
    /// # Errors
    /// A node may still serve what the snapshot takes away. Nothing changed.
    pub fn approve_proposal(
        &mut self,
        now: MonotonicTime,
        previous: &Snapshot,
        next: &Snapshot,
    ) -> Result<ProposalId, ProposalError> {
        let mut expired = BTreeSet::new();
        for (partition, old) in previous.partitions() {
            let Some(holder) = previous.primary(old).map(|member| member.id()) else { continue };
            let kept = next.primary_of(partition) == Some((holder, old.epoch));
            if kept {
                continue;
            }

            let epoch = old.epoch;
            if !self.allows_new_epoch(now, holder, partition, epoch) {
                mark!("grantor: a proposal takes a partition from a primary that may serve");
                return Err(ProposalError::Partition { holder: holder.clone(), partition, epoch });
            }
            if !self.is_released(holder, partition, epoch) {
                expired.insert(holder.clone());
            }
        }

        for member in previous.members.iter().filter(|member| member.status.may_serve()) {
            let stays = next
                .member(member.name().as_str())
                .is_some_and(|m| m.id() == member.id() && m.status.may_serve());
            if stays {
                continue;
            }

            if !self.is_lease_over(now, member.id()) {
                return Err(ProposalError::Member { holder: member.id().clone() });
            }
            expired.insert(member.id().clone());
        }

        let Some(state) = self.leader_state.as_mut().filter(|state| state.first_snapshot.is_some()) else {
            return Err(ProposalError::NotReady);
        };
        state.proposal_count += 1;
        let number = state.proposal_count;
        state.expired.extend(expired.into_iter().map(|boot| ((boot, number), SnapshotId::from(next))));
        Ok(ProposalId { term: state.term, number })
    }

    /// The proposal will certainly never be committed. Boots whose lease was counted as expired for it may get leases
    /// again.
    ///
    /// A timeout does not prove that. Call this only if the entry was applied and rejected, or never left this node.
    pub fn handle_proposal_failed(&mut self, proposal: ProposalId) {
        if let Some(state) = self.leader_state_in(proposal.term) {
            state.expired.retain(|(_, number), _| *number != proposal.number);
        }
    }

    /// `newest` was applied. Forgets the releases whose partitions have a new epoch in it, and the boots that are not
    /// among its members.
    pub fn handle_applied(&mut self, newest: &Snapshot) {
        self.adopt(self.setting.under(newest));
        let Some(state) = &mut self.leader_state else { return };
        let member = |boot: &NodeBoot| newest.member(boot.node.as_str()).is_some_and(|m| m.id() == boot);
        state
            .released
            .retain(|partition, (boot, epoch)| newest.primary_of(*partition) == Some((boot, *epoch)));
        state.lease_ends.retain(|boot, _| member(boot));
        state.returned.retain(member);
        state.crashed.retain(member);
        state.expired.retain(|(boot, _), _| member(boot));
    }

    /// Grants by this setting from now on.
    pub(crate) fn adopt(&mut self, setting: Setting) {
        if setting.length < self.setting.length
            && let Some(state) = &mut self.leader_state
        {
            mark!("grantor: the lease becomes shorter while this node leads");
            state.longer_until =
                state.lease_ends.values().copied().fold(state.longer_until, MonotonicTime::max);
        }
        if let Some(state) = &mut self.leader_state {
            // A predecessor may apply a longer lease before it learns that it was replaced, and grant it from its last quorum.
            let contact = state.last_contact.unwrap_or(state.elected_at);
            state.inherited_until =
                state.inherited_until.max(contact + self.config.with_drift(setting.bound));
        }
        self.setting = setting;
    }

    /// The lease under the newest snapshot.
    pub const fn setting(&self) -> Setting {
        self.setting
    }

    /// Returns the second step of a change of the lease, if the next snapshot may record it.
    pub fn next_step(&self, now: MonotonicTime) -> Option<Setting> {
        let state = self.ready_leader_state()?;
        if !self.setting.is_changing() {
            return None;
        }
        let Setting { origin, length, bound, target, .. } = self.setting;
        if length > target {
            // The setting comes from an earlier version, which has interrupted the change.
            return Some(self.setting.begin(origin, target));
        }
        (bound == target || now >= state.longer_until.max(state.inherited_until))
            .then(|| self.setting.completed())
    }

    /// Returns whether `previous`, the primary of `partition` under `epoch`, allows a new epoch: it released the
    /// partition, or its lease has certainly expired. This must be checked before every change of a primary.
    pub fn allows_new_epoch(
        &self,
        now: MonotonicTime,
        previous: &NodeBoot,
        partition: PartitionId,
        epoch: Epoch,
    ) -> bool {
        self.is_released(previous, partition, epoch) || self.is_lease_over(now, previous)
    }

    /// Returns whether this boot certainly holds no lease: the lease has expired or was returned, or the process is
    /// proven gone. Only then may the member be removed, or its names and children be placed elsewhere. Always false
    /// while this node does not lead.
    pub fn is_lease_over(&self, now: MonotonicTime, boot: &NodeBoot) -> bool {
        self.ready_leader_state().is_some_and(|state| state.is_gone(boot) || now >= state.lease_end(boot))
    }

    /// Time at which this boot's lease has certainly expired, by this node's clock, unless it is renewed. `None` while
    /// this node does not lead.
    pub fn lease_end(&self, boot: &NodeBoot) -> Option<MonotonicTime> {
        self.leader_state.as_ref().map(|state| state.lease_end(boot))
    }

    /// Releases by the newest snapshot's primaries. Each released partition must get a newer epoch, on the same node if
    /// that should stay primary. Otherwise no node would ever serve the partition again.
    pub fn unanswered_releases(&self) -> impl Iterator<Item = (&NodeBoot, Release)> {
        self.ready_leader_state().into_iter().flat_map(|state| {
            let release = |partition, epoch| Release { partition, epoch };
            state.released.iter().map(move |(partition, (boot, epoch))| (boot, release(*partition, *epoch)))
        })
    }

    /// The term that this node leads, if it leads.
    pub fn term(&self) -> Option<Term> {
        self.leader_state.as_ref().map(|state| state.term)
    }

    fn decide(
        &mut self,
        now: MonotonicTime,
        request: &Request,
        newest: Option<&Snapshot>,
        releases_changed: &mut bool,
    ) -> Result<Decision, LeaseDenial> {
        let Some(state) = &mut self.leader_state else {
            return Err(LeaseDenial::NotLeader { leader: self.leader.clone() });
        };
        let known = newest.filter(|snapshot| {
            state.first_snapshot.is_some_and(|first| first <= SnapshotId::from(*snapshot))
        });
        let snapshot = known.ok_or(LeaseDenial::NotReady)?;
        let from = &request.from;
        if snapshot.member(from.node.as_str()).is_none_or(|member| member.id() != from) {
            return Err(LeaseDenial::NotMember);
        }

        *releases_changed = state.record_releases(request, snapshot);
        state.check_expiry(request)?;

        let length = state
            .quorum_ack
            .map(|ack| (ack + self.setting.length).since(now))
            .filter(|length| !length.is_zero())
            .ok_or(LeaseDenial::NoQuorum)?;
        let end = state.lease_ends.entry(from.clone()).or_default();
        // An earlier grant was longer, and so is its allowance for drift.
        *end = (*end).max(now + self.config.with_drift(length));
        Ok(Decision::Granted { term: state.term, length, newest: SnapshotId::from(snapshot) })
    }

    fn is_released(&self, previous: &NodeBoot, partition: PartitionId, epoch: Epoch) -> bool {
        let released = self.ready_leader_state().and_then(|state| state.released.get(&partition));
        released.is_some_and(|(boot, known)| boot == previous && *known == epoch)
    }

    fn leader_state_in(&mut self, term: Term) -> Option<&mut LeaderState> {
        self.leader_state.as_mut().filter(|state| state.term == term)
    }

    fn ready_leader_state(&self) -> Option<&LeaderState> {
        self.leader_state.as_ref().filter(|state| state.first_snapshot.is_some())
    }
}

impl LeaderState {
    fn is_gone(&self, boot: &NodeBoot) -> bool {
        self.returned.contains(boot) || self.crashed.contains(boot)
    }

    fn lease_end(&self, boot: &NodeBoot) -> MonotonicTime {
        self.lease_ends.get(boot).map_or(self.inherited_until, |end| self.inherited_until.max(*end))
    }

    /// Records the releases of a request, and the return of its lease. A release of another epoch than the snapshot's
    /// is either outdated, or the node resends it until this node has applied that epoch's snapshot.
    fn record_releases(&mut self, request: &Request, snapshot: &Snapshot) -> bool {
        let from = &request.from;
        let mut changed = request.returned && self.returned.insert(from.clone());
        if request.applied_snapshot.generation != snapshot.generation {
            return changed;
        }
        for Release { partition, epoch } in &request.releases {
            if snapshot.primary_of(*partition) == Some((from, *epoch)) {
                let known = self.released.insert(*partition, (from.clone(), *epoch));
                changed |= known.as_ref() != Some(&(from.clone(), *epoch));
            }
        }
        changed
    }

    /// A boot whose lease was counted as expired gets no lease until it has applied the snapshot that was made because
    /// of the expiry, or a later one. Until then, it may not know that its partitions belong to another node.
    fn check_expiry(&mut self, request: &Request) -> Result<(), LeaseDenial> {
        if self.is_gone(&request.from) {
            mark!("grantor: a request arrives from a boot that counts as gone");
            return Err(LeaseDenial::Expired { after: None });
        }
        self.expired
            .retain(|(boot, _), snapshot| *boot != request.from || request.applied_snapshot < *snapshot);
        match self.expired.iter().find(|((boot, _), _)| *boot == request.from) {
            Some((_, snapshot)) => {
                mark!("grantor: a deposed node requests a lease before it has applied that snapshot");
                Err(LeaseDenial::Expired { after: Some(*snapshot) })
            }
            None => Ok(()),
        }
    }
}
