//! Replicas that catch up: their backlog, and the part of the log that is kept for them.
//!
//! ```text
//!  far behind ─▶ state snapshot at P ─▶ backlog: committed entries after P, paced ─▶ all acknowledged: it may count
//!                └──────────── the log is kept from P on, up to a limit ─────────┘
//! ```
//!
//! Nothing here affects safety. This module only decides when bytes are sent, and when a replica is close enough to
//! become a member.

use super::Primary;
use crate::ids::NodeName;
use crate::partitions::replication::LogPosition;
use crate::partitions::replication::log::{Log, Payload};
use crate::partitions::replication::peer::{CatchUpStage, MissingEntries, Peer};
use crate::time::MonotonicTime;

/// A replica that is missing at most this many committed bytes has no backlog.
const BACKLOG_LEN_MIN: usize = 4 << 10;

/// A response that a primary waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// The acknowledgement of entries.
    Ack {
        /// The first of those entries was sent at this time or earlier.
        sent_by: MonotonicTime,
    },
    /// The entries or the state snapshot that a new primary fetches.
    Log,
}

/// Progress of a replica's backlog, for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BacklogProgress {
    /// Node of the replica.
    pub node: NodeName,
    /// Time at which the backlog was found.
    pub since: MonotonicTime,
    /// Number of bytes that were sent.
    pub sent_len: u64,
    /// Number of bytes that were not sent yet.
    pub unsent_len: u64,
}

impl<E: Payload> Primary<E> {
    /// The state snapshot for the replica on this node is at `position` or later, and has `len` bytes as far as known. The
    /// log keeps as many bytes of the entries that follow it, and at least [`Config::catch_up_bytes`](super::Config).
    pub fn handle_state_snapshot_started(&mut self, node: &NodeName, position: LogPosition, len: usize) {
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.node == *node)
            && let CatchUpStage::StateSnapshot(at) = &mut peer.stage
        {
            *at = position.max(*at);
            peer.keep_len_max = len.max(self.config.catch_up_bytes);
        }
    }

    /// True if the next entries for the replica on `node` belong to its backlog. Such entries should leave bandwidth
    /// for other traffic.
    pub fn sends_backlog_to(&self, node: &NodeName) -> bool {
        self.peers.iter().any(|peer| peer.sends_backlog() && peer.node == *node)
    }

    /// Progress of the replicas that receive a backlog.
    pub fn backlogs(&self) -> impl Iterator<Item = BacklogProgress> {
        self.peers.iter().filter(|peer| peer.sends_backlog()).filter_map(|peer| {
            let MissingEntries { since, sent_len, .. } = peer.missing?;
            let unsent_len = self.own.log.lens(peer.next - 1, self.quorum_index).sum::<usize>() as u64;
            Some(BacklogProgress { node: peer.node.clone(), since, sent_len, unsent_len })
        })
    }

    /// If the log is trimmed at `position`, returns the sequence number after which catching-up replicas still need it.
    /// A replica that needs more than its limit is ignored.
    pub(super) fn needed_after(&self, position: LogPosition) -> u64 {
        let log = &self.own.log;
        let needed_after = |peer: &Peer| {
            let after = match peer.stage {
                CatchUpStage::StateSnapshot(at) => at.sequence,
                CatchUpStage::Streaming => peer.acked,
                CatchUpStage::Probing => return None,
            };
            let fits =
                after >= log.start().sequence && !log.exceeds(after, position.sequence, peer.keep_len_max);
            fits.then_some(after)
        };
        let served =
            self.peers.iter().filter(|peer| peer.keep_len_max > 0 && !self.gone_nodes.contains(&peer.node));
        served.filter_map(needed_after).min().unwrap_or(u64::MAX)
    }
}

impl Peer {
    /// The replica continues after its last acknowledged entry. If it is missing many committed entries, they become
    /// its backlog.
    pub(super) fn find_backlog<E: Payload>(&mut self, now: MonotonicTime, log: &Log<E>, commit_index: u64) {
        self.missing = log.exceeds(self.acked, commit_index, BACKLOG_LEN_MIN).then(|| {
            let new = MissingEntries { end: commit_index, since: now, sent_len: 0 };
            MissingEntries { end: commit_index, ..self.missing.unwrap_or(new) }
        });
    }

    /// The replica has responded. The log is kept for it until it has acknowledged its backlog.
    pub(super) fn record_response(&mut self, keep_len: usize) {
        self.missing.take_if(|missing| missing.end <= self.acked);
        self.keep_len_max = if self.missing.is_some() { self.keep_len_max.max(keep_len) } else { 0 };
    }

    /// A batch that began at `first` was sent.
    pub(super) fn record_batch<E: Payload>(&mut self, first: u64, log: &Log<E>, commit_index: u64) {
        if let Some(missing) = self.missing.as_mut().filter(|missing| first <= missing.end) {
            missing.end = commit_index;
            missing.sent_len += log.lens(first - 1, self.next - 1).sum::<usize>() as u64;
        }
    }

    fn sends_backlog(&self) -> bool {
        self.stage == CatchUpStage::Streaming && self.missing.is_some_and(|missing| self.next <= missing.end)
    }
}
