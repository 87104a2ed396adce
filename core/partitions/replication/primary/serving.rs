//! Normal operation of a primary: appends, batches, acknowledgements, the commit index, and the release.

use super::{Action, Phase, Primary, StateSnapshotRejected};
use crate::cluster::placement::snapshot::Mode;
use crate::ids::NodeName;
use crate::mark;
use crate::partitions::fence::Fence;
use crate::partitions::replica_set::MEMBERS_MAX;
use crate::partitions::replication::log::{Body, Payload, ReplicatedEntry};
use crate::partitions::replication::peer::{BatchLimits, CatchUpStage, Peer};
use crate::partitions::replication::replica_log::ReplicaLog;
use crate::partitions::replication::wire::Request;
use crate::partitions::replication::{AckPolicy, LogPosition, Record, ReplicaId};
use crate::time::MonotonicTime;

/// Reason why an append was rejected. Nothing changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The given fence is not the valid one.
    #[error("the fencing token is not {0}, the current one; nothing changed; look up the primary again")]
    Fenced(Fence),
    /// The epoch is not open yet, or is over.
    #[error("the epoch is not open ({0:?}); nothing changed; retry")]
    NotServing(Phase),
    /// Too many entries wait for other replicas. Append again once the commit index has moved.
    #[error("{0} entries wait for other replicas; nothing changed; retry later")]
    Overloaded(u64),
}

impl<E: Payload> Primary<E> {
    /// Appends to the log and returns the position. A reply that depends on the entry may be sent once
    /// [`Self::commit_index`] has reached it.
    ///
    /// The cost is one entry in the log. Call [`Self::handle_appended`] after the last append of a series.
    ///
    /// # Errors
    /// The fence is not the valid one, the epoch is not open, or too many entries wait for other replicas.
    pub fn append(&mut self, fence: &Fence, data: E) -> Result<LogPosition, AppendError> {
        if *fence != self.fence || self.fence != *self.own.sealed_fence() {
            return Err(AppendError::Fenced(*self.own.sealed_fence()));
        }
        if self.phase != Phase::Serving {
            return Err(AppendError::NotServing(self.phase));
        }
        // An isolated primary would otherwise collect entries without limit, and `async` could lose them all.
        let pending = self.own.log.end() - self.quorum_index;
        if pending >= self.config.pending_entries_max {
            return Err(AppendError::Overloaded(pending));
        }

        self.own.push(ReplicatedEntry { epoch: self.fence.epoch, body: Body::Data(data) });
        Ok(LogPosition::new(self.fence.epoch, self.own.log.end()))
    }

    /// A series of appends is complete. If no other replica is needed, the commit index follows immediately.
    pub fn handle_appended(&mut self, now: MonotonicTime) -> Vec<Action<E>> {
        let mut actions = Vec::new();
        self.advance(now, &mut actions);
        actions
    }

    /// Pauses commits for a backup: in any mode, no entry after the current end of the log commits. Returns that end.
    /// Entries are still appended and sent, so to all other components this looks like slow replicas.
    pub fn hold(&mut self) -> LogPosition {
        self.held_at = Some(self.own.log.end());
        self.own.last()
    }

    /// Returns whether commits are [paused](Self::hold). They resume automatically if the epoch is released, or if many
    /// entries wait.
    pub const fn is_held(&self) -> bool {
        self.held_at.is_some()
    }

    /// Resumes commits after a [pause](Self::hold).
    pub fn handle_hold_ended(&mut self, now: MonotonicTime) -> Vec<Action<E>> {
        self.held_at = None;
        self.handle_appended(now)
    }

    /// Takes the next entries for the replica on `node`, if there are any and its window has capacity. They count as
    /// sent.
    pub fn take_batch(
        &mut self,
        now: MonotonicTime,
        node: &NodeName,
        entries_max: usize,
        bytes_max: usize,
    ) -> Option<Request<E>> {
        if !self.is_replicating() {
            return None;
        }

        let end = self.own.log.end();
        // In `async`, `commit_index()` covers entries that a failover may replace, and a replica could not truncate
        // entries that it believes to be committed.
        let commit_index = self.quorum_index;
        let window = self.config.window_entries;
        let fence = self.fence;
        let peer = self.peers.iter_mut().find(|peer| peer.node == *node)?;
        if !has_capacity(peer, end, window) {
            return None;
        }

        let capacity = usize::try_from(window - peer.in_flight()).unwrap_or(usize::MAX);
        let limits = BatchLimits { entries: entries_max.min(capacity), bytes: bytes_max };
        let first = peer.next;
        let request = peer.append(now, fence, &self.own.log, commit_index, &self.record, limits)?;
        peer.record_batch(first, &self.own.log, commit_index);
        Some(request)
    }

    /// A message with only the commit index for the replica on `node`, if the replica does not have that index yet and
    /// no entries wait for it. If further appends follow soon, the index may as well travel with them.
    pub fn take_commit_update(&mut self, now: MonotonicTime, node: &NodeName) -> Option<Request<E>> {
        if !self.is_replicating() {
            return None;
        }

        let end = self.own.log.end();
        let commit_index = self.quorum_index;
        let fence = self.fence;
        let peer = self.peers.iter_mut().find(|peer| peer.node == *node)?;
        let needs_commit_index = peer.lacks_commit_index(commit_index) && peer.next > end;
        if peer.stage != CatchUpStage::Streaming || !needs_commit_index {
            return None;
        }
        peer.append(now, fence, &self.own.log, commit_index, &self.record, BatchLimits::NO_ENTRIES)
    }

    /// Nodes for which [`Self::take_batch`] has entries.
    pub fn ready_peers(&self) -> impl Iterator<Item = &NodeName> {
        let end = self.own.log.end();
        let window = self.config.window_entries;
        let is_replicating = self.is_replicating();
        let ready = move |peer: &&Peer| is_replicating && has_capacity(peer, end, window);
        self.peers.iter().filter(ready).map(|peer| &peer.node)
    }

    /// The actor has saved the state at `position` as a state snapshot. Other replicas can receive it, and the log
    /// before it is trimmed.
    ///
    /// # Errors
    /// The position is not committed yet, or not newer than the last state snapshot.
    pub fn handle_state_snapshot_saved(
        &mut self,
        now: MonotonicTime,
        position: LogPosition,
    ) -> Result<Vec<Action<E>>, StateSnapshotRejected> {
        let mut keep = self.config.keep_entries;
        // A replica without a disk has all entries that it acknowledged, or none. So it never needs them again.
        if self.own.acks() == AckPolicy::WithoutDisk {
            let lag = self.progress().map(|(_, acked)| position.sequence.saturating_sub(acked)).max();
            keep = keep.min(lag.unwrap_or(0));
        }

        if !self.own.trim_log(position, keep, self.needed_after(position)) {
            return Err(StateSnapshotRejected);
        }
        // The timer finds the replicas whose next entry was trimmed. Passing `true` keeps it from resending entries.
        Ok(self.handle_timer_with(now, |_, _| true))
    }

    /// Drops the entries that were kept when the log was last trimmed, except the last `kept_len` bytes and those that
    /// a replica is about to receive.
    pub fn drop_saved_entries(&mut self, now: MonotonicTime, kept_len: usize) -> Vec<Action<E>> {
        let start = self.own.log.start().sequence;
        let following =
            self.progress().filter(|(node, acked)| *acked >= start && !self.gone_nodes.contains(node));
        let needed_after = following.map(|(_, acked)| acked).min().unwrap_or(u64::MAX);
        self.own
            .drop_saved_entries(kept_len, needed_after.min(self.needed_after(self.own.snapshot_position())));

        if self.own.log.start().sequence == start {
            return Vec::new();
        }
        self.handle_timer_with(now, |_, _| true)
    }

    /// See [`ReplicaLog::request_write`](crate::partitions::replication::ReplicaLog::request_write).
    pub const fn request_write(&mut self) {
        self.own.request_write();
    }

    /// A state snapshot could not be sent to `node`, or got no response. The primary determines again what the replica
    /// needs.
    pub fn handle_state_snapshot_failed(&mut self, now: MonotonicTime, node: &NodeName) -> Vec<Action<E>> {
        let mut actions = Vec::new();
        let has_ended = self.has_ended();
        let is_target =
            |peer: &&mut Peer| peer.node == *node && matches!(peer.stage, CatchUpStage::StateSnapshot(_));
        if !has_ended && let Some(peer) = self.peers.iter_mut().find(is_target) {
            mark!("primary: a state snapshot did not reach its replica");
            peer.stage = CatchUpStage::Probing;
            // The state may have arrived although the response did not, so the replica reports its log again.
            peer.sealed = false;
            self.send_seal_requests(now, &mut actions);
        }
        actions
    }

    /// The coordinator requests the release of the epoch. The primary accepts no more appends, and emits
    /// [`Action::Released`] once all earlier ones are committed. An epoch that was never open is released immediately.
    pub fn handle_release_requested(&mut self, now: MonotonicTime) -> Vec<Action<E>> {
        if self.phase < Phase::Serving {
            return self.release_now();
        }
        let mut actions = Vec::new();
        if self.phase == Phase::Serving {
            self.phase = Phase::Releasing;
            self.advance(now, &mut actions);
        }
        actions
    }

    /// Releases the epoch immediately. The outcome of waiting entries is unknown to their callers.
    pub fn release_now(&mut self) -> Vec<Action<E>> {
        if self.has_ended() {
            return Vec::new();
        }
        self.phase = Phase::Released;
        vec![Action::Released { last: self.own.last() }]
    }

    /// Returns this node's replica, which continues under another primary or the next epoch.
    pub fn into_own_replica(self) -> ReplicaLog<E> {
        self.own
    }

    /// Raises the commit index to the last entry that W members have. While a change of the replica set is undecided,
    /// this applies to both sets. The index rises only once it includes the opening entry of this epoch, because only
    /// that entry commits the entries of older epochs.
    pub(super) fn advance_commit_index(&mut self, now: MonotonicTime, actions: &mut Vec<Action<E>>) {
        if !self.is_replicating() {
            return;
        }

        let next = self.pending.as_ref().map_or(u64::MAX, |pending| self.quorum_index_of(&pending.next));
        // A backup must neither delay a move, nor fill the log until writes are rejected.
        let waiting = self.own.log.end().saturating_sub(self.quorum_index);
        if self.phase == Phase::Releasing || waiting > self.config.pending_entries_max / 2 {
            self.held_at = None;
        }
        let quorum_index = self.quorum_index_of(&self.record).min(next).min(self.held_at.unwrap_or(u64::MAX));
        if quorum_index >= self.opening_sequence && quorum_index > self.quorum_index {
            self.quorum_index = quorum_index;
            self.own.advance_commit_index(now, quorum_index);
        }

        if self.phase == Phase::Opening && self.quorum_index >= self.opening_sequence {
            self.phase = Phase::Serving;
            let opening = LogPosition::new(self.fence.epoch, self.opening_sequence);
            actions.push(Action::Opened { opening });
        }
    }

    pub(super) fn release_if_drained(&mut self, actions: &mut Vec<Action<E>>) {
        if self.phase == Phase::Releasing && self.quorum_index >= self.own.log.end() {
            actions.extend(self.release_now());
        }
    }

    /// Sequence number up to which W of these members have the log.
    pub(super) fn quorum_index_of(&self, record: &Record) -> u64 {
        let mut ends = [0; MEMBERS_MAX];
        let len = record.members.len();
        let quorum = record.write_quorum();
        if quorum > len || len > MEMBERS_MAX {
            return 0;
        }

        for (at, member) in ends.iter_mut().zip(&record.members) {
            *at = match member == self.own.id() {
                true => self.own.acknowledged_index(),
                false => self.peer_of(member).map_or(0, |peer| peer.acked),
            };
        }

        ends[..len].sort_unstable();
        ends[len - quorum]
    }

    fn is_replicating(&self) -> bool {
        self.opening_sequence > 0 && !self.has_ended()
    }
}

impl<E> Primary<E> {
    /// Fence of this primary.
    pub const fn fence(&self) -> &Fence {
        &self.fence
    }

    /// Phase of this primary.
    pub const fn phase(&self) -> Phase {
        self.phase
    }

    /// True if a node with a lease may serve a read under this fence. Read the value first and check the lease
    /// afterwards. As for a write, the entries that the value depends on must not exceed [`Self::commit_index`].
    pub fn may_serve(&self, fence: &Fence) -> bool {
        let open = matches!(self.phase, Phase::Serving | Phase::Releasing);
        open && *fence == self.fence && self.fence == *self.own.sealed_fence()
    }

    /// Sequence number up to which replies may depend on the log: the last entry that W members have, or in `async`
    /// mode the end of this node's log.
    pub fn commit_index(&self) -> u64 {
        match (self.config.mode, self.phase) {
            (Mode::Async, Phase::Serving | Phase::Releasing) => self.held_at.unwrap_or(self.own.log.end()),
            (Mode::Async | Mode::Sync | Mode::Strong, _) => self.quorum_index,
        }
    }

    /// Sequence number up to which W members have the log, independent of the mode. The remaining entries are the
    /// replication lag.
    pub const fn quorum_index(&self) -> u64 {
        self.quorum_index
    }

    /// True if a previous primary wrote an entry at this position that this log has replaced. That entry and all that
    /// followed it are then permanently lost. Valid once the epoch is open. False if the log no longer reaches back to
    /// the position.
    pub fn has_replaced(&self, position: LogPosition) -> bool {
        position.epoch < self.fence.epoch
            && (position.sequence >= self.opening_sequence
                || self.own.log.position_at(position.sequence).is_some_and(|own| own != position))
    }

    /// The highest commit index that was sent to another replica. Without other replicas, the commit index itself.
    pub fn sent_commit_index(&self) -> u64 {
        self.peers
            .iter()
            .map(Peer::sent_commit_index)
            .max()
            .unwrap_or(self.quorum_index)
            .min(self.quorum_index)
    }

    /// This node's replica.
    pub const fn own_replica(&self) -> &ReplicaLog<E> {
        &self.own
    }

    /// The newest committed replica set that the primary knows.
    pub const fn record(&self) -> &Record {
        &self.record
    }

    /// All other replicas, with the sequence numbers up to which they certainly have the log.
    pub fn progress(&self) -> impl Iterator<Item = (&NodeName, u64)> {
        self.peers.iter().map(|peer| (&peer.node, peer.acked))
    }

    /// Sequence number up to which this replica certainly has the log, if it has responded.
    pub(in super::super) fn acked_by(&self, replica: &ReplicaId) -> Option<u64> {
        self.peer_of(replica).map(|peer| peer.acked)
    }

    /// True if the present replica on this node is a member of the replica set, as far as the primary knows.
    pub fn is_in_sync(&self, node: &NodeName) -> bool {
        let present = |replica: &ReplicaId| *replica == *self.own.id() || self.peer_of(replica).is_some();
        self.record.members.iter().any(|replica| replica.node == *node && present(replica))
    }

    /// True if a change of the replica set is in progress.
    pub const fn is_changing(&self) -> bool {
        self.pending.is_some()
    }
}

fn has_capacity(peer: &Peer, end: u64, window: u64) -> bool {
    peer.stage == CatchUpStage::Streaming && peer.next <= end && peer.in_flight() < window
}
