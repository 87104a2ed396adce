//! What a replica has learnt from primaries: who leads, whether it counts, and whether it has caught up.

use std::time::Duration;

use bytes::Bytes;
use tumen_core::ids::{NodeBoot, StoreId};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::replication::ReplicaLog;
use tumen_core::partitions::replication::wire::{Reply, Request};
use tumen_core::time::MonotonicTime;

use super::{ReplicaActions, SeenPrimary};

/// A replica counts as lagging once it has been missing committed entries for this long. Under load, that often happens
/// briefly.
const LAGS_AFTER: Duration = Duration::from_millis(500);

/// Distance of a secondary replica to the primary, as far as it knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
enum Lag {
    /// It has not had all committed entries since it was created, read from disk, or left behind.
    #[default]
    Unknown,
    /// It had all committed entries with the last message.
    None,
    /// The replica has been missing some since this time.
    Since(MonotonicTime),
}

impl Lag {
    /// Updates the lag from the replica's reply to entries that came with this commit index.
    const fn handle_append(&mut self, now: MonotonicTime, commit_index: u64, reply: &Reply<Bytes>) {
        *self = match (reply, *self) {
            (Reply::Acked { end, .. }, _) if *end >= commit_index => Self::None,
            (Reply::Acked { .. } | Reply::Behind { .. }, Self::None) => Self::Since(now),
            (_, lag) => lag,
        };
    }
}

/// What a request states about its receiver.
#[derive(Clone, Copy)]
pub(super) struct Announced {
    in_sync_store_id: Option<StoreId>,
    commit_index: Option<u64>,
}

/// A replica's standing with its primary.
#[derive(Default)]
pub(super) struct Standing {
    /// Store id of this node's replica that counts, as a primary reported last.
    in_sync_store_id: Option<StoreId>,
    lag: Lag,
    last_primary: Option<SeenPrimary>,
}

impl Standing {
    /// Records the sender of a request. The result is for [`Self::handle_answered`], because the log consumes the request.
    #[inline]
    pub(super) fn handle_request(
        &mut self,
        from: &NodeBoot,
        request: &Request<Bytes>,
        out: &mut ReplicaActions,
    ) -> Option<Announced> {
        let is_known = |seen: &SeenPrimary| seen.fence == *request.fence() && seen.boot == *from;
        if !self.last_primary.as_ref().is_some_and(is_known) {
            let sender = SeenPrimary { fence: *request.fence(), boot: from.clone() };
            self.last_primary = Some(sender.clone());
            out.new_primary = Some(sender);
        }
        match *request {
            Request::Seal { in_sync_store_id, .. } => {
                Some(Announced { in_sync_store_id, commit_index: None })
            }
            Request::Append { in_sync_store_id, commit_index, .. } => {
                Some(Announced { in_sync_store_id, commit_index: Some(commit_index) })
            }
            Request::Fetch { .. } => None,
        }
    }

    #[inline]
    pub(super) fn handle_answered(
        &mut self,
        now: MonotonicTime,
        announced: Option<Announced>,
        reply: &Reply<Bytes>,
    ) {
        let Some(Announced { in_sync_store_id, commit_index }) = announced else { return };
        if let Some(commit_index) = commit_index {
            self.lag.handle_append(now, commit_index, reply);
        }
        // A primary that was rejected may not know which replicas are counted now.
        if !matches!(reply, Reply::Rejected { .. }) {
            self.in_sync_store_id = in_sync_store_id;
        }
    }

    /// The replica has served as primary, so it has all committed entries.
    pub(super) const fn handle_served(&mut self) {
        self.lag = Lag::None;
    }

    pub(super) const fn handle_left_behind(&mut self) {
        self.lag = Lag::Unknown;
    }

    pub(super) const fn in_sync_store_id(&self) -> Option<StoreId> {
        self.in_sync_store_id
    }

    /// Fence of the last primary that sent a message.
    pub(super) fn last_fence(&self) -> Option<&Fence> {
        self.last_primary.as_ref().map(|seen| &seen.fence)
    }

    /// Returns whether the secondary replica with this log counts and has caught up.
    pub(super) fn is_complete(&self, now: MonotonicTime, log: &ReplicaLog<Bytes>) -> bool {
        let has_caught_up = match self.lag {
            Lag::Unknown => false,
            Lag::None => true,
            Lag::Since(since) => now.since(since) < LAGS_AFTER,
        };
        has_caught_up && self.in_sync_store_id == Some(log.id().life)
    }
}
