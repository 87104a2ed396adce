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
//! queue, because its partition isn't served until it has the log. All states and backlogs leave in bursts that
//! [`pacing`] fits to the link.

pub(in crate::partitions) mod compress;
pub(super) mod frames;
mod listing;
mod pacing;
pub(super) mod peer_queue;
pub(super) mod schedule;

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::{broadcast, oneshot};
use tokio::time::Instant;
use tumen_core::ids::NodeName;
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::replication::wire::{Reply as CopyReply, StateSnapshotHeader};
use tumen_core::partitions::transfers::messages::{Admission, ReplicaRequest, ReplicaRequestReply};
use tumen_core::partitions::transfers::window::BurstWindow;
use tumen_core::partitions::transfers::{Allowance, Handover};

use self::compress::CompressionStats;
use self::frames::{ReplyFrame, ReplySlot};
use self::schedule::TransferEvent;
use super::leadership::local_replica::{LocalReplica, ReplicaActions};
use super::leadership::state::StateError;
use super::shared::Replication;
use super::state_parts::StateParts;
use crate::codec::{self, STATE_LEN_MAX};
use crate::task;
use crate::transport::{
    BulkStream, CHUNK_LEN_MAX, DATA_LEN_MAX, IncomingRequest, LaneError, Serve, ServeBulk, Service,
};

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
            let (now, from) = (self.now(), incoming.from().clone());
            let mut replies = Vec::with_capacity(requests.len());
            let mut awaited = Vec::new();
            let mut changed = Vec::with_capacity(requests.len());
            for request in requests {
                if !self.shared.replicas.is_of_this_side(request.fence()) {
                    // The primary repeats its request, and both may be on the same side by then.
                    continue;
                }
                let replica = self.shared.replicas.get_or_create(request.fence().partition);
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

    /// Sends a question about its replicas to another node.
    pub(super) async fn request_replica(
        &self,
        to: &NodeName,
        request: ReplicaRequest,
        within: Duration,
    ) -> Result<ReplicaRequestReply, LaneError> {
        let encode = |buffer: &mut BytesMut| {
            codec::encode_into(&request, buffer).expect("a question is small and encodable");
        };
        let reply = self.shared.transport.call(to, Service::Handover, within, encode).await?;
        codec::decode(&reply, DATA_LEN_MAX).map_err(|error| {
            tracing::warn!(from = %to, %error, "malformed reply to a replica request dropped");
            LaneError::Unanswered
        })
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
        if self.is_full() && replica.is_empty() {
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
        let (this, replica) = (self.clone(), Arc::clone(replica));
        task::spawn(self.shared.stopping.clone().run_until_cancelled_owned(async move {
            let _permit = this.shared.transfers.urgent_permits.acquire().await;
            let sent = this.send_state(&replica, &handover, header, Purpose::Takeover).await;
            this.shared.transfers.handle_fetch_ended(&handover);
            if let Err(why) = sent {
                tracing::debug!(
                    partition = %handover.partition, to = %handover.to, error = %why,
                    "state snapshot not sent"
                );
            }
        }));
    }

    /// Starts the transfers that may begin now.
    pub(super) fn start_transfers(&self, startable: Vec<Handover>) {
        for handover in startable {
            let Some(header) = self.shared.transfers.header(&handover) else { continue };
            let transfer =
                OutgoingTransfer { replication: self.clone(), handover, header, holds_place: true };
            let stopping = self.shared.stopping.clone();
            task::spawn(stopping.run_until_cancelled_owned(transfer.run()));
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
        match self.request_replica(to, ReplicaRequest::Admit(header), ADMIT_WITHIN).await? {
            ReplicaRequestReply::Admission(admission) => Ok(admission),
            _ => Err(TransferError::InvalidReply),
        }
    }

    /// Serialises a state and sends it.
    async fn send_state(
        &self,
        replica: &Arc<LocalReplica>,
        handover: &Handover,
        mut header: StateSnapshotHeader,
        purpose: Purpose,
    ) -> Result<Option<CopyReply<Bytes>>, TransferError> {
        purpose.check_needed(replica, &header.fence, &handover.to)?;
        // The log may be cut as soon as the state is serialised.
        replica.keep_log_for(&header.fence, &handover.to, None);
        let (position, state) = self.serialise_state(replica, |parts| parts).await?;
        replica.keep_log_for(&header.fence, &handover.to, Some((position, state.len())));
        // This state is newer than the last saved one, and it is committed too.
        header.position = position;
        let len = state.len() as u64;
        let started_at = Instant::now();
        self.shared.transfers.publish(TransferEvent::Started { handover: handover.clone(), bytes: len });
        let mut done = 0;
        let sent = self.send_chunks(replica, handover, header, state, purpose, &mut done).await;
        let failure = sent.as_ref().err().map(ToString::to_string);
        let took = started_at.elapsed();
        self.shared.transfers.publish(TransferEvent::Finished {
            handover: handover.clone(),
            bytes: done,
            took,
            failed: failure,
        });
        sent
    }

    async fn send_chunks(
        &self,
        replica: &Arc<LocalReplica>,
        handover: &Handover,
        header: StateSnapshotHeader,
        state: StateParts,
        purpose: Purpose,
        done: &mut u64,
    ) -> Result<Option<CopyReply<Bytes>>, TransferError> {
        let transfers = &self.shared.transfers;
        let (parts, uncompressed_len) =
            compress::pack_parts(state, transfers.layout(), &transfers.compression).await;
        let len = parts.len() as u64;
        let transfer_header: TransferHeader = (header, len, uncompressed_len);
        let opening =
            self.shared.transport.open_bulk(&handover.to, Service::Handover, codec::encode(&transfer_header));
        let mut sink = opening.await?;
        transfers.handle_send_progress(handover, 0, len);
        transfers.meters().handle_state(self.now(), &handover.to, len);
        let mut window = BurstWindow::default();
        let mut burst_left = window.burst_len();
        for mut bytes in parts.0 {
            while !bytes.is_empty() {
                if burst_left == 0 {
                    self.finish_burst(&handover.to, &mut window).await;
                    burst_left = window.burst_len();
                }
                let mut chunk_len = bytes.len().min(CHUNK_LEN_MAX).min(burst_left);
                if purpose == Purpose::CatchUp {
                    chunk_len = chunk_len.min(self.wait_for_bandwidth(chunk_len).await);
                }
                purpose.check_needed(replica, &header.fence, &handover.to)?;
                sink.send(bytes.split_to(chunk_len)).await?;
                burst_left -= chunk_len;
                *done += chunk_len as u64;
                transfers.handle_send_progress(handover, *done, len);
                transfers.meters().handle_sent(self.now(), &handover.to, chunk_len as u64);
            }
        }
        let reply = sink.finish().await?;
        codec::decode_body(&reply).map_err(|_| TransferError::InvalidReply)
    }

    /// Waits until the bandwidth limit allows further bytes. Returns how many of `wanted` may leave.
    async fn wait_for_bandwidth(&self, wanted: usize) -> usize {
        loop {
            let now = self.now();
            match self.shared.transfers.take_bandwidth(now, wanted) {
                Allowance::Now(bytes) => return usize::try_from(bytes).unwrap_or(wanted).max(1),
                Allowance::At(at) => tokio::time::sleep(at.since(now)).await,
            }
        }
    }

    /// Receives a state snapshot and answers the sender.
    async fn receive_state_snapshot(&self, mut stream: BulkStream) -> Result<(), String> {
        let (header, len, uncompressed_len): TransferHeader =
            codec::decode(stream.header(), CHUNK_LEN_MAX).map_err(|error| error.to_string())?;
        if len > STATE_LEN_MAX as u64 {
            return Err(format!("it has {len} bytes, at most {STATE_LEN_MAX} are accepted"));
        }
        if !self.shared.replicas.is_of_this_side(&header.fence) {
            return Err("it belongs to another side of the cluster".to_owned());
        }
        let (partition, from) = (header.fence.partition, stream.from().node.clone());
        let handover = Handover { partition, from, to: self.shared.me.clone() };
        let mut incoming = IncomingTransfer::begin(self, handover, len);
        let mut bytes = BytesMut::with_capacity(len as usize);
        while let Some(chunk) = stream.next().await {
            let chunk = chunk.map_err(|error| error.to_string())?;
            if bytes.len() + chunk.len() > len as usize {
                return Err("it is longer than announced".to_owned());
            }
            bytes.extend_from_slice(&chunk);
            incoming.record_progress(bytes.len() as u64);
        }
        if bytes.len() as u64 != len {
            return Err(format!("only {} of {len} bytes arrived", bytes.len()));
        }
        let state = compress::unpack(bytes.freeze(), uncompressed_len).await?;
        let answer = self.install_state_snapshot(header, state).await?;
        incoming.failure = None;
        let mut reply = BytesMut::new();
        codec::encode_body_into(&answer, &mut reply).map_err(|error| error.to_string())?;
        stream.reply(reply.freeze());
        Ok(())
    }

    /// Installs a complete state snapshot and returns the answer. With a disk, the state is written first.
    async fn install_state_snapshot(
        &self,
        header: StateSnapshotHeader,
        bytes: Bytes,
    ) -> Result<Option<CopyReply<Bytes>>, String> {
        let partition = header.fence.partition;
        if !self.shared.replicas.is_confirmed() {
            return Err("this node does not know its cluster yet".to_owned());
        }
        let record = match &self.shared.disk {
            Some(disk) => {
                let written = disk.write_state(partition, bytes.clone()).await;
                Some(written.map_err(|error| error.to_string())?)
            }
            None => None,
        };
        let replica = self.shared.replicas.get_or_create(partition);
        let (now, moved_replica) = (self.now(), Arc::clone(&replica));
        // Decoding a large state takes long.
        let installing = task::spawn_blocking(move || {
            let mut out = ReplicaActions::default();
            let answer = moved_replica.handle_state_snapshot(now, header, bytes, record, &mut out);
            (answer, out)
        });
        let (answer, out) = installing.await.map_err(|why| why.to_string())?;
        self.perform(&replica, out);
        let Some(answer) = answer.map_err(|why| why.to_string())? else { return Ok(None) };
        let Some(after) = answer.after else { return Ok(Some(answer.reply)) };
        let (slot, written) = oneshot::channel();
        match replica.hold_reply(after, ReplySlot::Single(slot), answer.reply) {
            Some((_, reply)) => Ok(Some(reply)),
            None => written.await.map(Some).map_err(|_| "the disk failed".to_owned()),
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
        let (partition, to) = (self.handover.partition, self.handover.to.clone());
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
                let mut out = ReplicaActions::default();
                replica.handle_reply(this.now(), reply, &mut out);
                this.perform(&replica, out);
            }
            Ok(None) => tracing::debug!(%partition, %to, "state snapshot sent, the receiver did not reply"),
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
            let (fence, to) = (&self.header.fence, &self.handover.to);
            replica.handle_state_snapshot_failed(self.replication.now(), fence, to, &mut out);
            self.replication.perform(&replica, out);
        }
    }
}

/// One incoming transfer. Dropping it records its end, successful or not.
struct IncomingTransfer<'a> {
    replication: &'a Replication,
    handover: Handover,
    len: u64,
    done: u64,
    started_at: Instant,
    failure: Option<&'static str>,
}

impl<'a> IncomingTransfer<'a> {
    fn begin(replication: &'a Replication, handover: Handover, len: u64) -> Self {
        let transfers = &replication.shared.transfers;
        transfers.handle_receive_started(replication.now(), &handover);
        transfers.handle_receive_progress(&handover, 0, len);
        transfers.publish(TransferEvent::Started { handover: handover.clone(), bytes: len });
        let failure = Some("it did not arrive completely, or was rejected");
        Self { replication, handover, len, done: 0, started_at: Instant::now(), failure }
    }

    fn record_progress(&mut self, done: u64) {
        self.done = done;
        self.replication.shared.transfers.handle_receive_progress(&self.handover, done, self.len);
    }
}

impl Drop for IncomingTransfer<'_> {
    fn drop(&mut self) {
        let transfers = &self.replication.shared.transfers;
        transfers.handle_receive_ended(self.replication.now(), &self.handover);
        transfers.publish(TransferEvent::Finished {
            handover: self.handover.clone(),
            bytes: self.done,
            took: self.started_at.elapsed(),
            failed: self.failure.map(str::to_owned),
        });
    }
}

impl ServeBulk for Replication {
    fn serve_bulk(&self, stream: BulkStream) {
        let this = self.clone();
        task::spawn(self.shared.stopping.clone().run_until_cancelled_owned(async move {
            let from = stream.from().clone();
            if let Err(why) = this.receive_state_snapshot(stream).await {
                tracing::warn!(%from, error = why, "received state snapshot rejected");
            }
        }));
    }
}
