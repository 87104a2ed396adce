//! Catching up, on both sides: what a primary sends next, and whether a secondary replica has all committed entries.

use std::time::Duration;

use bytes::Bytes;
use tumen_core::ids::NodeName;
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::wire::{Reply, Request};
use tumen_core::partitions::replication::{BacklogProgress, Phase};
use tumen_core::time::Moment;

use super::{Inner, LocalReplica, Role};

/// A replica lags if it has lacked committed entries for this long. Under load it often does for a moment.
const LAGS_AFTER: Duration = Duration::from_millis(500);

/// Distance of a secondary replica to the primary, as far as it knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lag {
    /// It has not had all committed entries since it was created, read from disk, or left behind.
    Unknown,
    /// It had all committed entries with the last message.
    None,
    /// It has lacked some since then.
    Since(Moment),
}

impl Lag {
    /// The replica answered entries that came with this commit index.
    pub(super) const fn handle_append(&mut self, now: Moment, commit_index: u64, reply: &Reply<Bytes>) {
        *self = match (reply, *self) {
            (Reply::Acked { end, .. }, _) if *end >= commit_index => Self::None,
            (Reply::Acked { .. } | Reply::Behind { .. }, Self::None) => Self::Since(now),
            (_, lag) => lag,
        };
    }
}

/// The next entries for one replica.
pub(crate) enum NextBatch {
    /// There are none, or the replica's window is full.
    Empty,
    /// They belong to a backlog, and the burst has no room.
    Parked,
    /// They count as sent.
    Entries { request: Request<Bytes>, is_backlog: bool, has_more: bool },
}

impl LocalReplica {
    /// Takes the next entries for the replica on this node. It takes at most about `backlog_len_max` bytes of a backlog.
    pub(crate) fn take_batch(
        &self,
        now: Moment,
        node: &NodeName,
        entries_max: usize,
        bytes_max: usize,
        backlog_len_max: usize,
    ) -> NextBatch {
        let mut inner = self.lock();
        let Role::Primary(primary) = &mut inner.role else { return NextBatch::Empty };
        let is_backlog = primary.logic.sends_backlog_to(node);
        let bytes_max = if is_backlog { bytes_max.min(backlog_len_max) } else { bytes_max };
        if bytes_max == 0 {
            return NextBatch::Parked;
        }
        let Some(request) = primary.logic.take_batch(now, node, entries_max, bytes_max) else {
            return NextBatch::Empty;
        };
        let has_more = primary.logic.ready_peers().any(|ready| ready == node);
        NextBatch::Entries { request, is_backlog, has_more }
    }

    /// Keeps the log that follows a state snapshot for the replica on this node.
    /// The snapshot has `len` bytes. Without a position, it is about to be serialised.
    pub(crate) fn keep_log_for(
        &self,
        fence: &Fence,
        node: &NodeName,
        position: Option<LogPosition>,
        len: usize,
    ) {
        let mut inner = self.lock();
        let position = position.unwrap_or(inner.applied.position());
        if let Role::Primary(primary) = &mut inner.role
            && primary.logic.fence() == fence
        {
            primary.logic.handle_state_snapshot_started(node, position, len);
        }
    }

    /// This replica may lack many entries, until a primary shows otherwise.
    pub(crate) fn handle_left_behind(&self) {
        self.lock().lag = Lag::Unknown;
    }

    /// Progress of the replicas that receive a backlog from this one.
    pub(crate) fn backlogs(&self) -> Vec<BacklogProgress> {
        self.lock_primary().map_or_else(Vec::new, |primary| primary.logic.backlogs().collect())
    }

    /// Returns whether this fence is the newest one that the replica knows.
    pub(crate) fn has_sealed(&self, fence: &Fence) -> bool {
        self.lock().role.replica_log().sealed_fence() == fence
    }

    /// Returns whether the replicas on these nodes all count. The primary knows that of all replicas. Another replica knows
    /// it only of itself, and must also have caught up.
    pub(crate) fn are_complete(&self, now: Moment, nodes: &[NodeName]) -> bool {
        let inner = self.lock();
        match &inner.role {
            Role::Primary(primary) => {
                let is_open = matches!(primary.logic.phase(), Phase::Serving | Phase::Releasing);
                is_open && nodes.iter().all(|node| primary.logic.is_in_sync(node))
            }
            Role::Secondary(_) | Role::Changing => inner.is_complete(now),
        }
    }

    /// Returns whether this is a secondary replica that is not complete, although a replica on its node counts: by the last
    /// message of its primary, or by the snapshot (`is_counted`).
    pub(crate) fn lags(&self, now: Moment, is_counted: bool) -> bool {
        let inner = self.lock();
        matches!(inner.role, Role::Secondary(_))
            && (is_counted || inner.in_sync_store_id.is_some())
            && !inner.is_complete(now)
    }
}

impl Inner {
    /// Returns whether this secondary replica counts and has caught up.
    fn is_complete(&self, now: Moment) -> bool {
        let has_caught_up = match self.lag {
            Lag::Unknown => false,
            Lag::None => true,
            Lag::Since(since) => now.since(since) < LAGS_AFTER,
        };
        has_caught_up && self.in_sync_store_id == Some(self.role.replica_log().id().life)
    }
}
