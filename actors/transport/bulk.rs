//! Bulk transfers, for example of replicas. Each one has its own connection, and sends chunks within a credit window, so
//! that little data is in flight at any time.
//!
//! ```text
//!  sender                                          receiver
//!    ── service (u8) · header (u32, bytes) ─────────▶
//!    ── DATA (u8) · length (u32) · bytes ───────────▶   queue of two chunks ─▶ BulkStream
//!    ◀── TAKEN (u8) · bytes taken so far (u64) ──────
//!    ── END (u8) · 0 (u32) ─────────────────────────▶
//!    ◀── ANSWER (u8) · length (u32) · bytes ─────────
//!    ◀── FAILED (u8) · code (u8) ────────────────────   at any time
//! ```

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};
use tokio_util::task::AbortOnDropHandle;
use tumen_core::cluster::transport::SendWindow;

use super::bulk_stream::{BulkSink, BulkStream, Chunk};
use super::handshake::Lane;
use super::link::{Link, SystemMessage};
use super::network::Network;
use super::socket::Socket;
use super::{CHUNK_LEN_MAX, LaneError, SendError, ServeError, Service};
use crate::task;

const DATA: u8 = 1;
const END: u8 = 2;
const ACK: u8 = 3;
const REPLY: u8 = 4;
const FAILED: u8 = 5;
/// The most bytes that are read or written without yielding to other tasks. Heartbeats take many task switches, and must not
/// wait for a whole chunk at each of them.
const BYTES_BETWEEN_YIELDS: usize = 64 << 10;
/// The most chunks that wait between a connection and its sender or receiver.
const QUEUE_LEN: usize = 2;

/// Begins a bulk transfer.
pub(super) async fn open(
    network: &Arc<Network>,
    link: Arc<Link>,
    service: Service,
    header: Bytes,
) -> Result<BulkSink, LaneError> {
    // A pass expires within seconds, so the connection must not wait for the application's runtime.
    let connecting = task::spawn_on(&network.control().threads.runtime, connect(Arc::clone(network), link));
    let mut socket = AbortOnDropHandle::new(connecting).await.map_err(|_| SendError::NoSession)??;
    socket.move_to(&network.application);
    let begun = write_frame(&mut socket, service as u8, &header).await;
    begun.map_err(|_| LaneError::Lost { maybe_delivered: true })?;

    let (chunks, queue) = mpsc::channel(QUEUE_LEN);
    let (outcome, result) = oneshot::channel();
    let window = network.settings.bulk_window as u64;
    task::spawn_on(&network.application, async move {
        let sent = send(&mut socket, queue, window).await;
        socket.shut();
        // The sender may have stopped waiting.
        drop(outcome.send(sent));
    });
    Ok(BulkSink::new(chunks, result))
}

async fn connect(network: Arc<Network>, link: Arc<Link>) -> Result<Socket, LaneError> {
    let addresses = link.addresses().await;
    let request = |request_id| SystemMessage::RequestPass { request_id };
    let (pass, token) = tokio::select! {
        pass = link.request_pass(request, network.settings.handshake_within) => pass?,
        () = link.closing.cancelled() => return Err(SendError::NoSession.into()),
    };

    let dialled = network.dial_lane(&link, &addresses, Lane::Bulk, pass, &token).await;
    dialled.map_err(|_| LaneError::Lost { maybe_delivered: false })
}

async fn send(
    socket: &mut Socket,
    mut queue: mpsc::Receiver<Chunk>,
    window: u64,
) -> Result<Bytes, LaneError> {
    let lost = |_: io::Error| LaneError::Lost { maybe_delivered: true };
    let mut reader = socket.clone();
    let mut window = SendWindow::new(window);

    loop {
        // The receiver may cancel while there is nothing to send.
        let chunk = tokio::select! {
            chunk = queue.recv() => chunk.ok_or(LaneError::Lost { maybe_delivered: true })?,
            kind = reader.read_u8() => {
                read_message(&mut reader, kind.map_err(lost)?, &mut window).await?;
                continue;
            }
        };

        match chunk {
            Chunk::Data(bytes) => {
                while !window.reserve(bytes.len() as u64) {
                    let kind = reader.read_u8().await.map_err(lost)?;
                    read_message(&mut reader, kind, &mut window).await?;
                }
                write_frame(socket, DATA, &bytes).await.map_err(lost)?;
            }
            Chunk::End => {
                write_frame(socket, END, &[]).await.map_err(lost)?;
                loop {
                    let kind = reader.read_u8().await.map_err(lost)?;
                    if let Some(reply) = read_message(&mut reader, kind, &mut window).await? {
                        return Ok(reply);
                    }
                }
            }
        }
    }
}

/// Reads one message from the receiver. Returns the final response, if the message is that.
async fn read_message(
    socket: &mut Socket,
    kind: u8,
    window: &mut SendWindow,
) -> Result<Option<Bytes>, LaneError> {
    let lost = |_: io::Error| LaneError::Lost { maybe_delivered: true };
    match kind {
        ACK => {
            let total = socket.read_u64_le().await.map_err(lost)?;
            if window.handle_confirmed(total) {
                Ok(None)
            } else {
                Err(LaneError::Lost { maybe_delivered: true })
            }
        }
        REPLY => Ok(Some(read_bytes(socket).await.map_err(lost)?)),
        FAILED => {
            let code = socket.read_u8().await.map_err(lost)?;
            Err(ServeError::from_wire(code)
                .map_or(LaneError::Lost { maybe_delivered: true }, LaneError::from))
        }
        _ => Err(LaneError::Lost { maybe_delivered: true }),
    }
}

/// Handles a bulk transfer that a peer begins.
pub(super) async fn receive(network: Arc<Network>, link: Arc<Link>, mut socket: Socket) {
    link.bulk_transfers.fetch_add(1, Ordering::Relaxed);
    if let Err(failure) = receive_chunks(&network, &link, &mut socket).await {
        // The sender may be gone.
        drop(socket.send(&[FAILED, failure as u8]).await);
    }
    socket.shut_writing();
    link.bulk_transfers.fetch_sub(1, Ordering::Relaxed);
}

async fn receive_chunks(network: &Network, link: &Link, socket: &mut Socket) -> Result<(), ServeError> {
    let dropped = |_: io::Error| ServeError::Dropped;
    let service =
        Service::from_wire(socket.read_u8().await.map_err(dropped)?).ok_or(ServeError::NotServed)?;
    let header = read_bytes(socket).await.map_err(dropped)?;
    let server = network.bulk_server(service).ok_or(ServeError::NotServed)?;

    let (chunks, stream) = mpsc::channel(QUEUE_LEN);
    let (reply_to, reply) = oneshot::channel();
    server.serve_bulk(BulkStream::new(link.session.clone(), header, stream, reply_to));

    let mut total = 0_u64;
    let mut acknowledged = 0_u64;
    loop {
        let kind = socket.read_u8().await.map_err(dropped)?;
        let bytes = read_bytes(socket).await.map_err(dropped)?;
        total += bytes.len() as u64;
        let chunk = match kind {
            DATA => Chunk::Data(bytes),
            END => Chunk::End,
            _ => return Err(ServeError::Dropped),
        };
        chunks.send(chunk).await.map_err(|_| ServeError::Dropped)?;
        if kind == END {
            break;
        }

        // Send one acknowledgement per `CHUNK_LEN_MAX` bytes. One per chunk could fill the return path if the chunks
        // are tiny, because the sender reads acknowledgements only when it has to wait. Fewer would stall the sender,
        // whose window holds at least two chunks.
        if total - acknowledged >= CHUNK_LEN_MAX as u64 {
            acknowledged = total;
            let mut ack = [ACK; 9];
            ack[1..].copy_from_slice(&total.to_le_bytes());
            socket.send(&ack).await.map_err(dropped)?;
        }
    }

    let reply = reply.await.map_err(|_| ServeError::Dropped)?;
    write_frame(socket, REPLY, &reply).await.map_err(dropped)
}

async fn write_frame(socket: &mut Socket, kind: u8, bytes: &[u8]) -> io::Result<()> {
    let mut head = [kind; 5];
    head[1..].copy_from_slice(&u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_le_bytes());
    let (first, rest) = bytes.split_at(bytes.len().min(BYTES_BETWEEN_YIELDS));
    socket.write_all_buf(&mut Buf::chain(head.as_slice(), first)).await?;
    for part in rest.chunks(BYTES_BETWEEN_YIELDS) {
        tokio::task::yield_now().await;
        socket.write_all(part).await?;
    }
    socket.flush().await
}

async fn read_bytes(socket: &mut Socket) -> io::Result<Bytes> {
    let len = socket.read_u32_le().await? as usize;
    if len > CHUNK_LEN_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut bytes = BytesMut::with_capacity(len);
    while bytes.len() < len {
        let part = (len - bytes.len()).min(BYTES_BETWEEN_YIELDS);
        if socket.read_buf(&mut (&mut bytes).limit(part)).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        tokio::task::yield_now().await;
    }
    Ok(bytes.freeze())
}
