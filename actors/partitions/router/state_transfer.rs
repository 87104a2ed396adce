//! Sends the states that this node had in a previous cluster to the primaries of the next cluster, which merge them.
//!
//! ```text
//!  states ─ 4 at a time ─▶ table ─┬─ primary is here ─▶ mailbox ──────────────────────────────────┬─▶ merged
//!             ▲                   └─ elsewhere ─▶ chunks, on a connection of their own ─▶ mailbox ┘
//!             └──────────── not ready, moved, cut off, overloaded, lost: sent again later ◀───────┘
//! ```
//!
//! Merging a state a second time changes nothing. So a transfer with an unknown outcome is simply retried.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout};
use tumen_core::backoff::Backoff;
use tumen_core::ids::{Kind, NodeBoot, NodeName, PartitionId, Version};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::request::CallError;

use super::call_error_of;
use super::receiving::{Receiver, deliver};
use super::routes::Routes;
use crate::calls::delivery::{AttemptOutcome, Delivery};
use crate::calls::merging::{self, MergeCounters};
use crate::codec::{self, STATE_LEN_MAX};
use crate::replication::transfer::compress::{self, CompressionCounters};
use crate::task;
use crate::transport::{BulkStream, CHUNK_LEN_MAX, ServeBulk, Service, Transport};

/// Number of states that one node sends at a time.
const SENDS_MAX: usize = 4;
/// Number of states that one node receives concurrently. It rejects further states, and their senders retry later.
const RECEIVES_MAX: usize = 8;
/// Maximum wait for the next chunk of a state.
const CHUNK_WITHIN: Duration = Duration::from_secs(10);
/// Maximum time that a state waits in its worker's mailbox.
const MAILBOX_WITHIN: Duration = Duration::from_secs(30);
/// Maximum time that the sender waits for the response after the last chunk.
const REPLY_WITHIN: Duration = Duration::from_secs(60);
/// Waits before a state is sent again.
const RESEND_WAITS: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));

/// Header of a transfer: fence and kind of the worker, number of bytes that follow, and, if they are compressed, the
/// uncompressed length.
type TransferHeader = (Fence, Kind, u64, Option<u64>);

/// The response to a transfer: the number of changes that the merge has made.
type MergeResult = Result<u64, CallError>;

/// Results of [`Router::transfer_states`](super::Router::transfer_states).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateTransferReport {
    /// Number of merged states. All that they held is in the cluster now.
    pub merged: usize,
    /// Number of changes that all these merges made together.
    pub changes: u64,
    /// Number of states that can never be merged. Each is logged as an error.
    pub dropped: usize,
}

/// Sends this node's states.
pub(super) struct StateSender {
    me: NodeBoot,
    routes: Arc<Routes>,
    receiver: Arc<Receiver>,
    transport: Transport,
    merge_counters: MergeCounters,
    compression: CompressionCounters,
}

/// Receives the states of other nodes.
pub(super) struct StateReceiver {
    receiver: Arc<Receiver>,
    /// Permits for incoming states.
    permits: Arc<Semaphore>,
}

/// One state to send.
struct OutgoingState {
    kind: Kind,
    state: Bytes,
    /// The bytes to send, prepared for the first transfer.
    packed: Option<Packed>,
}

#[derive(Clone)]
struct Packed {
    bytes: Bytes,
    /// `None`: they are not compressed.
    uncompressed_len: Option<u64>,
}

impl StateSender {
    pub(super) fn new(
        me: NodeBoot,
        routes: Arc<Routes>,
        receiver: Arc<Receiver>,
        transport: Transport,
        merge_counters: MergeCounters,
    ) -> Self {
        Self { me, routes, receiver, transport, merge_counters, compression: CompressionCounters::default() }
    }

    /// Sends states until each is merged or permanently rejected.
    pub(super) async fn transfer_states(
        &self,
        states: Vec<(PartitionId, Kind, Bytes)>,
    ) -> StateTransferReport {
        let merged = AtomicUsize::new(0);
        let changes = AtomicU64::new(0);
        let dropped = AtomicUsize::new(0);

        futures_util::stream::iter(states)
            .for_each_concurrent(SENDS_MAX, |(partition, kind, state)| {
                let merged = &merged;
                let changes = &changes;
                let dropped = &dropped;
                async move {
                    let result = self.transfer_state(partition, kind.clone(), state).await;
                    self.merge_counters.record_transfer(result.is_ok());
                    match result {
                        Ok(count) => {
                            tracing::debug!(
                                %partition, %kind, changes = count,
                                "state merged into the joined cluster"
                            );
                            merged.fetch_add(1, Ordering::Relaxed);
                            changes.fetch_add(count, Ordering::Relaxed);
                        }
                        Err(err) => {
                            tracing::error!(
                                %partition, %kind, error = %err,
                                "state cannot be merged into the joined cluster, dropped"
                            );
                            dropped.fetch_add(1, Ordering::Relaxed);
                        }
                    }
                }
            })
            .await;

        StateTransferReport {
            merged: merged.into_inner(),
            changes: changes.into_inner(),
            dropped: dropped.into_inner(),
        }
    }

    /// Sends one state until it is merged or permanently rejected.
    async fn transfer_state(&self, partition: PartitionId, kind: Kind, state: Bytes) -> MergeResult {
        let mut outgoing = OutgoingState { kind, state, packed: None };
        let mut wait = RESEND_WAITS.first;
        loop {
            let (version, result) = self.try_transfer(partition, &mut outgoing).await;
            match result {
                Err(
                    reason @ (CallError::Stale { .. }
                    | CallError::NotReady
                    | CallError::NoQuorum
                    | CallError::Fenced { .. }
                    | CallError::Overloaded
                    | CallError::Timeout { .. }),
                ) => {
                    let kind = &outgoing.kind;
                    let retry_in = RESEND_WAITS.first + wait;
                    tracing::debug!(%partition, %kind, error = %reason, ?retry_in, "state not merged yet, retrying");
                }
                result => return result,
            }

            // A newer snapshot may name a primary that accepts the state. The fixed pause limits the tries if many
            // snapshots follow each other.
            tokio::time::sleep(RESEND_WAITS.first).await;
            let mut versions = self.routes.versions();
            drop(timeout(wait, versions.wait_for(|known| *known > version)).await);
            wait = RESEND_WAITS.next(wait);
        }
    }

    /// Sends the state to the current primary of its partition. Also returns the version of the routing table that it
    /// used.
    async fn try_transfer(
        &self,
        partition: PartitionId,
        outgoing: &mut OutgoingState,
    ) -> (Version, MergeResult) {
        let (version, found) = {
            let table = self.routes.table();
            let is_missing = table.partitions(partition.group).is_some_and(|count| partition.index >= count);
            let found = table.fence_of(partition).and_then(|fence| {
                let primary = table.primary_of(partition)?.primary;
                Ok((fence, (*primary != self.me).then(|| primary.node.clone())))
            });
            (
                table.version(),
                if is_missing {
                    Err(no_partition(partition))
                } else {
                    found.map_err(|_| CallError::NotReady)
                },
            )
        };

        let result = match found {
            Ok((fence, None)) => {
                merge_local(&self.receiver, fence, &outgoing.kind, outgoing.state.clone()).await
            }
            Ok((fence, Some(node))) => self.send_state(&node, fence, outgoing).await,
            Err(err) => Err(err),
        };
        (version, result)
    }

    async fn send_state(&self, node: &NodeName, fence: Fence, outgoing: &mut OutgoingState) -> MergeResult {
        let timed_out = |_| CallError::Timeout { maybe_applied: true };
        let Packed { mut bytes, uncompressed_len } = match &outgoing.packed {
            Some(packed) => packed.clone(),
            None => {
                let (bytes, uncompressed_len) =
                    compress::pack(outgoing.state.clone(), &self.compression).await;
                outgoing.packed.insert(Packed { bytes, uncompressed_len }).clone()
            }
        };
        let header: TransferHeader = (fence, outgoing.kind.clone(), bytes.len() as u64, uncompressed_len);
        let opening = self.transport.open_bulk(node, Service::Partition, codec::encode(&header));
        let opened = timeout(CHUNK_WITHIN, opening).await.map_err(timed_out)?;
        let mut sink = opened.map_err(|err| call_error_of(&err))?;
        while !bytes.is_empty() {
            let chunk = bytes.split_to(bytes.len().min(CHUNK_LEN_MAX));
            let sent = timeout(CHUNK_WITHIN, sink.send(chunk)).await.map_err(timed_out)?;
            sent.map_err(|err| call_error_of(&err))?;
        }
        let reply = timeout(REPLY_WITHIN, sink.finish()).await.map_err(timed_out)?;
        let reply = reply.map_err(|err| call_error_of(&err))?;
        codec::decode_body(&reply).unwrap_or_else(|err| {
            Err(CallError::WorkerFailed(format!("the other node sent a malformed answer: {err}").into()))
        })
    }
}

/// Puts the state into the mailbox of a worker on this node and waits until it is merged.
async fn merge_local(receiver: &Receiver, fence: Fence, kind: &Kind, state: Bytes) -> MergeResult {
    let index = receiver.mergeable_index(fence, kind)?;
    let slot = receiver.admit(fence)?;
    let (to, response) = oneshot::channel();
    let deadline = Instant::now() + MAILBOX_WITHIN;
    let delivery = Delivery::local(merging::message_id(), state, deadline, None, to);
    deliver(&slot, index, vec![delivery]);
    // The channel always receives a value, because a dropped delivery sends one.
    let outcome = response.await.unwrap_or(AttemptOutcome::Reply(Err(CallError::NotReady)));
    let reply = outcome.into_reply()?;
    codec::decode_body(&reply).map_err(|err| CallError::WorkerFailed(err.to_string().into()))
}

/// Receives a state from another node.
async fn receive_state(receiver: &Receiver, stream: &mut BulkStream) -> MergeResult {
    let unreadable =
        |err: String| CallError::Rejected(format!("the received state is invalid: {err}").into());
    let (fence, kind, len, uncompressed_len): TransferHeader =
        codec::decode(stream.header(), CHUNK_LEN_MAX).map_err(|err| unreadable(err.to_string()))?;
    receiver.mergeable_index(fence, &kind)?;
    if len > STATE_LEN_MAX as u64 {
        return Err(unreadable(format!("it has {len} bytes, at most {STATE_LEN_MAX} are accepted")));
    }

    let mut bytes = BytesMut::new();
    loop {
        // Check again, because a partition that has moved away in the meantime can't accept the state.
        receiver.admit(fence)?;
        let lost = CallError::Timeout { maybe_applied: false };
        match timeout(CHUNK_WITHIN, stream.next()).await {
            Ok(None) => break,
            Ok(Some(Ok(chunk))) if bytes.len() + chunk.len() <= len as usize => {
                bytes.extend_from_slice(&chunk);
            }
            Ok(Some(Ok(_))) => return Err(unreadable("it is longer than announced".into())),
            Ok(Some(Err(_))) | Err(_) => return Err(lost),
        }
    }
    if bytes.len() as u64 != len {
        return Err(unreadable(format!("only {} of {len} bytes arrived", bytes.len())));
    }

    let state = compress::unpack(bytes.freeze(), uncompressed_len)
        .await
        .map_err(|err| unreadable(err.to_string()))?;
    merge_local(receiver, fence, &kind, state).await
}

fn no_partition(partition: PartitionId) -> CallError {
    CallError::NoPartition(format!("the cluster has no {partition}; nothing changed"))
}

impl StateReceiver {
    pub(super) fn new(receiver: Arc<Receiver>) -> Self {
        Self { receiver, permits: Arc::new(Semaphore::new(RECEIVES_MAX)) }
    }
}

impl ServeBulk for StateReceiver {
    fn serve_bulk(&self, mut stream: BulkStream) {
        // If there is no response, the sender retries later.
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
            return;
        };
        let receiver = Arc::clone(&self.receiver);
        task::spawn(async move {
            let result = receive_state(&receiver, &mut stream).await;
            if let Err(CallError::Rejected(reason)) = &result {
                tracing::warn!(from = %stream.from(), error = reason.text, "state of another cluster rejected");
                // Drain the stream, because the sender reads the response only after its last chunk.
                while let Ok(Some(Ok(_))) = timeout(CHUNK_WITHIN, stream.next()).await {}
            }
            drop(permit);
            let mut bytes = BytesMut::new();
            codec::encode_body_into(&result, &mut bytes).expect("an answer is small and encodable");
            stream.reply(bytes.freeze());
        });
    }
}
