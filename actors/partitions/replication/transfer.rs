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
//! queue, because its partition isn't served until it has the log.

pub(in crate::partitions) mod compress;
pub(super) mod frames;
pub(super) mod schedule;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, broadcast, oneshot};
use tokio::time::Instant;
use tumen_core::ids::{NodeName, PartitionId};
use tumen_core::partitions::replication::wire::{Reply as CopyReply, Request, StateSnapshotHeader};
use tumen_core::partitions::transfers::messages::{Admission, ReplicaRequest, ReplicaRequestReply, Shown};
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

/// Approximate limits in bytes: entries of one partition in a frame, and all entries of a frame.
const BATCH_LEN_MAX: usize = 256 << 10;
const FRAME_LEN_MAX: usize = 1 << 20;
/// Maximum number of one partition's entries in a frame.
const BATCH_ENTRIES_MAX: usize = 4096;
/// Maximum wait for the answer to a frame.
const FRAME_WITHIN: Duration = Duration::from_secs(2);
/// Maximum number of frames to one node that wait for their answers.
const FRAMES_MAX: usize = 16;
/// Maximum number of messages that wait for one node. Further ones are dropped, and the state machine repeats them.
const WAITING_MAX: usize = 1 << 16;
/// Maximum wait for another node's list of transfers.
const TRANSFERS_WITHIN: Duration = Duration::from_secs(2);
/// Maximum wait for the receiver's permission.
const ADMIT_WITHIN: Duration = Duration::from_secs(2);
/// Pause before the next try if the receiver has no room.
const RETRY_WAIT: Duration = Duration::from_millis(50);

/// Messages to the replicas of one other node. Those of all partitions share frames.
pub(super) struct PeerQueue {
    node: NodeName,
    waiting: Mutex<WaitingMessages>,
    wake: Notify,
    frames: Arc<Semaphore>,
}

#[derive(Default)]
struct WaitingMessages {
    requests: Vec<Request<Bytes>>,
    /// Replicas with entries for the node, in the order of their arrival, and the index of each.
    ready: Vec<Arc<LocalReplica>>,
    ready_at: foldhash::HashMap<PartitionId, usize>,
}

impl PeerQueue {
    pub(super) fn new(node: NodeName) -> Self {
        let frames = Arc::new(Semaphore::new(FRAMES_MAX));
        Self { node, waiting: Mutex::default(), wake: Notify::new(), frames }
    }

    fn with<T>(&self, act: impl FnOnce(&mut WaitingMessages) -> T) -> T {
        act(&mut self.waiting.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Queues one message.
    pub(super) fn send(&self, request: Request<Bytes>) {
        self.with(|waiting| {
            if waiting.requests.len() < WAITING_MAX {
                waiting.requests.push(request);
            }
        });
        self.wake.notify_one();
    }

    /// Queues a partition whose entries wait for the node.
    pub(super) fn queue_entries(&self, replica: &Arc<LocalReplica>) {
        let is_first = self.with(|WaitingMessages { ready, ready_at, .. }| {
            let (len, replica) = (ready.len(), Arc::clone(replica));
            match ready.get_mut(*ready_at.entry(replica.partition).or_insert(len)) {
                Some(queued) => *queued = replica,
                None => ready.push(replica),
            }
            len == 0
        });
        if is_first {
            self.wake.notify_one();
        }
    }

    /// Waits until there are messages to send.
    async fn wait_for_messages(&self) {
        self.wake.notified().await;
    }

    /// Takes all queued messages and partitions.
    fn take(&self) -> (Vec<Request<Bytes>>, Vec<Arc<LocalReplica>>) {
        self.with(|waiting| {
            waiting.ready_at.clear();
            (std::mem::take(&mut waiting.requests), waiting.ready.split_off(0))
        })
    }
}

impl Replication {
    /// Sends the messages that wait for one node.
    pub(super) async fn run_peer_queue(&self, peer_queue: &Arc<PeerQueue>) {
        loop {
            peer_queue.wait_for_messages().await;
            // Tasks that are about to append further entries run first, so that these travel in the same frame.
            tokio::task::yield_now().await;
            loop {
                let Ok(permit) = Arc::clone(&peer_queue.frames).acquire_owned().await else { return };
                let (requests, ready) = peer_queue.take();
                if requests.is_empty() && ready.is_empty() {
                    break;
                }
                // The other node answers these requests only after its disk has written, in every mode. So they get a
                // frame of their own, and no other answer waits for them.
                let needs_disk = |request: &Request<Bytes>| !matches!(request, Request::Append { .. });
                let (disk_requests, mut requests): (Vec<_>, Vec<_>) =
                    requests.into_iter().partition(needs_disk);
                let mut permit = Some(permit);
                if !disk_requests.is_empty() {
                    self.send_frame(&peer_queue.node, &disk_requests, permit.take());
                }
                let now = self.now();
                let mut len = 0;
                let mut sent = Vec::with_capacity(ready.len());
                requests.reserve(ready.len());
                for replica in ready {
                    if len >= FRAME_LEN_MAX {
                        peer_queue.queue_entries(&replica);
                        continue;
                    }
                    let Some((request, more)) =
                        replica.take_batch(now, &peer_queue.node, BATCH_ENTRIES_MAX, BATCH_LEN_MAX)
                    else {
                        continue;
                    };
                    if let Request::Append { entries, .. } = &request {
                        len += entries.iter().map(|entry| entry.wire_len()).sum::<usize>();
                    }
                    requests.push(request);
                    if more {
                        peer_queue.queue_entries(&replica);
                    }
                    sent.push(replica);
                }
                if requests.is_empty() || !self.write_journal(&sent) {
                    continue;
                }
                if permit.is_none() {
                    permit = Arc::clone(&peer_queue.frames).acquire_owned().await.ok();
                }
                self.send_frame(&peer_queue.node, &requests, permit);
            }
        }
    }

    fn send_frame(&self, node: &NodeName, requests: &[Request<Bytes>], permit: Option<OwnedSemaphorePermit>) {
        let (receiver, by) = (self.clone(), node.clone());
        let encode = |buffer: &mut BytesMut| {
            requests.iter().for_each(|request| frames::put_request(buffer, request));
        };
        self.shared.transport.request(node, Service::Replication, FRAME_WITHIN, encode, move |answer| {
            drop(permit);
            receiver.handle_replies(&by, answer);
        });
    }

    /// Handles the answer to a frame. Without an answer, the state machine repeats its messages.
    fn handle_replies(&self, by: &NodeName, answer: Result<Bytes, LaneError>) {
        let Ok(bytes) = answer else { return };
        let replies = match frames::take_replies(by, bytes) {
            Ok(replies) => replies,
            Err(error) => return tracing::warn!(from = %by, %error, "malformed replication reply dropped"),
        };
        let now = self.now();
        for reply in replies {
            let Some(replica) = self.replica(reply.fence().partition) else { continue };
            let mut out = ReplicaActions::default();
            replica.handle_reply(now, reply, &mut out);
            self.perform(&replica, out);
        }
    }
}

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

    /// State snapshots that this node sends or receives.
    pub fn local_transfers(&self) -> Vec<Shown> {
        self.shared.transfers.list(self.now())
    }

    /// State snapshots between these nodes, each listed once, and the nodes that did not answer.
    pub async fn transfers_of(&self, nodes: &[NodeName]) -> (Vec<Shown>, Vec<NodeName>) {
        let requests = nodes.iter().map(|node| async move {
            if *node == self.shared.me {
                return (node, Some(self.local_transfers()));
            }
            match self.request_replica(node, ReplicaRequest::ListTransfers, TRANSFERS_WITHIN).await {
                Ok(ReplicaRequestReply::Transfers(transfers)) => (node, Some(transfers)),
                Ok(_) | Err(_) => (node, None),
            }
        });
        let lists = futures_util::future::join_all(requests).await;
        let silent: Vec<NodeName> = lists
            .iter()
            .filter(|(_, transfers)| transfers.is_none())
            .map(|(node, _)| (*node).clone())
            .collect();
        let mut all = Vec::new();
        for (node, transfers) in lists {
            // A sender also lists the transfers that wait. A receiver's list counts only if the sender did not answer.
            let mut transfers = transfers.unwrap_or_default();
            transfers.retain(|transfer| {
                transfer.handover.from == *node || silent.contains(&transfer.handover.from)
            });
            all.extend(transfers);
        }
        all.sort();
        (all, silent)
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
        let (this, replica) = (self.clone(), Arc::clone(replica));
        task::spawn(self.shared.stopping.clone().run_until_cancelled_owned(async move {
            let Ok(_permit) = Arc::clone(&this.shared.transfers.urgent_permits).acquire_owned().await else {
                return;
            };
            let handover = Handover { partition: replica.partition, from: this.shared.me.clone(), to };
            if let Err(why) = this.send_state(&replica, &handover, header, false).await {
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

    /// Serialises a state and sends it. `is_paced`: the bandwidth limit of this node applies.
    async fn send_state(
        &self,
        replica: &Arc<LocalReplica>,
        handover: &Handover,
        mut header: StateSnapshotHeader,
        is_paced: bool,
    ) -> Result<Option<CopyReply<Bytes>>, TransferError> {
        let (position, state) = self.serialise_state(replica, |parts| parts).await?;
        // This state is newer than the last saved one, and it is committed too.
        header.position = position;
        let len = state.len() as u64;
        let started_at = Instant::now();
        self.shared.transfers.publish(TransferEvent::Started { handover: handover.clone(), bytes: len });
        let mut done = 0;
        let sent = self.send_chunks(replica, handover, header, state, is_paced, &mut done).await;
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
        is_paced: bool,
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
        self.shared.transfers.handle_send_progress(handover, 0, len);
        for mut bytes in parts.0 {
            while !bytes.is_empty() {
                let mut chunk_len = bytes.len().min(CHUNK_LEN_MAX);
                if is_paced {
                    chunk_len = chunk_len.min(self.wait_for_bandwidth(chunk_len).await);
                    if !replica.must_send_snapshot(&header.fence, &handover.to) {
                        return Err(TransferError::NotNeeded);
                    }
                }
                sink.send(bytes.split_to(chunk_len)).await?;
                *done += chunk_len as u64;
                self.shared.transfers.handle_send_progress(handover, *done, len);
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
        let installing = tokio::task::spawn_blocking(move || {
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
            Ok(Admission::Admitted) => this.send_state(&replica, &self.handover, self.header, true).await,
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
