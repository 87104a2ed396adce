//! A primary's knowledge about one other replica.

use std::time::Duration;

use super::log::{Log, Payload};
use super::wire::Request;
use super::{LogPosition, Record, ReplicaId};
use crate::ids::{NodeName, StoreId};
use crate::mark;
use crate::partitions::fence::Fence;
use crate::time::MonotonicTime;

/// Method by which a replica catches up with the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum CatchUpStage {
    /// The replica has not reported its log yet, or its log has no known entry in common with the primary's.
    Probing,
    /// The replica receives the entries that follow its own log.
    Streaming,
    /// The primary's log no longer contains the missing entries, so a state snapshot is being sent to the replica.
    StateSnapshot(LogPosition),
}

/// A replica's backlog: the committed entries that it was missing when it began to receive the log, and those that were
/// committed since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct MissingEntries {
    /// Sequence number of the backlog's last entry. It follows the commit index until all entries up to that index are
    /// sent.
    pub(super) end: u64,
    pub(super) since: MonotonicTime,
    /// Number of bytes that were sent.
    pub(super) sent_len: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Peer {
    pub(super) node: NodeName,
    /// Id of the replica that responded last.
    pub(super) id: Option<ReplicaId>,
    /// Previous store ids whose data that replica continues.
    pub(super) former_store_ids: Vec<StoreId>,
    /// True if the replica has promised to accept nothing older than this epoch.
    pub(super) sealed: bool,
    /// The last entry and the last committed entry of its log, as of its report.
    pub(super) last: LogPosition,
    pub(super) commit_position: LogPosition,
    pub(super) stage: CatchUpStage,
    /// Sequence number up to which the replica certainly has this primary's log.
    pub(super) acked: u64,
    /// Sequence number of the first entry that was not sent to the replica.
    pub(super) next: u64,
    /// The latest commit index that was sent to the replica.
    sent_commit_index: u64,
    /// Time of the latest message whose response can advance the replication.
    pub(super) retry_timer: Option<MonotonicTime>,
    /// Time of the latest message of any kind.
    pub(super) last_sent: Option<MonotonicTime>,
    /// Set until the replica has acknowledged its backlog.
    pub(super) missing: Option<MissingEntries>,
    /// Maximum number of additional bytes that the log keeps for this replica.
    pub(super) keep_len_max: usize,
}

/// Limits for the entries of one message.
#[derive(Clone, Copy)]
pub(super) struct BatchLimits {
    pub(super) entries: usize,
    pub(super) bytes: usize,
}

impl BatchLimits {
    pub(super) const NO_ENTRIES: Self = Self { entries: 0, bytes: 0 };
}

impl Peer {
    pub(super) fn new(node: NodeName) -> Self {
        Self {
            node,
            id: None,
            former_store_ids: Vec::new(),
            sealed: false,
            last: LogPosition::ZERO,
            commit_position: LogPosition::ZERO,
            stage: CatchUpStage::Probing,
            acked: 0,
            next: 1,
            sent_commit_index: 0,
            retry_timer: None,
            last_sent: None,
            missing: None,
            keep_len_max: 0,
        }
    }

    /// The replica reported its id and its log.
    pub(super) fn record_report(
        &mut self,
        replica: ReplicaId,
        former_store_ids: Vec<StoreId>,
        last: LogPosition,
        commit_position: LogPosition,
    ) {
        if self.id.as_ref() != Some(&replica) {
            if self.acked > 0 {
                mark!("primary: a replica lost the store that had acknowledged entries");
            }
            // The previous store's acknowledgements prove nothing about the new store (R7).
            let retry_timer = self.retry_timer;
            *self = Self { id: Some(replica), retry_timer, ..Self::new(self.node.clone()) };
        }
        self.former_store_ids = former_store_ids;
        self.sealed = true;
        self.last = last;
        self.commit_position = commit_position;
    }

    /// True if this replica is the member itself, or continues its data.
    pub(super) fn continues(&self, member: &ReplicaId) -> bool {
        self.id.as_ref() == Some(member)
            || (self.node == member.node && self.former_store_ids.contains(&member.life))
    }

    /// Finds the last common entry and continues after it. Returns false if there is none.
    pub(super) fn stream_from<E>(&mut self, log: &Log<E>) -> bool {
        let Some(shared) = [self.last, self.commit_position].into_iter().find(|at| log.contains(*at)) else {
            self.stage = CatchUpStage::Probing;
            return false;
        };
        // The replica has sealed this epoch, so it keeps the common entries. Two entries with the same position are the
        // same.
        self.stage = CatchUpStage::Streaming;
        self.acked = self.acked.max(shared.sequence);
        self.next = self.acked + 1;
        true
    }

    /// The replica acknowledged all entries up to `end`. Returns false if this was already known.
    pub(super) fn acknowledge<E>(&mut self, end: u64, log: &Log<E>) -> bool {
        if end <= self.acked || end > log.end() {
            return false;
        }
        self.acked = end;
        if self.stage != CatchUpStage::Streaming {
            self.stage = CatchUpStage::Streaming;
            self.next = end + 1;
        }
        self.next = self.next.max(end + 1);
        true
    }

    /// The replica reported that the entries after `prev` do not fit its log. Returns false if the report is outdated:
    /// of several messages in flight, only the first mismatch has an effect.
    pub(super) fn record_mismatch(
        &mut self,
        prev: LogPosition,
        last: LogPosition,
        commit_position: LogPosition,
    ) -> bool {
        let is_current = match self.stage {
            CatchUpStage::Probing => false,
            CatchUpStage::Streaming => prev.sequence < self.next,
            CatchUpStage::StateSnapshot(position) => prev >= position,
        };
        if is_current {
            self.stage = CatchUpStage::Probing;
            self.last = last;
            self.commit_position = commit_position;
        }
        is_current
    }

    /// True if the replica has received nothing in the present period. All partitions of a node have the same periods, so their
    /// heartbeats form one round.
    pub(super) fn is_idle(&self, now: MonotonicTime, heartbeat_every: Duration) -> bool {
        self.stage == CatchUpStage::Streaming
            && self.last_sent.is_none_or(|last_sent| now.is_in_later_period(last_sent, heartbeat_every))
    }

    /// True if the replica has acknowledged the log up to `end`, and knows that all of it is committed.
    pub(super) fn has_all(&self, end: u64) -> bool {
        self.sealed
            && self.stage == CatchUpStage::Streaming
            && self.acked == end
            && !self.lacks_commit_index(end)
    }

    pub(super) fn needs_retry(&self, now: MonotonicTime, retry_every: Duration) -> bool {
        self.retry_timer.is_none_or(|retry_timer| now.since(retry_timer) >= retry_every)
    }

    /// Sends all unacknowledged entries again.
    pub(super) fn resend_unacked(&mut self) {
        self.next = self.acked + 1;
        // The replica may be gone for a long time, so the log stops keeping entries for it.
        self.keep_len_max = 0;
    }

    /// Number of entries in flight to the replica.
    pub(super) const fn in_flight(&self) -> u64 {
        self.next - 1 - self.acked
    }

    /// Creates a message with the next entries and the commit index. `None`: the log no longer contains the preceding
    /// entry.
    pub(super) fn append<E: Payload>(
        &mut self,
        now: MonotonicTime,
        fence: Fence,
        log: &Log<E>,
        commit_index: u64,
        record: &Record,
        limits: BatchLimits,
    ) -> Option<Request<E>> {
        let store_id = self.id.as_ref()?.life;
        let prev = log.position_at(self.next - 1)?;
        let entries = log.batch(self.next, u64::MAX, limits.entries, limits.bytes);

        // Later batches don't reset the timer. Otherwise steady writes would postpone the retry of a lost batch.
        if self.in_flight() == 0 {
            self.retry_timer = Some(now);
        }
        self.last_sent = Some(now);
        self.next += entries.len() as u64;
        self.sent_commit_index = commit_index;

        Some(Request::Append {
            fence,
            store_id,
            in_sync_store_id: record.life_on(&self.node),
            prev,
            entries,
            commit_index,
        })
    }

    /// The latest commit index that was sent to the replica.
    pub(super) const fn sent_commit_index(&self) -> u64 {
        self.sent_commit_index
    }

    /// True if the replica does not have this commit index yet.
    pub(super) const fn lacks_commit_index(&self, commit_index: u64) -> bool {
        self.sent_commit_index < commit_index
    }
}
