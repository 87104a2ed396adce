//! Catching up, on both sides: what a primary sends next, and whether a secondary replica has all committed entries.

use bytes::Bytes;
use tumen_core::ids::NodeName;
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::wire::Request;
use tumen_core::time::MonotonicTime;

use super::{LocalReplica, PrimaryState, Role};

/// The next entries for one replica.
pub(crate) enum NextBatch {
    /// There are none, or the replica's window is full.
    Empty,
    /// The entries belong to a backlog, and the current burst is used up.
    Parked,
    /// They count as sent.
    Entries { request: Request<Bytes>, is_backlog: bool, has_more: bool },
}

impl PrimaryState {
    /// Takes the next entries for the replica on this node. It takes at most about `backlog_len_max` bytes of a backlog.
    pub(crate) fn take_batch(
        &mut self,
        now: MonotonicTime,
        node: &NodeName,
        entries_max: usize,
        bytes_max: usize,
        backlog_len_max: usize,
    ) -> NextBatch {
        let is_backlog = self.logic.sends_backlog_to(node);
        let bytes_max = if is_backlog { bytes_max.min(backlog_len_max) } else { bytes_max };
        if bytes_max == 0 {
            return NextBatch::Parked;
        }
        let Some(request) = self.logic.take_batch(now, node, entries_max, bytes_max) else {
            return NextBatch::Empty;
        };
        let has_more = self.logic.ready_peers().any(|ready| ready == node);
        NextBatch::Entries { request, is_backlog, has_more }
    }
}

impl LocalReplica {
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

    /// Records that this replica may be missing many entries, until a primary shows otherwise.
    pub(crate) fn handle_left_behind(&self) {
        self.lock().standing.handle_left_behind();
    }

    /// Returns whether the replicas on these nodes all count. The primary knows that of all replicas. Another replica knows
    /// it only of itself, and must also have caught up.
    pub(crate) fn are_complete(&self, now: MonotonicTime, nodes: &[NodeName]) -> bool {
        let inner = self.read();
        match &inner.role {
            Role::Primary(primary) => {
                inner.role.is_open() && nodes.iter().all(|node| primary.logic.is_in_sync(node))
            }
            Role::Secondary(_) | Role::Changing => inner.standing.is_complete(now, inner.role.replica_log()),
        }
    }

    /// Returns whether this is a secondary replica that is not complete, although a replica on its node counts: by the last
    /// message of its primary, or by the snapshot (`is_counted`).
    pub(crate) fn lags(&self, now: MonotonicTime, is_counted: bool) -> bool {
        let inner = self.read();
        matches!(inner.role, Role::Secondary(_))
            && (is_counted || inner.standing.in_sync_store_id().is_some())
            && !inner.standing.is_complete(now, inner.role.replica_log())
    }
}
