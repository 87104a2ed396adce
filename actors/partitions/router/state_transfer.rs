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
use tumen_core::ids::{Kind, NodeName, PartitionId, Version};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::request::CallError;

use super::receiving::deliver;
use super::{Router, call_error_of};
use crate::calls::delivery::{AttemptOutcome, Delivery};
use crate::calls::merging;
use crate::codec::{self, STATE_LEN_MAX};
use crate::replication::transfer::compress::{self, CompressionCounters};
use crate::task;
use crate::transport::{BulkStream, CHUNK_LEN_MAX, ServeBulk, Service};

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

/// Results of [`Router::transfer_states`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateTransferReport {
    /// Number of merged states. All that they held is in the cluster now.
    pub merged: usize,
    /// Number of changes that all these merges made together.
    pub changes: u64,
    /// Number of states that can never be merged. Each is logged as an error.
    pub dropped: usize,
}

/// The router's part of the transfers.
pub(super) struct StateTransfers {
    /// Permits for incoming states.
    receive_permits: Arc<Semaphore>,
    compression: CompressionCounters,
}

impl Default for StateTransfers {
    fn default() -> Self {
        Self {
            receive_permits: Arc::new(Semaphore::new(RECEIVES_MAX)),
            compression: CompressionCounters::default(),
        }
    }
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

impl Router {
    /// Sends these states to the primaries of their partitions in the present cluster and waits until they are merged.
    /// [`Replication::export_states`](crate::replication::Replication::export_states) wrote them in a cluster that
    /// this node left. A state counts as merged once its changes are as durable as the replication mode promises.
    ///
    /// Each state is retried until it is merged, so this may never return; drop the future when the node stops. A state
    /// that a primary rejects permanently is dropped, with an error in the log. That happens if its kind doesn't merge
    /// there, if it is unreadable, if `merge` panics, or if the partition doesn't exist. Both clusters must have the
    /// same number of partitions and the same partitioner.
    pub async fn transfer_states(&self, states: Vec<(PartitionId, Kind, Bytes)>) -> StateTransferReport {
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
                    self.shared.worker_table.merge_counters().record_transfer(result.is_ok());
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
            let mut versions = self.versions();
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
            let table = self.shared.routing_table.load();
            let is_missing = table.partitions(partition.group).is_some_and(|count| partition.index >= count);
            let found = table.fence_of(partition).and_then(|fence| {
                let primary = table.primary_of(partition)?.primary;
                Ok((fence, (*primary != self.shared.me).then(|| primary.node.clone())))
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
            Ok((fence, None)) => self.merge_local(fence, &outgoing.kind, outgoing.state.clone()).await,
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
                    compress::pack(outgoing.state.clone(), &self.shared.state_transfers.compression).await;
                outgoing.packed.insert(Packed { bytes, uncompressed_len }).clone()
            }
        };
        let header: TransferHeader = (fence, outgoing.kind.clone(), bytes.len() as u64, uncompressed_len);
        let opening = self.shared.transport.open_bulk(node, Service::Partition, codec::encode(&header));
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

    /// Puts the state into the mailbox of a worker on this node and waits until it is merged.
    async fn merge_local(&self, fence: Fence, kind: &Kind, state: Bytes) -> MergeResult {
        let index = self.mergeable_index(fence, kind)?;
        let slot = self.admit_slot(fence, self.now())?;
        let (to, receiver) = oneshot::channel();
        let deadline = Instant::now() + MAILBOX_WITHIN;
        let delivery = Delivery::local(merging::message_id(), state, deadline, None, to);
        deliver(&slot, index, vec![delivery]);
        // The channel always receives a value, because a dropped delivery sends one.
        let outcome = receiver.await.unwrap_or(AttemptOutcome::Reply(Err(CallError::NotReady)));
        let reply = outcome.into_reply()?;
        codec::decode_body(&reply).map_err(|err| CallError::WorkerFailed(err.to_string().into()))
    }

    fn mergeable_index(&self, fence: Fence, kind: &Kind) -> Result<usize, CallError> {
        let kinds = self.shared.kinds.of(fence.partition.group);
        kinds.mergeable_index(kind).ok_or_else(|| {
            CallError::Rejected(
                format!("no worker of the kind {kind} merges states here; nothing changed").into(),
            )
        })
    }

    /// Receives a state from another node.
    async fn receive_state(&self, stream: &mut BulkStream) -> MergeResult {
        let unreadable =
            |err: String| CallError::Rejected(format!("the received state is invalid: {err}").into());
        let (fence, kind, len, uncompressed_len): TransferHeader =
            codec::decode(stream.header(), CHUNK_LEN_MAX).map_err(|err| unreadable(err.to_string()))?;
        self.mergeable_index(fence, &kind)?;
        if len > STATE_LEN_MAX as u64 {
            return Err(unreadable(format!("it has {len} bytes, at most {STATE_LEN_MAX} are accepted")));
        }

        let mut bytes = BytesMut::new();
        loop {
            // Check again, because a partition that has moved away in the meantime can't accept the state.
            self.admit_slot(fence, self.now())?;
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
        self.merge_local(fence, &kind, state).await
    }
}

fn no_partition(partition: PartitionId) -> CallError {
    CallError::NoPartition(format!("the cluster has no {partition}; nothing changed"))
}

impl ServeBulk for Router {
    fn serve_bulk(&self, mut stream: BulkStream) {
        // If there is no response, the sender retries later.
        let Ok(permit) = Arc::clone(&self.shared.state_transfers.receive_permits).try_acquire_owned() else {
            return;
        };
        let router = self.clone();
        task::spawn(async move {
            let result = router.receive_state(&mut stream).await;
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
