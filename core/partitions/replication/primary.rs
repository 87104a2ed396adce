//! The primary of one epoch, from its nomination until it sees a newer fence or releases the epoch.
//!
//! ```text
//!  Sealing ─S members sealed─▶ Adopting ─best log is here─▶ Opening ─W hold the opening─▶ Serving ─▶ Releasing ─▶ Released
//!     ▲                           │ its source is gone                                     any ──▶ Deposed
//!     └───────────────────────────┘
//! ```
//!
//! S is the seal quorum of the partition's members, and W their write quorum: see `Record`. Each epoch that is assigned
//! to this boot has exactly one `Primary`, because a second one would write different entries at the same positions. If
//! the actor that owns the `Primary` is lost, the epoch is released.

mod accepted_loss;
mod catching_up;
#[cfg(feature = "self-checks")]
mod invariants;
mod membership_changes;
mod serving;
mod takeover;

use std::time::Duration;

use super::log::Payload;
use super::peer::{BatchLimits, CatchUpStage, Peer};
use super::replica_log::{AckPolicy, DeferredReply, DiskWrite, ReplicaLog, WriteNumber};
use super::wire::{Reply, Request, StateSnapshotHeader};
use super::{Change, Config, LogPosition, Record, ReplicaId};
use crate::ids::{Epoch, NodeName, Revision};
use crate::mark;
use crate::partitions::fence::Fence;
use crate::time::MonotonicTime;

pub use catching_up::{Awaited, BacklogProgress};
pub use serving::AppendError;

/// Phase of a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Phase {
    /// Waits until S members have promised to accept nothing from older epochs.
    Sealing,
    /// Fetches the best log of these members.
    Adopting,
    /// Has all acknowledged entries, and waits until W members have them too.
    Opening,
    /// Accepts appends and serves reads.
    Serving,
    /// Accepts no more appends, and waits until all earlier ones are committed.
    Releasing,
    /// Has released the epoch. This boot never serves under it again.
    Released,
    /// Has seen a newer fence.
    Deposed,
}

/// An action for the caller.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action<E> {
    /// Send this request to the replica on that node.
    Send {
        /// The receiving node.
        to: NodeName,
        /// The request.
        request: Request<E>,
    },
    /// Send the newest state snapshot to the replica on that node, in chunks. Report a failure with
    /// [`Primary::handle_state_snapshot_failed`].
    SendStateSnapshot {
        /// The receiving node.
        to: NodeName,
        /// Header of the state snapshot. If a newer one was saved in the meantime, send that one with its position.
        header: StateSnapshotHeader,
    },
    /// Save a state snapshot now, because a replica needs one that is newer than the last. Report it with
    /// [`Primary::handle_state_snapshot_saved`].
    SaveStateSnapshot,
    /// Request this change of the replica set from the coordinator. Report the resulting replica set with
    /// [`Primary::handle_record`], soon or much later. The request is retried until a newer replica set arrives.
    RequestInSyncUpdate {
        /// Required epoch.
        epoch: Epoch,
        /// Required revision.
        revision: Revision,
        /// The change.
        change: Change,
    },
    /// The epoch is open, and appends are accepted from now on. Serve from the state after all entries of the log.
    Opened {
        /// Position of the opening entry.
        opening: LogPosition,
    },
    /// The stores of too many members are lost, and every member has reported the entries that its disk kept. The
    /// partition opens with the best of these logs. Entries that were acknowledged but not yet on disk may be missing.
    /// Report this to the operator.
    Renewing {
        /// Members whose stores are lost.
        lost: Vec<ReplicaId>,
    },
    /// This node's own replica contains entries that the members abandoned in an accepted loss. Quarantine its data,
    /// create the replica again with a new store id, and release the epoch. This primary has stopped without writing
    /// anything.
    DiscardReplica,
    /// All appended entries are committed, and no more will follow. The epoch is released.
    Released {
        /// Position of the last entry in the log.
        last: LogPosition,
    },
    /// A newer fence exists. Send no further replies, and drop the worker's state. The replica continues under the
    /// newer primary.
    Deposed,
}

/// Reason why a state snapshot was rejected. Nothing changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the state snapshot is older than the last one, or contains uncommitted entries; nothing changed; save it later"
)]
pub struct StateSnapshotRejected;

/// A planned change of the replica set. Until its outcome is known, entries need the write quorums of both sets.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct PendingChange {
    change: Change,
    next: Record,
    /// Time of the latest request. After the first request, only a newer replica set shows the outcome.
    requested_at: Option<MonotonicTime>,
}

/// Replica with the best log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct LogSource {
    id: ReplicaId,
    last: LogPosition,
    requested_at: MonotonicTime,
    retries: u8,
    /// Sequence number of the last state snapshot from this source that has replaced this node's log, or zero if none
    /// has.
    installed: u64,
}

impl LogSource {
    /// True if a response at this position belongs to a request from before the installed state snapshot. This node's
    /// log no longer has the position, which doesn't mean that the logs differ.
    const fn is_outdated(&self, position: LogPosition) -> bool {
        position.sequence < self.installed
    }
}

/// State machine of the primary of one partition under one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Primary<E> {
    config: Config,
    fence: Fence,
    phase: Phase,
    own: ReplicaLog<E>,
    /// This node's own seal is valid once this write is on disk.
    own_seal_write: Option<WriteNumber>,
    /// The newest committed replica set that the primary knows.
    record: Record,
    pending: Option<PendingChange>,
    /// Nodes that are to have replicas, according to the snapshot.
    wanted_nodes: Vec<NodeName>,
    /// Nodes that are gone, according to the committed snapshot.
    gone_nodes: Vec<NodeName>,
    /// Nodes that stop or leave as planned, or have done so.
    leaving_nodes: Vec<NodeName>,
    /// Number of replicas that the operator has set, if the write quorum may follow it.
    replication: Option<u32>,
    /// Further nodes that may have a replica. They are sealed before a loss is accepted.
    holders: Vec<NodeName>,
    peers: Vec<Peer>,
    source: Option<LogSource>,
    /// True if too many stores were lost, so that the current stores of all members replace the previous stores.
    renewing: bool,
    /// Sequence number of the opening entry. Zero: not written yet.
    opening_sequence: u64,
    /// Sequence number up to which W members have the log.
    quorum_index: u64,
    /// Set while a backup pauses the partition. No entry after this sequence number commits.
    held_at: Option<u64>,
}

impl<E: Payload> Primary<E> {
    /// Starts the primary after a snapshot has assigned the partition to this boot. `record` is the partition's replica
    /// set in that snapshot, and `fence` belongs to the same epoch. `wanted_nodes` should have replicas. `gone_nodes`
    /// are the nodes that the snapshot no longer contains as active members.
    pub fn new(
        now: MonotonicTime,
        config: Config,
        fence: Fence,
        own: ReplicaLog<E>,
        record: Record,
        wanted_nodes: Vec<NodeName>,
        gone_nodes: Vec<NodeName>,
    ) -> (Self, Vec<Action<E>>) {
        let mut primary = Self {
            config,
            fence,
            phase: Phase::Sealing,
            own,
            own_seal_write: None,
            record,
            pending: None,
            wanted_nodes,
            gone_nodes,
            leaving_nodes: Vec::new(),
            replication: None,
            holders: Vec::new(),
            peers: Vec::new(),
            source: None,
            renewing: false,
            opening_sequence: 0,
            quorum_index: 0,
            held_at: None,
        };

        let mut actions = Vec::new();
        let is_nominated = primary.record.epoch == fence.epoch && primary.own.seal(fence).is_ok();
        if !is_nominated {
            primary.depose(&mut actions);
            return (primary, actions);
        }

        // This must come after the seal. Otherwise it could refer to a write that doesn't contain the new fence (R3).
        primary.own_seal_write = primary.own.write_for_promise();
        primary.update_peers();
        primary.send_seal_requests(now, &mut actions);
        primary.advance(now, &mut actions);
        (primary, actions)
    }

    /// Processes a replica's reply.
    pub fn handle_reply(&mut self, now: MonotonicTime, reply: Reply<E>) -> Vec<Action<E>> {
        let mut actions = Vec::new();
        if *reply.fence() != self.fence || self.has_ended() {
            return actions;
        }
        if let Reply::Rejected { sealed_fence: sealed, .. } = reply {
            if sealed.supersedes(&self.fence) {
                mark!("primary: a replica refused it for a newer fence");
                self.depose(&mut actions);
            }
            return actions;
        }

        let Some(at) = self.peers.iter().position(|peer| peer.node == reply.replica().node) else {
            return actions;
        };
        let log = &self.own.log;
        let peer = &mut self.peers[at];
        // A replica with a new store id first reports itself with `Sealed`.
        let is_known = peer.id.as_ref() == Some(reply.replica());

        match reply {
            Reply::Sealed { replica, former_store_ids, last, commit_position, .. } => {
                peer.record_report(replica, former_store_ids, last, commit_position);
                self.catch_up(now, at, &mut actions);
            }
            Reply::Acked { end, .. } if is_known => {
                let was_streaming = peer.stage == CatchUpStage::Streaming;
                if !peer.acknowledge(end, log) {
                    return actions;
                }
                if !was_streaming {
                    peer.find_backlog(now, log, self.quorum_index);
                }
                peer.record_response(self.config.catch_up_bytes);
                peer.retry_timer = Some(now);
            }
            Reply::Behind { prev, last, commit_position, .. } if is_known => {
                if !peer.record_mismatch(prev, last, commit_position) {
                    return actions;
                }
                self.catch_up(now, at, &mut actions);
            }
            Reply::Tail { replica, prev, entries, .. } if is_known => {
                self.adopt_tail(now, &replica, prev, entries, &mut actions);
            }
            Reply::Acked { .. }
            | Reply::Behind { .. }
            | Reply::Tail { .. }
            | Reply::StateSnapshot { .. }
            | Reply::Rejected { .. } => return actions,
        }

        self.advance(now, &mut actions);
        actions
    }

    /// Processes another primary's request to this node's replica. If that primary is newer, this epoch is over.
    pub fn handle_request(
        &mut self,
        now: MonotonicTime,
        request: Request<E>,
    ) -> (DeferredReply<E>, Vec<Action<E>>) {
        let mut actions = Vec::new();
        let reply = self.own.handle_request(now, &self.config, request);
        if *self.own.sealed_fence() != self.fence {
            mark!("primary: a newer primary sealed its own replica");
            self.depose(&mut actions);
        }
        (reply, actions)
    }

    /// Processes a fetched state snapshot after all its bytes have arrived. Returns true if it replaces the state of
    /// this replica.
    pub fn handle_state_snapshot(
        &mut self,
        now: MonotonicTime,
        header: StateSnapshotHeader,
    ) -> (bool, Vec<Action<E>>) {
        let mut actions = Vec::new();
        let Some(source) = &mut self.source else { return (false, actions) };
        if self.phase != Phase::Adopting || header.fence != self.fence || source.is_outdated(header.position)
        {
            return (false, actions);
        }
        let Ok(installed) = self.own.install_snapshot(&header) else {
            // The source is missing entries that are committed here, although its last entry is newer.
            self.discard(&mut actions);
            return (false, actions);
        };
        if installed {
            mark!("primary: a takeover installed a state snapshot");
            source.installed = header.position.sequence;
        }
        self.fetch(now, &mut actions);
        self.advance(now, &mut actions);
        (installed, actions)
    }

    /// A write of this node's replica, and all earlier ones, are on disk.
    pub fn handle_written(&mut self, now: MonotonicTime, number: WriteNumber) -> Vec<Action<E>> {
        let mut actions = Vec::new();
        self.own.handle_written(number);
        self.advance(now, &mut actions);
        actions
    }

    /// Processes a replica set that the voters committed, from a snapshot or from the response to a requested change.
    pub fn handle_record(&mut self, now: MonotonicTime, record: Record) -> Vec<Action<E>> {
        let mut actions = Vec::new();
        if self.has_ended() {
            return actions;
        }
        if record.epoch > self.fence.epoch {
            self.depose(&mut actions);
        } else if (record.epoch, record.revision) > (self.record.epoch, self.record.revision) {
            // A request for the previous revision has either led to this replica set, or can never take effect.
            self.pending = None;
            self.renewing = false;
            self.record = record;
            self.update_peers();
            self.send_seal_requests(now, &mut actions);
            // The message also informs a replica that it has become a member.
            self.notify_all(now, &mut actions);
            self.advance(now, &mut actions);
        }
        actions
    }

    /// Applies a later snapshot in which this boot is still the primary. `wanted_nodes` and `gone_nodes` are as in
    /// [`Self::new`].
    pub fn handle_assignment(
        &mut self,
        now: MonotonicTime,
        wanted_nodes: Vec<NodeName>,
        gone_nodes: Vec<NodeName>,
    ) -> Vec<Action<E>> {
        let mut actions = Vec::new();
        if !self.has_ended() {
            self.wanted_nodes = wanted_nodes;
            self.gone_nodes = gone_nodes;
            self.update_peers();
            self.send_seal_requests(now, &mut actions);
            // A node that returned may have another store than before, and reports the store in its response.
            self.notify_all(now, &mut actions);
            self.advance(now, &mut actions);
        }
        actions
    }

    /// These nodes stop or leave as planned, or have done so. Their replicas are removed from the replica set if too
    /// few others remain for the write quorum.
    pub fn handle_leaving(&mut self, now: MonotonicTime, leaving_nodes: Vec<NodeName>) -> Vec<Action<E>> {
        let mut actions = Vec::new();
        if !self.has_ended() && self.leaving_nodes != leaving_nodes {
            self.leaving_nodes = leaving_nodes;
            self.advance(now, &mut actions);
        }
        actions
    }

    /// Sets the number of replicas that the operator wants, however many nodes there are. The write quorum falls to
    /// what that number needs. Pass `None` if the voters may not support [`Change::Lower`].
    pub fn handle_replication(&mut self, now: MonotonicTime, replication: Option<u32>) -> Vec<Action<E>> {
        let mut actions = Vec::new();
        if !self.has_ended() && self.replication != replication {
            self.replication = replication;
            self.advance(now, &mut actions);
        }
        actions
    }

    /// Retries messages that got no response. Call it every [`Config::retry_every`].
    pub fn handle_timer(&mut self, now: MonotonicTime) -> Vec<Action<E>> {
        self.handle_timer_with(now, |_, _| false)
    }

    /// As [`Self::handle_timer`], for a caller that knows whether a node's response can still arrive. While it can,
    /// entries and fetches are not retried, however slow the link is.
    pub fn handle_timer_with(
        &mut self,
        now: MonotonicTime,
        can_arrive: impl Fn(&NodeName, Awaited) -> bool,
    ) -> Vec<Action<E>> {
        let mut actions = Vec::new();
        if self.has_ended() {
            return actions;
        }

        let retry_every = self.config.retry_every;
        for at in 0..self.peers.len() {
            let peer = &mut self.peers[at];
            let is_late = peer.stage == CatchUpStage::Streaming
                && peer.in_flight() > 0
                && peer.needs_retry(now, retry_every);
            if is_late
                && !peer.retry_timer.is_some_and(|sent_by| can_arrive(&peer.node, Awaited::Ack { sent_by }))
            {
                peer.resend_unacked();
                peer.find_backlog(now, &self.own.log, self.quorum_index);
            }

            // If the log no longer contains the next entry, the replica needs a state snapshot.
            let is_cut = self.opening_sequence > 0
                && peer.stage == CatchUpStage::Streaming
                && self.own.log.position_at(peer.next - 1).is_none();
            if is_cut || (self.opening_sequence > 0 && peer.sealed && peer.stage == CatchUpStage::Probing) {
                self.catch_up(now, at, &mut actions);
            }
        }

        self.notify_idle(now, &mut actions);
        self.retry_source(now, |node| can_arrive(node, Awaited::Log), &mut actions);
        self.send_seal_requests(now, &mut actions);
        self.advance(now, &mut actions);
        actions
    }

    /// True if the timer has only heartbeats to send until the next event. It is then enough to call [`Self::handle_timer`]
    /// once in each period of `heartbeat_every`.
    pub fn is_quiet(&self) -> bool {
        let end = self.own.log.end();
        self.phase == Phase::Serving
            && self.quorum_index == end
            && self.source.is_none()
            && self.pending.is_none()
            && self.peers.iter().all(|peer| peer.has_all(end))
            && self.has_wanted_members()
    }

    /// True if a state snapshot for the replica on `node` is due or in progress. A sender that waited for its turn
    /// checks this again.
    pub fn must_send_snapshot_to(&self, node: &NodeName) -> bool {
        let sends = |peer: &Peer| peer.node == *node && matches!(peer.stage, CatchUpStage::StateSnapshot(_));
        !self.has_ended() && self.peers.iter().any(sends)
    }

    /// The next disk write of this node's replica, if there is one. It combines all appends since the previous one.
    pub fn take_write(&mut self) -> Option<DiskWrite<E>> {
        self.own.take_write()
    }

    /// See [`ReplicaLog::request_whole_write`].
    pub const fn request_whole_write(&mut self) {
        self.own.request_whole_write();
    }

    /// True if this node's replica has anything to write.
    pub fn has_writes(&self) -> bool {
        self.own.has_writes()
    }

    /// Changes the time at which this node's replica acknowledges entries. See [`ReplicaLog::set_acks`].
    pub fn set_acks(&mut self, acks: AckPolicy) {
        self.own.set_acks(acks);
    }

    /// Continues with the entries that a replica is missing. If the log no longer contains them, sends the newest state
    /// snapshot, or requests a new one.
    fn catch_up(&mut self, now: MonotonicTime, at: usize, actions: &mut Vec<Action<E>>) {
        let peer = &mut self.peers[at];
        // Before the opening entry, this log may still be replaced by a better one.
        if self.opening_sequence == 0 || matches!(peer.stage, CatchUpStage::StateSnapshot(_)) {
            return;
        }
        if peer.stream_from(&self.own.log) {
            peer.find_backlog(now, &self.own.log, self.quorum_index);
            return peer.record_response(self.config.catch_up_bytes);
        }
        peer.missing = None;
        peer.keep_len_max = 0;
        let Some(id) = &peer.id else { return };
        let position = self.own.snapshot_position();
        // The replica rejects a state snapshot that is not ahead of its committed entries.
        if position <= peer.commit_position {
            actions.push(Action::SaveStateSnapshot);
            return;
        }
        let in_sync_store_id = self.record.life_on(&peer.node);
        let header = StateSnapshotHeader { fence: self.fence, store_id: id.life, in_sync_store_id, position };
        peer.stage = CatchUpStage::StateSnapshot(position);
        peer.retry_timer = Some(now);
        actions.push(Action::SendStateSnapshot { to: peer.node.clone(), header });
    }

    /// Sends the commit index and the membership to all replicas now, unless such messages are switched off.
    fn notify_all(&mut self, now: MonotonicTime, actions: &mut Vec<Action<E>>) {
        if self.config.heartbeat_every < Duration::MAX {
            self.peers.iter_mut().for_each(|peer| peer.last_sent = None);
            self.notify_idle(now, actions);
        }
    }

    /// Sends the commit index to idle replicas. A replica that lost its store responds with another store id.
    fn notify_idle(&mut self, now: MonotonicTime, actions: &mut Vec<Action<E>>) {
        if self.opening_sequence == 0 {
            return;
        }
        let fence = self.fence;
        let quorum_index = self.quorum_index;
        let heartbeat_every = self.config.heartbeat_every;
        for peer in self.peers.iter_mut().filter(|peer| peer.is_idle(now, heartbeat_every)) {
            let request =
                peer.append(now, fence, &self.own.log, quorum_index, &self.record, BatchLimits::NO_ENTRIES);
            let to = || peer.node.clone();
            actions.extend(request.map(|request| Action::Send { to: to(), request }));
        }
    }

    /// Creates a peer for every node with a present, planned or wanted replica, and removes all others.
    fn update_peers(&mut self) {
        let members = self.record.members.iter().chain(self.pending.iter().flat_map(|p| &p.next.members));
        let mut nodes: Vec<&NodeName> =
            members.map(|replica| &replica.node).chain(&self.wanted_nodes).chain(&self.holders).collect();
        nodes.sort();
        nodes.dedup();
        nodes.retain(|node| **node != self.own.id().node);
        self.peers.retain(|peer| nodes.contains(&&peer.node));
        let new: Vec<Peer> = (nodes.into_iter())
            .filter(|node| !self.peers.iter().any(|peer| peer.node == **node))
            .map(|node| Peer::new(node.clone()))
            .collect();
        self.peers.extend(new);
    }

    /// Sends a seal request to each replica that has not sealed yet, unless a request is in flight.
    fn send_seal_requests(&mut self, now: MonotonicTime, actions: &mut Vec<Action<E>>) {
        let fence = self.fence;
        let retry_every = self.config.retry_every;
        for peer in self.peers.iter_mut().filter(|peer| !peer.sealed) {
            if peer.needs_retry(now, retry_every) {
                peer.retry_timer = Some(now);
                let in_sync_store_id = self.record.life_on(&peer.node);
                actions.push(Action::Send {
                    to: peer.node.clone(),
                    request: Request::Seal { fence, in_sync_store_id },
                });
            }
        }
    }

    /// Takes all steps that the present state allows.
    fn advance(&mut self, now: MonotonicTime, actions: &mut Vec<Action<E>>) {
        // Each step can enable the ones after it.
        self.adopt_if_sealed(now, actions);
        self.open_if_adopted(now, actions);
        self.advance_commit_index(now, actions);
        self.change_members(now, actions);
        self.release_if_drained(actions);
    }

    fn depose(&mut self, actions: &mut Vec<Action<E>>) {
        if !self.has_ended() {
            self.phase = Phase::Deposed;
            actions.push(Action::Deposed);
        }
    }

    const fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Released | Phase::Deposed)
    }
}

impl<E> Primary<E> {
    fn peer_of(&self, replica: &ReplicaId) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.id.as_ref() == Some(replica))
    }
}
