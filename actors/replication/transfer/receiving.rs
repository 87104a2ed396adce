//! Receives a state snapshot in a format of [`sending`](super::sending), and installs it.

use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use tokio::sync::oneshot;
use tokio::task::JoinError;
use tokio::time::Instant;
use tumen_core::ids::{NodeName, PartitionId};
use tumen_core::partitions::replication::wire::{Reply as CopyReply, StateSnapshotHeader};
use tumen_core::partitions::transfers::Handover;
use tumen_core::partitions::transfers::messages::{HeldRows, RowsHeader, TransferDecision};

use super::frames::{ReplySlot, SlottedReply};
use super::kept::{KeptCopies, PartialCopy};
use super::schedule::{TransferEvent, Transfers};
use super::sending::{BLOCK_HEADER_LEN, ROWS, STATE};
use super::{TransferHeader, compress};
use crate::clock::Clock;
use crate::codec::{self, FRAME_LEN_MAX, STATE_LEN_MAX};
use crate::overload::queue_budget::Charge;
use crate::replication::capacity_guard::CapacityGuard;
use crate::replication::driver::Driver;
use crate::replication::leadership::state::StateError;
use crate::replication::local_node::LocalNode;
use crate::replication::perform::drive_blocking;
use crate::replication::replica_table::ReplicaTable;
use crate::replication::state_parts::StateImage;
use crate::replication::store::storage::ReplicaStorage;
use crate::store::StoreError;
use crate::table::{Arriving, Destination, Rows, TableError};
use crate::task;
use crate::transport::{BulkStream, CHUNK_LEN_MAX, LaneError, ServeBulk};

/// Reason why a state was not installed.
#[derive(Debug, thiserror::Error)]
enum ReceiveError {
    #[error("only {arrived} of {len} bytes arrived")]
    Incomplete { arrived: usize, len: usize },
    #[error("it has {0} bytes, at most {STATE_LEN_MAX} are accepted")]
    TooLong(u64),
    #[error("one of its blocks is malformed")]
    MalformedBlock,
    #[error("it is longer than announced")]
    LongerThanAnnounced,
    #[error("it belongs to another side of the cluster")]
    OtherSide,
    #[error("this node has no room for it")]
    NoRoom,
    #[error("its beginning has expired")]
    Expired,
    #[error("this node does not know its cluster yet")]
    UnknownCluster,
    #[error("the disk failed")]
    DiskFailed,
    #[error("the table that it changes has moved on")]
    MovedOn,
    #[error(transparent)]
    Lane(#[from] LaneError),
    #[error(transparent)]
    Header(#[from] codec::DecodeError),
    #[error(transparent)]
    Unpack(#[from] compress::UnpackError),
    #[error(transparent)]
    Table(#[from] TableError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Thread(#[from] JoinError),
    #[error(transparent)]
    Reply(#[from] bincode::Error),
}

/// The bytes of a transfer.
struct Source<'a> {
    stream: &'a mut BulkStream,
    chunk: Bytes,
    local: &'a LocalNode,
    /// Counts the state until it is installed.
    charge: Option<Charge>,
}

impl Source<'_> {
    /// Takes the next `len` bytes, and reports each step towards them.
    async fn take(&mut self, len: usize, mut progress: impl FnMut(usize)) -> Result<Bytes, ReceiveError> {
        let mut bytes = BytesMut::with_capacity(len);
        while bytes.len() < len {
            if self.chunk.is_empty() {
                self.chunk = self
                    .stream
                    .next()
                    .await
                    .ok_or(ReceiveError::Incomplete { arrived: bytes.len(), len })??;
            }
            let part = self.chunk.split_to(self.chunk.len().min(len - bytes.len()));
            bytes.extend_from_slice(&part);
            progress(part.len());
        }
        Ok(bytes.freeze())
    }

    /// Counts a state of `len` bytes, before its memory is allocated. If there is no capacity, its sender tries again later.
    fn charge(&mut self, len: u64) -> Result<(), ReceiveError> {
        self.charge =
            Some(self.local.charge_state(&self.local.arriving_states, len).ok_or(ReceiveError::NoRoom)?);
        Ok(())
    }

    /// Takes the next block, and returns its kind and its bytes after decompression.
    async fn take_block(&mut self, incoming: &mut IncomingTransfer<'_>) -> Result<(u8, Bytes), ReceiveError> {
        let mut header = self.take(BLOCK_HEADER_LEN, drop).await?;
        let kind = header.get_u8();
        let len = header.get_u32_le();
        let uncompressed_len = header.get_u32_le();
        let len_max = if kind == STATE { STATE_LEN_MAX } else { FRAME_LEN_MAX };
        // The sender chose these lengths, and memory is reserved for them.
        if ![ROWS, STATE].contains(&kind) || len.max(uncompressed_len) as usize > len_max {
            return Err(ReceiveError::MalformedBlock);
        }
        if kind == STATE {
            self.charge(len.max(uncompressed_len).into())?;
        }
        let bytes = self.take(len as usize, |len| incoming.record_progress(len)).await?;
        incoming.record_progress(uncompressed_len.saturating_sub(len) as usize);
        Ok((kind, compress::unpack(bytes, Some(uncompressed_len.into()).filter(|len| *len > 0)).await?))
    }

    async fn end(self) -> Result<Option<Charge>, ReceiveError> {
        match self.stream.next().await {
            None if self.chunk.is_empty() => Ok(self.charge),
            Some(Err(error)) => Err(error.into()),
            _ => Err(ReceiveError::LongerThanAnnounced),
        }
    }
}

/// Admits, receives and installs the state snapshots of other nodes.
#[derive(Clone)]
pub(in crate::replication) struct StateReceiver {
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    capacity: Arc<CapacityGuard>,
    transfers: Arc<Transfers>,
    kept_copies: Arc<KeptCopies>,
    storage: Arc<ReplicaStorage>,
    driver: Arc<Driver>,
}

impl StateReceiver {
    pub(in crate::replication) fn new(
        local: &Arc<LocalNode>,
        replicas: &Arc<ReplicaTable>,
        capacity: &Arc<CapacityGuard>,
        transfers: &Arc<Transfers>,
        kept_copies: &Arc<KeptCopies>,
        storage: &Arc<ReplicaStorage>,
        driver: &Arc<Driver>,
    ) -> Self {
        Self {
            local: Arc::clone(local),
            replicas: Arc::clone(replicas),
            capacity: Arc::clone(capacity),
            transfers: Arc::clone(transfers),
            kept_copies: Arc::clone(kept_copies),
            storage: Arc::clone(storage),
            driver: Arc::clone(driver),
        }
    }

    /// Receives a state snapshot, and responds to the sender.
    async fn receive_state_snapshot(&self, mut stream: BulkStream) -> Result<(), ReceiveError> {
        // Only its header tells a stream of rows from a state in one piece.
        let rows_header = codec::decode::<RowsHeader>(stream.header(), CHUNK_LEN_MAX).ok();
        let TransferHeader { snapshot: header, len, uncompressed_len } = match &rows_header {
            Some(rows) => TransferHeader { snapshot: rows.snapshot, len: rows.len, uncompressed_len: None },
            None => codec::decode(stream.header(), CHUNK_LEN_MAX)?,
        };
        if rows_header.is_none() && len > STATE_LEN_MAX as u64 {
            return Err(ReceiveError::TooLong(len));
        }
        if !self.replicas.accepts_primary(&self.local, stream.from(), &header.fence) {
            return Err(ReceiveError::OtherSide);
        }

        let partition = header.fence.partition;
        let from = stream.from().node.clone();
        let handover = Handover { partition, from, to: self.local.me.clone() };
        let mut incoming = IncomingTransfer::begin(&self.transfers, self.local.clock, handover, len);

        let mut source =
            Source { stream: &mut stream, chunk: Bytes::new(), local: &self.local, charge: None };
        let image = match rows_header {
            Some(rows_header) => self.receive_rows(&rows_header, &mut source, &mut incoming).await?,
            None => {
                source.charge(uncompressed_len.unwrap_or(len))?;
                let bytes = source.take(len as usize, |len| incoming.record_progress(len)).await?;
                compress::unpack(bytes, uncompressed_len).await?.into()
            }
        };
        let _charge = source.end().await?;

        let response = self.install_state_snapshot(header, image).await?;
        incoming.failure = None;

        let mut reply = BytesMut::new();
        codec::encode_body_into(&response, &mut reply)?;
        stream.reply(reply.freeze());
        Ok(())
    }

    /// Builds a table from a stream, and returns it with the rest of its state. The replica stays unchanged during the
    /// transfer.
    async fn receive_rows(
        &self,
        header: &RowsHeader,
        source: &mut Source<'_>,
        incoming: &mut IncomingTransfer<'_>,
    ) -> Result<StateImage, ReceiveError> {
        let partition = header.snapshot.fence.partition;
        let mut arriving = self.begin_arriving(header).await?;
        loop {
            let block = source.take_block(incoming).await.and_then(|block| {
                match self.capacity.has_capacity_for_copy() {
                    true => Ok(block),
                    false => Err(ReceiveError::NoRoom),
                }
            });
            match block {
                Ok((ROWS, block)) => {
                    arriving = self.write_rows(move || arriving.add(&block).map(|()| arriving)).await?;
                }
                Ok((_, bytes)) => {
                    let version = header.version;
                    return Ok(StateImage {
                        bytes,
                        rows: Some(self.write_rows(move || arriving.finish(version)).await?),
                    });
                }
                Err(err) => {
                    self.kept_copies.keep_arriving(
                        self.local.now(),
                        partition,
                        PartialCopy { id: header.copy, arriving },
                    );
                    return Err(err);
                }
            }
        }
    }

    async fn begin_arriving(&self, header: &RowsHeader) -> Result<Arriving, ReceiveError> {
        let partition = header.snapshot.fence.partition;
        let kept = self.kept_copies.take_arriving(partition);
        if let Some(after) = &header.after {
            // The stream must continue the same copy at the same key, or the table would combine two states (T5).
            let kept = kept.filter(|it| it.id == header.copy && it.arriving.last_key() == Some(after));
            return kept.map(|it| it.arriving).ok_or(ReceiveError::Expired);
        }
        let mut rows = Rows::default();
        if let Some(since) = header.since {
            let replica = self.replicas.get(partition);
            let own = task::spawn_blocking(move || replica?.rows_for_changes()).await.ok().flatten();
            // The replica may have applied entries since it reported its position, and the changes fit only there (T4).
            (_, rows) = own.filter(|(applied, _)| *applied == since).ok_or(ReceiveError::MovedOn)?;
        }
        let buffer_len = self.capacity.arriving_buffer_len();
        let files =
            self.storage.disk().map(|disk| Destination { files: Arc::clone(&disk.files), buffer_len });
        Ok(Arriving::new(rows, header.snapshot.position, files))
    }

    /// Runs a step of an arriving table on another thread.
    async fn write_rows<T: Send + 'static>(
        &self,
        step: impl FnOnce() -> Result<T, TableError> + Send + 'static,
    ) -> Result<T, ReceiveError> {
        let written = match self.storage.disk() {
            Some(disk) => disk.files.write(step).await,
            None => task::spawn_blocking(step).await?,
        };
        if let (Some(disk), Err(TableError::Failed(reason))) = (self.storage.disk(), &written) {
            self.storage.handle_disk_failed(disk, &disk.failure_of(reason.clone()));
        }
        Ok(written?)
    }

    /// Installs a complete state snapshot, and returns the response. With a disk, the state is written first.
    async fn install_state_snapshot(
        &self,
        header: StateSnapshotHeader,
        image: StateImage,
    ) -> Result<Option<CopyReply<Bytes>>, ReceiveError> {
        let partition = header.fence.partition;
        if !self.replicas.is_confirmed() {
            return Err(ReceiveError::UnknownCluster);
        }

        // The store comes first, because the replica's next write names this state.
        let record = match self.storage.disk() {
            Some(disk) => {
                let stored = image.rows.as_ref().and_then(Rows::stored).cloned();
                let written = disk.write_state(partition, image.bytes.clone().into(), stored).await;
                Some(written?)
            }
            None => None,
        };

        let replica = self.replicas.get_or_create(partition);
        let now = self.local.now();
        let installing = drive_blocking(&self.driver, &replica, move |replica, out| {
            replica.handle_state_snapshot(now, header, image, record, out)
        });
        let response = installing.await?;
        // After an error the replica has not received the record, and so would never free this state.
        if let (Some(disk), Some(record), Err(_)) = (self.storage.disk(), record, &response) {
            disk.discard_state(partition, record);
        }

        let Some(response) = response? else { return Ok(None) };
        let Some(after) = response.after else { return Ok(Some(response.reply)) };
        let (slot, written) = oneshot::channel();
        let response = SlottedReply { slot: ReplySlot::Single(slot), reply: response.reply };
        match replica.with_disk_state(|disk_state| disk_state.hold_reply(after, response)).flatten() {
            Some(SlottedReply { reply, .. }) => Ok(Some(reply)),
            None => written.await.map(Some).map_err(|_| ReceiveError::DiskFailed),
        }
    }

    /// Decides whether another node may send a state now.
    pub(in crate::replication) fn admit(
        &self,
        from: NodeName,
        header: StateSnapshotHeader,
    ) -> TransferDecision {
        if !self.replicas.is_confirmed() || !self.replicas.is_of_this_side(&header.fence) {
            // This node doesn't know its cluster yet, or belongs to another one.
            return TransferDecision::Busy;
        }
        let replica = self.replicas.get_or_create(header.fence.partition);
        if !replica.read_log(|log| log.would_accept_snapshot(&header)) {
            return TransferDecision::Obsolete;
        }
        // Several concurrent transfers could split the reserve so that none of them fits.
        if self.capacity.is_full()
            && (replica.read_log(|log| log.last().sequence == 0)
                || self.transfers.is_expecting_any(self.local.now()))
        {
            return TransferDecision::Busy;
        }
        replica.handle_left_behind();
        self.transfers.admit(self.local.now(), from, &header)
    }

    /// Tells a sender which rows this node has.
    pub(in crate::replication) async fn held_rows(&self, partition: PartitionId) -> HeldRows {
        let replica = self.replicas.get(partition);
        let applied = task::spawn_blocking(move || Some(replica?.rows_for_changes()?.0)).await.ok().flatten();
        HeldRows { applied, interrupted: self.kept_copies.interrupted(partition) }
    }
}

/// One incoming transfer. Dropping it records its end, successful or not.
struct IncomingTransfer<'a> {
    transfers: &'a Transfers,
    clock: Clock,
    handover: Handover,
    len: u64,
    done: u64,
    started_at: Instant,
    failure: Option<&'static str>,
}

impl<'a> IncomingTransfer<'a> {
    fn begin(transfers: &'a Transfers, clock: Clock, handover: Handover, len: u64) -> Self {
        transfers.handle_receive_started(clock.now(), &handover);
        transfers.handle_receive_progress(&handover, 0, len);
        transfers.publish(TransferEvent::Started { handover: handover.clone(), bytes: len });
        let failure = Some("it did not arrive completely, or was rejected");
        Self { transfers, clock, handover, len, done: 0, started_at: Instant::now(), failure }
    }

    fn record_progress(&mut self, len: usize) {
        self.done = self.len.min(self.done + len as u64);
        self.transfers.handle_receive_progress(&self.handover, self.done, self.len);
    }
}

impl Drop for IncomingTransfer<'_> {
    fn drop(&mut self) {
        let transfers = self.transfers;
        transfers.handle_receive_ended(self.clock.now(), &self.handover);
        transfers.publish(TransferEvent::Finished {
            handover: self.handover.clone(),
            bytes: self.done,
            took: self.started_at.elapsed(),
            failed: self.failure.map(str::to_owned),
        });
    }
}

impl ServeBulk for StateReceiver {
    fn serve_bulk(&self, stream: BulkStream) {
        let this = self.clone();
        self.local.spawn(async move {
            let from = stream.from().clone();
            if let Err(err) = this.receive_state_snapshot(stream).await {
                tracing::warn!(%from, error = err.to_string(), "received state snapshot rejected");
            }
        });
    }
}
