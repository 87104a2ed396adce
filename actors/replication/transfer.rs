//! Transfer between the replicas of different nodes: messages in shared frames, and state snapshots in chunks on
//! connections of their own.
//!
//! ```text
//!  partition 3 ─ entries ─┐                 ┌ frame ┐
//!  partition 7 ─ entries ─┼─▶ yield, gather ┼ frame ┼─▶ data lane ─▶ the node ─▶ answers, together
//!  partition 9 ─ a seal ──┘                 └ frame ┘   at most 16 without an answer
//!
//!  state snapshot ─ header, chunk, chunk, ·· ─▶ receiver: complete? ─▶ the replica installs it
//!                 ◀──────────── the replica's answer ──┘
//! ```
//!
//! [`Transfers`](schedule::Transfers) decides when a state may be sent. A new primary that fetches the newest log doesn't
//! queue, because its partition isn't served until it has the log. All states and missing entries leave in bursts that
//! [`Peers`](super::peers::Peers) fits to the link. [`sending`] and [`receiving`] carry a state, and [`kept`] lets a copy resume.

pub(crate) mod compress;
pub(super) mod frames;
pub(super) mod kept;
mod listing;

pub(super) mod peer_queue;
mod receiving;
pub(super) mod schedule;
mod sending;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::broadcast;
use tumen_core::ids::NodeName;
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::replication::wire::StateSnapshotHeader;
use tumen_core::partitions::transfers::Handover;
use tumen_core::partitions::transfers::messages::{Admission, ReplicaRequest, ReplicaRequestReply};

use self::compress::CompressionStats;
use self::frames::{ReplyFrame, ReplySlot};
use self::schedule::TransferEvent;
use super::leadership::state::StateError;
use super::replica::{LocalReplica, ReplicaActions};
use super::shared::Replication;
use crate::transport::{DATA_LEN_MAX, IncomingRequest, LaneError, Serve};

/// Header of a transfer: its destination, the number of bytes that follow, and, if they are compressed, the
/// uncompressed length.
type TransferHeader = (StateSnapshotHeader, u64, Option<u64>);

/// Maximum wait for the receiver's permission.
const ADMIT_WITHIN: Duration = Duration::from_secs(2);
/// Pause before the next try if the receiver has no room.
const RETRY_WAIT: Duration = Duration::from_millis(50);

impl Serve for Replication {
    fn serve(&self, batch: &mut Vec<IncomingRequest>) {
        for mut incoming in batch.drain(..) {
            let len = incoming.body.len();
            let requests = match frames::take_requests(std::mem::take(&mut incoming.body)) {
                Ok(requests) if len <= DATA_LEN_MAX => requests,
                Ok(_) => continue,
                Err(error) => {
                    tracing::warn!(from = %incoming.from(), %error, "malformed replication request dropped");
                    continue;
                }
            };
            if !self.shared.replicas.is_confirmed() {
                // The primary repeats its request.
                continue;
            }
            let now = self.now();
            let from = incoming.from().clone();
            let mut replies = Vec::with_capacity(requests.len());
            let mut awaited = Vec::new();
            let mut changed = Vec::with_capacity(requests.len());
            for request in requests {
                if !self.shared.replicas.is_of_this_side(request.fence()) {
                    // The primary repeats its request, and both may be on the same side by then.
                    continue;
                }
                if self.shared.capacity.lacks_room_for(&request) {
                    // The primary repeats its request.
                    continue;
                }
                let replica = self.shared.replicas.get_or_create(request.fence().partition);
                if self.must_ignore(&replica, &request) {
                    continue;
                }
                let mut out = ReplicaActions::default();
                let answer = replica.handle_request(now, &from, request, &mut out);
                self.perform(&replica, out);
                match answer.after {
                    None => replies.push(Some(answer.reply)),
                    Some(after) => {
                        awaited.push((replies.len(), Arc::clone(&replica), after, answer.reply));
                        replies.push(None);
                    }
                }
                changed.push(replica);
            }
            // One journal write for all requests of this frame.
            if !self.write_journal(&changed) {
                continue;
            }
            if awaited.is_empty() {
                frames::send_replies(incoming.reply, &replies.into_iter().flatten().collect::<Vec<_>>());
                continue;
            }
            let frame = ReplyFrame::new(replies, incoming.reply);
            for (at, replica, after, reply) in awaited {
                if let Some((slot, reply)) =
                    replica.hold_reply(after, ReplySlot::Frame(Arc::clone(&frame), at), reply)
                {
                    slot.fill(reply);
                }
            }
        }
    }
}

/// Reason why a state did not arrive.
#[derive(Debug, thiserror::Error)]
enum TransferError {
    #[error("the receiver no longer needs it")]
    NotNeeded,
    #[error("the state cannot be serialised: {0}")]
    Unwritable(#[from] StateError),
    #[error(transparent)]
    Lane(#[from] LaneError),
    #[error("the receiver sent an invalid answer")]
    InvalidReply,
    #[error(
        "its table is in files, and the receiver runs a version that cannot receive those; upgrade that node"
    )]
    OlderReceiver,
}

/// Reason why a state is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// This node is primary, and a replica catches up. The configured limits apply.
    CatchUp,
    /// A new primary fetches it.
    Takeover,
}

impl Purpose {
    /// Fails if the receiver has no use for the state any longer.
    fn check_needed(self, replica: &LocalReplica, fence: &Fence, to: &NodeName) -> Result<(), TransferError> {
        let is_needed = match self {
            Self::CatchUp => replica.must_send_snapshot(fence, to),
            Self::Takeover => replica.has_sealed(fence),
        };
        is_needed.then_some(()).ok_or(TransferError::NotNeeded)
    }
}

impl Replication {
    /// Subscribes to events about state snapshots that this node sends or receives.
    pub fn transfer_events(&self) -> broadcast::Receiver<TransferEvent> {
        self.shared.transfers.subscribe()
    }

    /// Sizes of the state snapshots that this node sent, before and after compression.
    pub fn compression_stats(&self) -> CompressionStats {
        self.shared.transfers.compression.read()
    }

    /// Decides whether another node may send a state now.
    pub(super) fn admit(&self, from: NodeName, header: StateSnapshotHeader) -> Admission {
        if !self.shared.replicas.is_confirmed() || !self.shared.replicas.is_of_this_side(&header.fence) {
            // This node doesn't know its cluster yet, or belongs to another one.
            return Admission::Busy;
        }
        let replica = self.shared.replicas.get_or_create(header.fence.partition);
        if !replica.would_accept_snapshot(&header) {
            return Admission::Obsolete;
        }
        // Several copies at once could share the reserve so that none of them fits.
        if self.shared.capacity.is_full()
            && (replica.is_empty() || self.shared.transfers.is_expecting_any(self.now()))
        {
            return Admission::Busy;
        }
        replica.handle_left_behind();
        self.shared.transfers.admit(self.now(), from, &header)
    }

    /// Queues a state snapshot and handles the receiver's answer.
    pub(super) fn send_state_snapshot(
        &self,
        replica: &Arc<LocalReplica>,
        to: NodeName,
        header: StateSnapshotHeader,
    ) {
        if replica.primary_status().borrow().fence == Some(header.fence) {
            let startable = self.shared.transfers.handle_requested(self.now(), to, header);
            return self.start_transfers(startable);
        }
        // Another primary requests it and can't open its partition before it has it.
        let handover = Handover { partition: replica.partition, from: self.shared.me.clone(), to };
        if !self.shared.transfers.handle_fetched(self.now(), &handover) {
            return;
        }
        let this = self.clone();
        let replica = Arc::clone(replica);
        self.spawn(async move {
            let _permit = this.shared.transfers.urgent_permits.acquire().await;
            let sent = this.send_state(&replica, &handover, header, Purpose::Takeover).await;
            this.shared.transfers.handle_fetch_ended(&handover);
            if let Err(why) = sent {
                tracing::debug!(
                    partition = %handover.partition, to = %handover.to, error = %why,
                    "state snapshot not sent"
                );
            }
        });
    }

    /// Starts the transfers that may begin now.
    pub(super) fn start_transfers(&self, startable: Vec<Handover>) {
        for handover in startable {
            let Some(header) = self.shared.transfers.header(&handover) else { continue };
            let transfer =
                OutgoingTransfer { replication: self.clone(), handover, header, holds_place: true };
            self.spawn(transfer.run());
        }
    }

    /// Removes waiting transfers that are no longer needed.
    pub(super) fn drop_unneeded_transfers(&self) {
        self.shared.transfers.retain(self.now(), |handover, header| {
            self.replica(handover.partition)
                .is_some_and(|replica| replica.must_send_snapshot(&header.fence, &handover.to))
        });
    }

    /// Asks the receiver whether it has room for a state now.
    async fn request_admission(
        &self,
        to: &NodeName,
        header: StateSnapshotHeader,
    ) -> Result<Admission, TransferError> {
        match self.shared.peers.ask(to, ReplicaRequest::Admit(header), ADMIT_WITHIN).await? {
            ReplicaRequestReply::Admission(admission) => Ok(admission),
            _ => Err(TransferError::InvalidReply),
        }
    }
}

/// One transfer that may run. If it is dropped before its end, it has failed. That includes a panic in the worker's own
/// code while it serialises its state.
struct OutgoingTransfer {
    replication: Replication,
    handover: Handover,
    header: StateSnapshotHeader,
    /// True while it occupies one of the places for running transfers.
    holds_place: bool,
}

impl OutgoingTransfer {
    async fn run(mut self) {
        let this = self.replication.clone();
        let Some(replica) = this.replica(self.handover.partition) else { return };
        if !replica.must_send_snapshot(&self.header.fence, &self.handover.to) {
            return;
        }
        let partition = self.handover.partition;
        let to = self.handover.to.clone();
        let sent = match this.request_admission(&to, self.header).await {
            Ok(Admission::Admitted) => {
                this.send_state(&replica, &self.handover, self.header, Purpose::CatchUp).await
            }
            Ok(Admission::Busy) => return self.retry_later().await,
            Ok(Admission::Obsolete) => Err(TransferError::NotNeeded),
            Err(why) => Err(why),
        };
        match sent {
            Ok(Some(reply)) => {
                tracing::debug!(%partition, %to, "state snapshot sent");
                // The place must be free before the answer may request the next transfer.
                self.free_place(false);
                this.drive(&replica, |out| replica.handle_reply(this.now(), reply, out));
            }
            Ok(None) => tracing::debug!(%partition, %to, "state snapshot sent, the receiver did not reply"),
            Err(why @ TransferError::OlderReceiver) => {
                tracing::error!(%partition, %to, error = %why, "state snapshot not sent");
                tokio::time::sleep(ADMIT_WITHIN).await;
            }
            Err(why @ TransferError::Unwritable(_)) => {
                tracing::error!(
                    %partition, %to, error = %why,
                    "replica state cannot be serialised, state snapshot not sent"
                );
            }
            Err(why) => tracing::debug!(%partition, %to, error = %why, "state snapshot not sent"),
        }
    }

    /// Frees the place for other transfers, and queues this one again after [`RETRY_WAIT`].
    async fn retry_later(mut self) {
        self.free_place(true);
        tokio::time::sleep(RETRY_WAIT).await;
        let this = &self.replication;
        this.start_transfers(this.shared.transfers.handle_retry_due(this.now(), &self.handover));
    }

    fn free_place(&mut self, is_retried: bool) {
        self.holds_place = false;
        let this = &self.replication;
        let startable =
            this.shared.transfers.handle_send_ended(this.now(), &self.handover, &self.header, is_retried);
        this.start_transfers(startable);
    }
}

impl Drop for OutgoingTransfer {
    fn drop(&mut self) {
        // A node that stops starts no further transfers, and it may have no runtime.
        let is_stopping = self.replication.shared.stopping.is_cancelled();
        if !self.holds_place || is_stopping || tokio::runtime::Handle::try_current().is_err() {
            return;
        }
        self.free_place(false);
        // The primary decides again what the replica needs.
        if let Some(replica) = self.replication.replica(self.handover.partition) {
            let mut out = ReplicaActions::default();
            let fence = &self.header.fence;
            let to = &self.handover.to;
            replica.handle_state_snapshot_failed(self.replication.now(), fence, to, &mut out);
            self.replication.perform(&replica, out);
        }
    }
}
