//! Decides from a node's reads of the arbiter's record whether the node renews the record, waits, takes over or leaves
//! its cluster.

#[cfg(feature = "self-checks")]
mod invariants;

use std::time::Duration;

use super::copy_status::CopyStatus;
use super::proof::{Proof, Sharing};
use super::record::{ADDRESSES_MAX, Loss, Record};
use crate::cluster::consensus::lease;
use crate::cluster::membership::sides;
use crate::cluster::recovery::lost_majority::Lineage;
use crate::ids::{ClusterId, ClusterName, Generation, Term};
use crate::mark;
use crate::time::{MonotonicTime, UnixMillis};

/// One node's settings.
#[derive(Clone, Debug, Hash)]
pub struct Config {
    /// Name of the cluster.
    pub name: ClusterName,
    /// Address of the node's cluster port.
    pub address: String,
    /// Length of the permit that a write by this node gives.
    pub window: Duration,
    /// The settings of leases, for the drift of clocks.
    pub lease: lease::Config,
}

/// A node's place in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// The node belongs to no cluster.
    Empty {
        /// True if the node would bootstrap a cluster if there were no arbiter.
        may_bootstrap: bool,
        /// True if a connected node belongs to a cluster.
        reaches_member: bool,
    },
    /// The node belongs to a cluster, but has no snapshot with which it could continue.
    Joining(Lineage),
    /// The node reaches no leader with a majority.
    Survivor(Lineage),
    /// The node has a lease from Raft's leader.
    Follower(Lineage),
    /// The node leads this term with a majority.
    Leader(Lineage, Term),
}

impl Role {
    /// The generation that the node belongs to.
    pub const fn lineage(self) -> Option<Lineage> {
        match self {
            Self::Empty { .. } => None,
            Self::Joining(lineage)
            | Self::Survivor(lineage)
            | Self::Follower(lineage)
            | Self::Leader(lineage, _) => Some(lineage),
        }
    }

    /// Returns whether Raft works for the node.
    pub const fn has_majority(self) -> bool {
        matches!(self, Self::Follower(_) | Self::Leader(..))
    }
}

/// What a node knows about itself at one time.
#[derive(Clone, Debug)]
pub struct LocalFacts {
    /// The current monotonic time.
    pub now: MonotonicTime,
    /// The later of the node's wall clock and its snapshot's time.
    pub time: UnixMillis,
    /// The time of the node's snapshot, which comes from a leader's clock.
    pub snapshot_time: UnixMillis,
    /// A new random number.
    pub random: u64,
    /// The node's place in a cluster.
    pub role: Role,
    /// The remaining time of the node's permit.
    pub permit_left: Duration,
    /// True if an [outsider](super::is_outsider) is a member, or may become one through this node.
    pub has_outsiders: bool,
    /// True if there have been no outsiders for a window and a lease.
    pub may_bind: bool,
    /// True if its cluster can have entities or replicated state.
    pub has_data: bool,
    /// True if the user allows a takeover to lose entities and replicated state.
    pub may_lose_data: bool,
    /// Cluster ports of members.
    pub addresses: Vec<String>,
    /// Digests of the cookies that it accepts.
    pub cookies: Vec<u32>,
    /// True if an operator lets it take the record of a cluster with another cookie.
    pub may_ignore_cookie: bool,
    /// True if a node has just connected, and waits to see a renewal.
    pub has_newcomer: bool,
    /// True if a change of replicas [waits](super::needs_consent) for the next renewal.
    pub awaits_consent: bool,
    /// True if its arbiter keeps a copy of the children.
    pub keeps_copy: bool,
}

/// The next step of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "a node has only one action at a time")]
pub enum Action {
    /// Nothing is due.
    Serve,
    /// Swap this record in.
    Renew(Record),
    /// Swap a [claim](Watch::claim) in, and then recover the cluster or bootstrap a new one.
    TakeOver,
    /// Leave the own cluster, which cannot continue.
    Leave,
    /// Read again soon.
    Wait(Obstacle),
}

/// Why a node neither serves nor takes over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// Another node may have a permit.
    #[error(
        "this node resumes automatically once it reaches the cluster, or once the arbiter's record has not \
         changed for a full window"
    )]
    NotExpired,
    /// Outsiders may serve.
    #[error(
        "this node does not take over, because nodes without the arbiter may still be serving; if they are \
         permanently gone, run `tumen cluster recover` on a surviving node, or `tumen cluster found` if there is none"
    )]
    NotBinding,
    /// The user has not allowed the loss of data.
    #[error(
        "this node does not take over, because entities or replicated state could lose changes; start the \
         missing nodes, or run `tumen cluster recover` on a surviving node, or `tumen cluster found` if there \
         is none; `arbiter_may_lose_data` allows the takeover"
    )]
    Data,
    /// The node has data of a cluster that was replaced.
    #[error(
        "another cluster of this name holds the arbiter's record, and this node keeps its data: see `tumen doctor`"
    )]
    Replaced,
    /// The record is that of a cluster with which the node has no cookie in common.
    #[error(
        "this node does not take over, because a cluster with another cookie has written the arbiter's record; if the cookie \
         has changed, add the previous cookie as a second line of the cookie file; if the store is a copy, \
         delete the record, or run `tumen cluster found`; if that cluster is still running, choose another \
         record or cluster name"
    )]
    Cookie,
    /// The node has no proof that it reads the cluster's record.
    #[error("this node joins once it has seen the cluster renew the arbiter's record")]
    Unproven,
    /// The node reads another record than its peers.
    #[error(
        "this node may not join, because the cluster that it reaches renews another record, not the one in this \
         node's arbiter; give all nodes the same `arbiter`; if this store is a copy, as for staging, delete the \
         record from it, and give its nodes a cookie of their own"
    )]
    OtherRecord,
}

/// One node's reads of the record.
#[derive(Clone, Debug, Hash)]
pub struct Watch {
    config: Config,
    /// The result of the last read.
    stored: Option<Record>,
    /// The result of the last read, unless the record has reverted to an earlier one. Then this is the record from
    /// before.
    known: Option<Record>,
    /// The start of the wait for a takeover. All reads since then have found `stored`. Failed requests move it forward.
    unchanged_since: Option<MonotonicTime>,
    /// True if the last request has failed.
    has_failed: bool,
    /// The time at which the last successful request returned.
    answered_at: Option<MonotonicTime>,
    /// `known` was written no earlier than this.
    written_after: MonotonicTime,
    proof: Proof,
    /// True if the last change was a renewal.
    was_renewed: bool,
    has_written: bool,
    /// True if this node has written the last change.
    is_own_change: bool,
    /// True if the next renewal reports a loss of partitions.
    has_lost_partitions: bool,
}

impl Watch {
    /// Creates the watch of a node that has read nothing.
    pub fn new(config: Config) -> Self {
        Self {
            config,
            stored: None,
            known: None,
            unchanged_since: None,
            has_failed: false,
            answered_at: None,
            written_after: MonotonicTime::ZERO,
            proof: Proof::default(),
            was_renewed: false,
            has_written: false,
            is_own_change: false,
            has_lost_partitions: false,
        }
    }

    /// A read has returned at `now`. Reads and swaps must not overlap.
    pub fn handle_read(&mut self, now: MonotonicTime, record: Option<Record>) {
        let previous_answer = self.answered_at.replace(now);
        let window = self.window().max(self.config.window);
        if record == self.stored {
            if std::mem::take(&mut self.has_failed) {
                self.skip_outage(now, now.since(previous_answer.unwrap_or(now)));
            }
            let since = *self.unchanged_since.get_or_insert(now);
            self.proof.handle_unchanged(since, window);
            return;
        }

        self.handle_change(now, previous_answer.unwrap_or(now), record);
        if previous_answer.is_some() && !self.has_gone_back() {
            self.proof.handle_changed(now, window);
        }
    }

    /// The time without a response doesn't count for the wait. The holder may have been unable to renew for the same
    /// reason, so at least as much of the wait remains as the outage has lasted.
    fn skip_outage(&mut self, now: MonotonicTime, outage: Duration) {
        let Some(since) = self.unchanged_since else { return };
        let waited = now.since(since).saturating_sub(outage).min(self.window().saturating_sub(outage));
        self.unchanged_since = Some(since + now.since(since).saturating_sub(waited));
    }

    fn handle_change(&mut self, now: MonotonicTime, written_after: MonotonicTime, record: Option<Record>) {
        // An older record counts only once somebody writes on top of it.
        let previous = self.stored.as_ref().or(self.known.as_ref());
        let is_newer = record.as_ref().map(|it| it.time) >= previous.map(|it| it.time);
        self.was_renewed =
            is_newer && record.as_ref().map(|it| it.holder) == self.stored.as_ref().map(|it| it.holder);
        if is_newer {
            self.known.clone_from(&record);
            self.written_after = written_after;
        } else {
            mark!("arbiter: the record is deleted or replaced by an older one");
        }
        self.stored = record;
        self.is_own_change = false;
        self.has_failed = false;
        self.unchanged_since = Some(now);
    }

    /// This node's swap, which it began at `stamp`, has certainly succeeded.
    pub fn handle_written(&mut self, now: MonotonicTime, stamp: MonotonicTime, record: Record) {
        self.has_written = true;
        self.has_lost_partitions &= record.loss != Some((Loss::Partitions, record.time));
        self.answered_at = Some(now);
        self.handle_change(now, stamp, Some(record));
        self.is_own_change = true;
    }

    /// This node has renewed the record as the leader.
    pub const fn handle_written_as_leader(&mut self) {
        self.proof.handle_written_as_leader();
    }

    /// The store has processed this node's swap, but another node wrote first. With a slow store, the holder nearly
    /// always does.
    pub const fn handle_outrun(&mut self) {
        self.has_written = true;
    }

    /// A peer has reported a permit from its own renewal, which lasts at least until `end`.
    pub fn handle_lent(&mut self, end: MonotonicTime) {
        self.proof.handle_lent(end);
    }

    /// A read or a swap has failed. The wait for a takeover pauses until the store responds again.
    pub const fn handle_failure(&mut self) {
        self.has_failed = true;
    }

    /// This node has accepted the loss of partitions.
    pub const fn handle_lost_partitions(&mut self) {
        self.has_lost_partitions = true;
    }

    /// The newest record that this node has seen.
    pub const fn known(&self) -> Option<&Record> {
        self.known.as_ref()
    }

    /// The record as the store has it.
    pub const fn stored(&self) -> Option<&Record> {
        self.stored.as_ref()
    }

    /// Returns whether the record is the one that the cluster renews.
    pub const fn sharing(&self) -> Sharing {
        self.proof.sharing()
    }

    /// The status of the copy according to the stored record. If that record has reverted to an earlier one, so has the
    /// copy.
    pub fn copy_status(&self) -> CopyStatus {
        self.stored.as_ref().map(|it| it.copy_status).unwrap_or_default()
    }

    /// Returns whether the store has lost the newest record that this node has seen.
    pub fn has_gone_back(&self) -> bool {
        self.stored != self.known
    }

    /// Returns whether this node has shown that it can write the record.
    pub const fn has_written(&self) -> bool {
        self.has_written
    }

    /// Returns whether this node can read the record, and finds no write by another node after its own lease has
    /// expired. Such a write would show that the other nodes are serving without this one.
    pub fn sees_no_other_server(&self, now: MonotonicTime, lease_end: MonotonicTime) -> bool {
        let window = self.window().max(self.config.window);
        let can_read = !self.has_failed && self.answered_at.is_some_and(|at| now.since(at) <= window);
        can_read && (self.is_own_change || self.written_after <= lease_end)
    }

    /// Returns the next step. A swap must expect the version of the last read.
    pub fn decide(&self, local: &LocalFacts) -> Action {
        if self.sharing() == Sharing::Disproven {
            mark!("arbiter: a node reads another record than its peers");
            return Action::Wait(Obstacle::OtherRecord);
        }
        if self.has_other_cookie(local) {
            return Action::Wait(Obstacle::Cookie);
        }

        if let Some(lineage) = local.role.lineage()
            && local.role.has_majority()
            && self.may_renew(local, lineage)
        {
            let next = self.renewal(local, lineage);
            return if self.is_due(local, &next) { Action::Renew(next) } else { Action::Serve };
        }

        let known = self.known.as_ref();
        let is_binding = known.is_some_and(|it| it.is_binding);
        let keeps_own_data = local.has_data && local.role.lineage().is_some() && !local.may_lose_data;
        if !self.is_expired(local.now, self.rank(local)) {
            let is_replaced = known
                .zip(local.role.lineage())
                .is_some_and(|(it, lineage)| it.holder.cluster != lineage.cluster);
            if is_replaced && is_binding && self.was_renewed {
                mark!("arbiter: another cluster renews the record of a node that has a cluster");
                return if keeps_own_data { Action::Wait(Obstacle::Replaced) } else { Action::Leave };
            }
            if self.sharing() == Sharing::Unknown
                && matches!(local.role, Role::Empty { reaches_member: true, .. })
            {
                return Action::Wait(Obstacle::Unproven);
            }
            return Action::Wait(Obstacle::NotExpired);
        }

        // Another holder's record proves nothing about the outsiders of this node's cluster.
        let has_unknown_outsiders =
            local.has_outsiders && local.role.lineage().is_some_and(|lineage| !self.is_held_by(lineage));
        if has_unknown_outsiders
            || !(is_binding || matches!(local.role, Role::Empty { may_bootstrap: true, .. }))
        {
            return Action::Wait(Obstacle::NotBinding);
        }
        if keeps_own_data || (known.is_some_and(|it| it.has_data) && !local.may_lose_data) {
            return Action::Wait(Obstacle::Data);
        }
        if matches!(local.role, Role::Joining(_)) { Action::Leave } else { Action::TakeOver }
    }

    /// Returns the record with which this node begins a generation or a cluster. `None`: another node may have a permit.
    pub fn claim(&self, local: &LocalFacts) -> Option<Record> {
        if !self.is_expired(local.now, 0) {
            return None;
        }

        let known = self.known.as_ref();
        let random = ClusterId(local.random);
        let (holder, loss) = match local.role.lineage() {
            Some(lineage) => {
                let newest = lineage.generation.max(Generation(known.map_or(0, |it| it.recoveries) << 32));
                (
                    Lineage { generation: sides::next_generation(newest, random), ..lineage },
                    Some(Loss::Majority),
                )
            }
            None => {
                let was_running = known.is_some_and(|it| !it.window.is_zero());
                (
                    Lineage { cluster: random, generation: Generation::ZERO },
                    was_running.then_some(Loss::Cluster),
                )
            }
        };

        // The previous holder may have made snapshots until its permit expired.
        let served_ms = self.config.lease.with_drift(self.window()).as_millis() as u64;
        let time = local.time.max(UnixMillis(known.map_or(0, |it| it.time.0.saturating_add(served_ms + 1))));
        Some(Record {
            time,
            window: whole_millis(self.config.window),
            // A survivor begins alone, while a new cluster begins with all nodes that are present.
            is_binding: local.role.lineage().is_some() || !local.has_outsiders,
            term: Term::ZERO,
            loss: loss.map(|loss| (loss, time)),
            addresses: vec![self.config.address.clone()],
            ..self.renewal(local, holder)
        })
    }

    /// If the store has reverted to an earlier record, returns that record with this survivor's address added. A new
    /// node knows only that record. The address lets it find the survivor, and let the survivor take over first.
    ///
    /// The write gives no permit. The record's time is decreased, so that no node mistakes the write for a renewal by
    /// the old holder.
    pub fn signpost(&self, local: &LocalFacts) -> Option<Record> {
        if !matches!(local.role, Role::Survivor(_)) || !self.has_gone_back() {
            return None;
        }
        let mut record = self.stored.clone()?;
        if record.addresses.contains(&self.config.address) || record.addresses.len() > ADDRESSES_MAX {
            return None;
        }

        record.addresses.push(self.config.address.clone());
        record.time = UnixMillis(record.time.0.checked_sub(1)?);
        // A released record would let a new node begin without any wait.
        record.window = self.window();
        record.nonce = local.random;
        Some(record)
    }

    /// Returns a renewal that is not due yet. `None`: this node may not renew the record.
    pub fn early_renewal(&self, local: &LocalFacts) -> Option<Record> {
        let lineage = local.role.lineage().filter(|lineage| self.is_held_by(*lineage))?;
        matches!(self.decide(local), Action::Serve | Action::Renew(_)).then(|| self.renewal(local, lineage))
    }

    /// Returns a record that passes the cluster to a successor without nodes. All nodes then stop serving, and the one that
    /// takes over adopts the successor's copy. The longer window leaves time to write that copy after all permits have ended.
    pub fn abdication(&self, local: &LocalFacts) -> Option<Record> {
        let renewal = self.early_renewal(local)?;
        Some(Record {
            holder: Lineage { cluster: ClusterId(local.random), generation: Generation::ZERO },
            ancestors: self.known.as_ref()?.history(),
            window: renewal.window * 2,
            ..renewal
        })
    }

    /// Returns the record that the last node writes when it shuts down, so that the next cluster need not wait.
    pub fn release(&self, local: &LocalFacts) -> Option<Record> {
        let lineage = local.role.lineage().filter(|lineage| self.is_held_by(*lineage))?;
        Some(Record {
            window: Duration::ZERO,
            // The data is lost when this node exits, so waiting for an operator would save nothing.
            has_data: false,
            loss: local.has_data.then_some((Loss::Data, local.time)),
            addresses: Vec::new(),
            ..self.renewal(local, lineage)
        })
    }

    /// Returns whether the record belongs to a cluster with another cookie. A cluster keeps its own record even if its
    /// cookie has changed.
    fn has_other_cookie(&self, local: &LocalFacts) -> bool {
        let Some(stored) = &self.stored else { return false };
        let is_own = local.role.lineage().is_some_and(|lineage| lineage.cluster == stored.holder.cluster);
        if is_own || local.may_ignore_cookie || self.has_gone_back() || stored.cookies.is_empty() {
            return false;
        }
        !stored.cookies.iter().any(|digest| local.cookies.contains(digest))
    }

    fn is_held_by(&self, lineage: Lineage) -> bool {
        [&self.stored, &self.known]
            .iter()
            .all(|record| record.as_ref().is_some_and(|it| it.holder == lineage))
    }

    fn may_renew(&self, local: &LocalFacts, lineage: Lineage) -> bool {
        if self.is_held_by(lineage) {
            return true;
        }

        // The record is missing or outdated. It may have named a successor, unless this node's permit rules that out.
        let known = self.known.as_ref();
        let is_lost = known.is_none_or(|it| it.holder == lineage || it.holder.is_succeeded_by(&lineage));
        if is_lost && (!local.permit_left.is_zero() || self.is_expired(local.now, 0)) {
            mark!("arbiter: a cluster may write over a missing or outdated record");
            return true;
        }

        // An arbiter is added to a running cluster, and may contain a record that an earlier cluster has left behind.
        let is_unused = |it: &Record| {
            (!it.is_binding || self.is_expired(local.now, 0)) && !lineage.is_succeeded_by(&it.holder)
        };
        local.has_outsiders && known.is_none_or(is_unused)
    }

    fn renewal(&self, local: &LocalFacts, holder: Lineage) -> Record {
        let known = self.known.as_ref();
        let held = known.filter(|it| it.holder == holder);

        // At least half of the measured time has passed on any clock. So a record whose time is ahead still advances,
        // and the clocks catch up with it.
        let passed = self.unchanged_since.map_or(Duration::ZERO, |since| local.now.since(since) / 2);
        let earliest = known.map_or(UnixMillis(0), |it| later(it.time, passed.max(Duration::from_millis(1))));
        let time = self.trusted_time(local).max(earliest);

        let mut term = held.map_or(Term::ZERO, |it| it.term);
        let mut is_binding = held.is_some_and(|it| it.is_binding);
        // A previous leader doesn't know which outsiders its successor admits.
        if let Role::Leader(_, own_term) = local.role
            && own_term >= term
        {
            term = own_term;
            is_binding |= local.may_bind;
        }

        // A node with a longer window may still have its permit.
        Record {
            name: self.config.name.clone(),
            holder,
            ancestors: held.map(|it| it.ancestors.clone()).unwrap_or_default(),
            inherited: known.map(|it| it.inherited.clone()).unwrap_or_default(),
            recoveries: holder.recoveries().max(known.map_or(0, |it| it.recoveries)),
            time,
            window: whole_millis(self.config.window.max(self.window().saturating_sub(passed))),
            is_binding: is_binding && !local.has_outsiders,
            term,
            has_data: local.has_data,
            loss: if self.has_lost_partitions {
                Some((Loss::Partitions, time))
            } else {
                held.and_then(|it| it.loss)
            },
            // Outsiders may continue the cluster without keeping the copy up to date.
            copy_status: if local.keeps_copy && !local.has_outsiders {
                self.copy_status()
            } else {
                CopyStatus::default()
            },
            addresses: local.addresses.clone(),
            cookies: local.cookies.clone(),
            nonce: local.random,
        }
    }

    /// Fencing tokens come from the leader's clock. A follower's may be years ahead, so it only continues the record's time.
    fn trusted_time(&self, local: &LocalFacts) -> UnixMillis {
        if !matches!(local.role, Role::Follower(_)) {
            return local.time;
        }

        let Some(known) = &self.known else { return local.snapshot_time };
        let latest = later(known.time, local.now.since(self.written_after));
        local.time.min(latest).max(local.snapshot_time)
    }

    /// The leader renews after a fifth of the window. Followers do so only if it has missed a turn.
    fn is_due(&self, local: &LocalFacts, next: &Record) -> bool {
        let Some(stored) = &self.stored else { return true };
        let has_news =
            stored.holder != next.holder || stored.is_binding != next.is_binding || stored.loss != next.loss;
        if has_news || self.has_gone_back() || !self.has_written {
            return true;
        }

        if matches!(local.role, Role::Follower(_)) {
            return local.permit_left < self.config.window * 3 / 5;
        }
        local.permit_left < self.config.window * 4 / 5
            || local.has_newcomer
            || local.awaits_consent
            || stored.cookies != next.cookies
            || stored.term != next.term
            || stored.has_data != next.has_data
            || stored.addresses != next.addresses
    }

    /// A node that has less to continue with waits longer, by this many tenths of a window.
    fn rank(&self, local: &LocalFacts) -> u32 {
        let is_listed = self.known.as_ref().is_some_and(|it| it.addresses.contains(&self.config.address));
        match local.role {
            Role::Survivor(lineage) if is_listed && self.is_held_by(lineage) => 0,
            Role::Empty { reaches_member: true, .. } => 12,
            Role::Empty { .. } => 2,
            _ => 1,
        }
    }

    fn is_expired(&self, now: MonotonicTime, rank: u32) -> bool {
        let wait = self.config.lease.with_drift(self.window()) + self.window() * rank / 10;
        !self.has_failed && self.unchanged_since.is_some_and(|since| now.since(since) >= wait)
    }

    /// A missing record may have been deleted under its holder, so it expires like any other.
    fn window(&self) -> Duration {
        let stored = self.stored.as_ref().map_or(self.config.window, |it| it.window);
        self.known.as_ref().map_or(stored, |it| it.window.max(stored))
    }
}

fn later(time: UnixMillis, by: Duration) -> UnixMillis {
    UnixMillis(time.0.saturating_add(by.as_millis() as u64))
}

/// Rounds up to what the text of a record can hold.
fn whole_millis(time: Duration) -> Duration {
    Duration::from_millis(time.as_nanos().div_ceil(1_000_000) as u64)
}
