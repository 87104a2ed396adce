//! Sends a state snapshot: in one piece, or with its table as a stream of rows.
//!
//! ```text
//!  in one piece   TransferHeader │ the state, perhaps compressed
//!  as a stream    RowsHeader │ block of rows │ block of rows │ .. │ block with the rest of the state
//!  block          kind (u8) · length (u32) · length before compression, or 0 (u32) · bytes
//! ```

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use tokio::time::Instant;
use tumen_core::partitions::replication::wire::{Reply as CopyReply, StateSnapshotHeader};
use tumen_core::partitions::transfers::Handover;
use tumen_core::partitions::transfers::messages::{ReplicaRequest, ReplicaRequestReply, RowsHeader};
use tumen_core::partitions::transfers::window::BurstWindow;

use super::compress::PackedState;
use super::kept::{KeptCopies, Leaving};
use super::schedule::{TransferEvent, Transfers};
use super::{ADMIT_WITHIN, Purpose, StateSender, TransferError, TransferHeader, compress};
use crate::overload::queue_budget::Charge;
use crate::replication::leadership::state::StateError;
use crate::replication::local_node::LocalNode;
use crate::replication::peers::Peers;
use crate::replication::perform::{Perform, serialise_state};
use crate::replication::replica::{CopiedRows, LocalReplica, StateCopy};
use crate::replication::state_parts::StateParts;
use crate::table::{Blocks, TableError};
use crate::transport::{BulkSink, CHUNK_LEN_MAX, Service};
use crate::{clock, codec, task};

/// Kinds of blocks.
pub(super) const ROWS: u8 = b'r';
pub(super) const STATE: u8 = b's';
pub(super) const BLOCK_HEADER_LEN: usize = 9;

const MEMORY_CHECK_EVERY: Duration = Duration::from_millis(50);

type Sent = Result<Option<CopyReply<Bytes>>, TransferError>;

/// One running transfer.
struct Sender<'a> {
    local: &'a LocalNode,
    peers: &'a Peers,
    transfers: &'a Transfers,
    kept_copies: &'a KeptCopies,
    replica: &'a Arc<LocalReplica>,
    handover: &'a Handover,
    header: StateSnapshotHeader,
    purpose: Purpose,
    window: BurstWindow,
    burst_left: usize,
    /// Set once it has begun.
    started_at: Option<Instant>,
    /// Number of bytes that were sent.
    sent: u64,
    /// Its progress, which counts a stream before compression.
    done: u64,
    len: u64,
}

impl StateSender {
    /// Serialises a state and sends it.
    pub(super) async fn send_state(
        &self,
        driver: &impl Perform,
        replica: &Arc<LocalReplica>,
        handover: &Handover,
        header: StateSnapshotHeader,
        purpose: Purpose,
    ) -> Sent {
        purpose.check_needed(replica, &header.fence, &handover.to)?;
        let window = BurstWindow::default();
        let burst_left = window.burst_len();
        let mut sender = Sender {
            local: &self.local,
            peers: &self.peers,
            transfers: &self.transfers,
            kept_copies: &self.kept_copies,
            replica,
            handover,
            header,
            purpose,
            window,
            burst_left,
            started_at: None,
            sent: 0,
            done: 0,
            len: 0,
        };
        let sent = sender.send_state(driver).await;

        if let Some(started_at) = sender.started_at {
            self.transfers.publish(TransferEvent::Finished {
                handover: handover.clone(),
                bytes: sender.sent,
                took: started_at.elapsed(),
                failed: sent.as_ref().err().map(ToString::to_string),
            });
        }
        sent
    }
}

impl Sender<'_> {
    async fn send_state(&mut self, driver: &impl Perform) -> Sent {
        let fence = self.header.fence;
        let to = &self.handover.to;

        // A transfer resumes only under the same fence, or else the receiver would combine two states (T5).
        let kept = self.kept_copies.take_leaving(self.handover).filter(|kept| kept.fence == fence);
        let _charge = self.wait_for_memory().await?;

        // Keep the log, which could otherwise be trimmed as soon as the state is serialised.
        self.replica.keep_log_for(&fence, to, None, 0);
        let copy = serialise_state(driver, self.replica, |replica, out| replica.copy_state(out));
        let StateCopy { position, parts, rows, is_table_complete } = copy.await?;

        // Without files, a table is in memory anyway, and the log may take as much.
        let in_memory = rows.as_ref().filter(|it| it.rows.stored().is_none());
        let keep_len = parts.len() + in_memory.map_or(0, |it| it.rows.stream_len(None) as usize);
        self.replica.keep_log_for(&fence, to, Some(position), keep_len);
        // This state is newer than the last saved one, and it is committed too.
        self.header.position = position;

        let Some(CopiedRows { rows, hold }) = rows else { return self.send_whole(parts).await };

        let held = match self.peers.ask(to, ReplicaRequest::HeldRows(fence.partition), ADMIT_WITHIN).await {
            Ok(ReplicaRequestReply::Held(held)) => held,
            other => {
                kept.into_iter().for_each(|it| {
                    self.kept_copies.handle_sent(self.local.now(), self.handover, it, false);
                });
                return Err(other.map_or_else(TransferError::from, |_| TransferError::InvalidReply));
            }
        };

        let (leaving, after) = match kept.zip(held.interrupted).filter(|(kept, copy)| kept.id == copy.id) {
            Some((kept, copy)) => (kept, Some(copy.last_key)),
            None => {
                // Changes fit only a table whose position is in this table's history (T4).
                let since = held
                    .applied
                    .filter(|since| is_table_complete && rows.has_changes_since(*since, position));
                (
                    Leaving {
                        id: clock::random_u64(),
                        fence,
                        position,
                        since,
                        parts,
                        rows,
                        hold: Arc::new(hold),
                    },
                    None,
                )
            }
        };

        let sent = self.send_stream(&leaving, after).await;
        if !matches!(sent, Err(TransferError::Unwritable(_))) {
            self.kept_copies.handle_sent(self.local.now(), self.handover, leaving, sent.is_ok());
        }
        sent
    }

    /// Waits until the node has capacity for another serialised state.
    async fn wait_for_memory(&self) -> Result<Charge, TransferError> {
        loop {
            if let Some(charge) =
                self.local.charge_state(&self.local.leaving_states, self.replica.serialised_len())
            {
                return Ok(charge);
            }
            tokio::time::sleep(MEMORY_CHECK_EVERY).await;
            self.purpose.check_needed(self.replica, &self.header.fence, &self.handover.to)?;
        }
    }

    async fn send_whole(&mut self, state: StateParts) -> Sent {
        let transfers = self.transfers;
        self.begin(state.len() as u64);
        let PackedState { len, uncompressed_len, pieces } =
            compress::pack_parts(state, &transfers.compression).await;
        let header = TransferHeader { snapshot: self.header, len: len as u64, uncompressed_len };
        let mut sink = self.open(codec::encode(&header), len as u64).await?;
        for bytes in pieces {
            self.send(&mut sink, bytes.len(), bytes).await?;
        }
        finish(sink).await
    }

    async fn send_stream(&mut self, leaving: &Leaving, after: Option<Vec<u8>>) -> Sent {
        let Leaving { id, position, since, parts, rows, .. } = leaving;
        let partition = self.handover.partition;
        let to = &self.handover.to;
        tracing::debug!(%partition, %to, %position, ?since, resumes = after.is_some(), "sending a table as a stream");

        let len = rows.stream_len(*since) + parts.len() as u64;
        let snapshot = StateSnapshotHeader { position: *position, ..self.header };
        let mut blocks = rows.blocks(*since, after.as_deref());
        let header = RowsHeader { snapshot, copy: *id, since: *since, after, version: rows.version(), len };

        self.begin(len);
        let mut sink = self.open(codec::encode(&header), len).await?;

        let transfers = self.transfers;
        while let Some(PackedBlock { len, block, rest }) =
            read_block(blocks).await.map_err(StateError::from)?
        {
            blocks = rest;
            transfers.compression.record_bytes(len, block.len());
            self.send(&mut sink, len, block).await?;
        }

        let state = compress::pack_parts(parts.clone(), &transfers.compression).await;
        let header = block_header(STATE, state.len, state.uncompressed_len.unwrap_or(0) as usize);
        self.send(&mut sink, 0, header.into()).await?;
        for bytes in state.pieces {
            self.send(&mut sink, bytes.len(), bytes).await?;
        }
        finish(sink).await
    }

    fn begin(&mut self, len: u64) {
        self.started_at = Some(Instant::now());
        self.transfers.publish(TransferEvent::Started { handover: self.handover.clone(), bytes: len });
    }

    async fn open(&mut self, header: Bytes, len: u64) -> Result<BulkSink, TransferError> {
        let to = &self.handover.to;
        let sink = self.peers.transport().open_bulk(to, Service::Handover, header).await?;
        self.len = len;
        self.transfers.handle_send_progress(self.handover, 0, len);
        self.transfers.meters().handle_state(self.local.now(), to, len);
        Ok(sink)
    }

    /// Sends bytes that count as `progress`.
    async fn send(
        &mut self,
        sink: &mut BulkSink,
        mut progress: usize,
        mut bytes: Bytes,
    ) -> Result<(), TransferError> {
        let to = &self.handover.to;
        while !bytes.is_empty() {
            if self.burst_left == 0 {
                self.peers.finish_burst(to, &mut self.window).await;
                self.burst_left = self.window.burst_len();
            }

            let mut chunk_len = bytes.len().min(CHUNK_LEN_MAX).min(self.burst_left);
            if self.purpose == Purpose::CatchUp {
                chunk_len =
                    chunk_len.min(self.transfers.wait_for_bandwidth(self.local.clock, chunk_len).await);
            }
            self.purpose.check_needed(self.replica, &self.header.fence, to)?;

            let share = progress * chunk_len / bytes.len();
            sink.send(bytes.split_to(chunk_len)).await?;
            self.burst_left -= chunk_len;
            progress -= share;

            let counted = (share as u64).min(self.len - self.done);
            self.sent += chunk_len as u64;
            self.done += counted;
            self.transfers.handle_send_progress(self.handover, self.done, self.len);
            self.transfers.meters().handle_sent(self.local.now(), to, counted);
        }
        Ok(())
    }
}

/// A block that is ready to leave.
struct PackedBlock {
    /// Its length before compression.
    len: usize,
    block: Bytes,
    rest: Blocks,
}

/// Reads and compresses the next block on another thread.
async fn read_block(mut blocks: Blocks) -> Result<Option<PackedBlock>, TableError> {
    let reading = task::spawn_blocking(move || {
        let Some(rows) = blocks.next_block()? else { return Ok(None) };
        let packed = compress::pack_block(&rows);
        let (bytes, len) = packed.as_ref().map_or((&*rows, 0), |packed| (packed, rows.len()));
        let block = [&block_header(ROWS, bytes.len(), len), bytes].concat().into();
        Ok(Some(PackedBlock { len: rows.len(), block, rest: blocks }))
    });
    reading.await.unwrap_or_else(|ended| Err(TableError::Postponed(ended.to_string())))
}

fn block_header(kind: u8, len: usize, uncompressed_len: usize) -> Vec<u8> {
    let mut header = vec![kind];
    header.put_u32_le(len as u32);
    header.put_u32_le(uncompressed_len as u32);
    header
}

async fn finish(sink: BulkSink) -> Sent {
    codec::decode_body(&sink.finish().await?).map_err(|_| TransferError::InvalidReply)
}
