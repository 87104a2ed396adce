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
//! [`Transfers`] decides when a state may be sent. A new primary that fetches the newest log doesn't queue, because its
//! partition isn't served until it has the log. All states and missing entries are sent in bursts, which [`Peers`]
//! sizes to fit the link. [`sending`] and [`receiving`] carry a state, and [`kept`] lets an interrupted transfer
//! resume.

pub(crate) mod compress;
pub(super) mod frame_receiver;
pub(super) mod frames;
pub(super) mod kept;
pub(super) mod listing;
pub(super) mod peer_queue;
pub(super) mod receiving;
pub(super) mod schedule;
mod sending;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tumen_core::ids::NodeName;
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::replication::Primary;
use tumen_core::partitions::replication::wire::StateSnapshotHeader;
use tumen_core::partitions::transfers::Handover;
use tumen_core::partitions::transfers::messages::{ReplicaRequest, ReplicaRequestReply, TransferDecision};

use self::kept::KeptCopies;
use self::schedule::Transfers;
use super::leadership::state::StateError;
use super::local_node::LocalNode;
use super::peers::Peers;
use super::perform::Perform;
use super::replica::LocalReplica;
use super::replica_table::ReplicaTable;
use crate::transport::LaneError;

/// Header of a state in one piece. Other versions read its fields by their order.
#[derive(Serialize, Deserialize)]
struct TransferHeader {
    snapshot: StateSnapshotHeader,
    /// Number of bytes that follow.
    len: u64,
    /// `None`: they are not compressed.
    uncompressed_len: Option<u64>,
}

/// Maximum wait for the receiver's permission.
const ADMIT_WITHIN: Duration = Duration::from_secs(2);
/// Delay before the next attempt if the receiver has no capacity.
const RETRY_WAIT: Duration = Duration::from_millis(50);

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
            Self::Takeover => replica.sealed_fence() == *fence,
        };
        if is_needed { Ok(()) } else { Err(TransferError::NotNeeded) }
    }
}

/// Sends state snapshots when [`Transfers`] allows it.
pub(super) struct StateSender {
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    peers: Arc<Peers>,
    transfers: Arc<Transfers>,
    kept_copies: Arc<KeptCopies>,
}

impl StateSender {
    pub(super) fn new(
        local: &Arc<LocalNode>,
        replicas: &Arc<ReplicaTable>,
        peers: &Arc<Peers>,
        transfers: &Arc<Transfers>,
        kept_copies: &Arc<KeptCopies>,
    ) -> Self {
        Self {
            local: Arc::clone(local),
            replicas: Arc::clone(replicas),
            peers: Arc::clone(peers),
            transfers: Arc::clone(transfers),
            kept_copies: Arc::clone(kept_copies),
        }
    }

    /// Queues a state snapshot, and handles the receiver's response.
    pub(super) fn send_state_snapshot(
        self: &Arc<Self>,
        driver: &impl Perform,
        replica: &Arc<LocalReplica>,
        to: NodeName,
        header: StateSnapshotHeader,
    ) {
        if replica.primary_status().borrow().fence == Some(header.fence) {
            let startable = self.transfers.handle_requested(self.local.now(), to, header);
            return self.start_transfers(driver, startable);
        }

        // Another primary requests it and can't open its partition before it has it.
        let handover = Handover { partition: replica.partition, from: self.local.me.clone(), to };
        if !self.transfers.handle_fetched(self.local.now(), &handover) {
            return;
        }

        let this = Arc::clone(self);
        let driver = driver.clone();
        let replica = Arc::clone(replica);
        self.local.spawn(async move {
            let _permit = this.transfers.urgent_permits.acquire().await;
            let sent = this.send_state(&driver, &replica, &handover, header, Purpose::Takeover).await;
            this.transfers.handle_fetch_ended(&handover);
            if let Err(err) = sent {
                tracing::debug!(
                    partition = %handover.partition, to = %handover.to, error = %err,
                    "state snapshot not sent"
                );
            }
        });
    }

    /// Starts the transfers that may begin now.
    pub(super) fn start_transfers(self: &Arc<Self>, driver: &impl Perform, startable: Vec<Handover>) {
        for handover in startable {
            let Some(header) = self.transfers.header(&handover) else { continue };
            let transfer = OutgoingTransfer {
                sender: Arc::clone(self),
                driver: driver.clone(),
                handover,
                header,
                holds_slot: true,
            };
            self.local.spawn(transfer.run());
        }
    }

    /// Removes waiting transfers that are no longer needed.
    pub(super) fn drop_unneeded_transfers(&self) {
        self.transfers.retain(self.local.now(), |handover, header| {
            self.replicas
                .get(handover.partition)
                .is_some_and(|replica| replica.must_send_snapshot(&header.fence, &handover.to))
        });
    }

    /// Checks with the receiver whether it has capacity for a state now.
    async fn request_admission(
        &self,
        to: &NodeName,
        header: StateSnapshotHeader,
    ) -> Result<TransferDecision, TransferError> {
        match self.peers.ask(to, ReplicaRequest::Admit(header), ADMIT_WITHIN).await? {
            ReplicaRequestReply::Admission(admission) => Ok(admission),
            _ => Err(TransferError::InvalidReply),
        }
    }
}

/// One transfer that may run. If it is dropped before its end, it has failed. That includes a panic in the worker's own
/// code while it serialises its state.
struct OutgoingTransfer<P: Perform> {
    sender: Arc<StateSender>,
    driver: P,
    handover: Handover,
    header: StateSnapshotHeader,
    /// True while this occupies one of the slots for running transfers.
    holds_slot: bool,
}

impl<P: Perform> OutgoingTransfer<P> {
    async fn run(mut self) {
        let this = Arc::clone(&self.sender);
        let Some(replica) = this.replicas.get(self.handover.partition) else { return };
        if !replica.must_send_snapshot(&self.header.fence, &self.handover.to) {
            return;
        }

        if this.transfers.must_yield(this.local.now(), &self.handover) {
            return self.retry_later().await;
        }

        let partition = self.handover.partition;
        let to = self.handover.to.clone();
        let sent = match this.request_admission(&to, self.header).await {
            Ok(TransferDecision::Admitted) => {
                this.send_state(&self.driver, &replica, &self.handover, self.header, Purpose::CatchUp).await
            }
            Ok(TransferDecision::Busy) => return self.retry_later().await,
            Ok(TransferDecision::Obsolete) => Err(TransferError::NotNeeded),
            Err(err) => Err(err),
        };

        match sent {
            Ok(Some(reply)) => {
                tracing::debug!(%partition, %to, "state snapshot sent");
                // Free the slot first, because the response may request the next transfer.
                self.free_slot(false);
                self.driver.drive(&replica, |out| replica.handle_reply(this.local.now(), reply, out));
            }
            Ok(None) => tracing::debug!(%partition, %to, "state snapshot sent, the receiver did not reply"),
            Err(err @ TransferError::Unwritable(_)) => {
                tracing::error!(
                    %partition, %to, error = %err,
                    "replica state cannot be serialised, state snapshot not sent"
                );
            }
            Err(err) => tracing::debug!(%partition, %to, error = %err, "state snapshot not sent"),
        }
    }

    /// Frees the slot for other transfers, and queues this one again after [`RETRY_WAIT`].
    async fn retry_later(mut self) {
        self.free_slot(true);
        tokio::time::sleep(RETRY_WAIT).await;
        let this = &self.sender;
        this.start_transfers(&self.driver, this.transfers.handle_retry_due(this.local.now(), &self.handover));
    }

    fn free_slot(&mut self, is_retried: bool) {
        self.holds_slot = false;
        let this = &self.sender;
        let startable =
            this.transfers.handle_send_ended(this.local.now(), &self.handover, &self.header, is_retried);
        this.start_transfers(&self.driver, startable);
    }
}

impl<P: Perform> Drop for OutgoingTransfer<P> {
    fn drop(&mut self) {
        // A node that stops starts no further transfers, and it may have no runtime.
        let is_stopping = self.sender.local.stopping.is_cancelled();
        if !self.holds_slot || is_stopping || tokio::runtime::Handle::try_current().is_err() {
            return;
        }
        self.free_slot(false);
        // The primary decides again what the replica needs.
        if let Some(replica) = self.sender.replicas.get(self.handover.partition) {
            let now = self.sender.local.now();
            let event =
                |logic: &mut Primary<Bytes>| logic.handle_state_snapshot_failed(now, &self.handover.to);
            self.driver.drive(&replica, |out| replica.tell_primary_of(&self.header.fence, out, event));
        }
    }
}
