//! A minimal RPC: frames with length, id and body, a oneshot channel per call, and one writer task.
//!
//! It contains the most important optimisation: the writer yields once before it drains its queue into a single write. It
//! has no keys, workers, limits or deadlines, and its single reader task echoes directly.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tumen_actors::task;

use crate::bench::load::Caller;
use crate::bench::order_error::OrderError;
use crate::bench::protocol::{BenchCommand, reject_commands};

const READ_LEN: usize = 64 << 10;

type PendingCalls = Arc<Mutex<HashMap<u64, oneshot::Sender<Bytes>>>>;

/// Echoes every frame on every connection.
pub(in crate::bench) async fn run_echo(
    commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    task::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if stream.set_nodelay(true).is_err() {
                continue;
            }
            let (reading, writing) = stream.into_split();
            let writer = spawn_writer(writing);
            task::spawn(read_frames(reading, move |id, body| drop(writer.send((id, body)))));
        }
    });
    reject_commands(&address, commands).await
}

/// Forwards every frame to all echo processes in `to`, a comma-separated list, and replies after the first of them has
/// replied. A primary with three replicas does the same: it acknowledges a write as soon as one of the two others has it.
pub(in crate::bench) async fn run_relay(
    to: &str,
    commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    let to: Vec<String> = to.split(',').map(str::to_owned).collect();
    task::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            // A failed connection is closed, which informs the caller.
            drop(forward(stream, &to).await);
        }
    });
    reject_commands(&address, commands).await
}

async fn forward(stream: TcpStream, to: &[String]) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let (reading, writing) = stream.into_split();
    let caller = spawn_writer(writing);
    let unanswered = Arc::<Mutex<HashSet<u64>>>::default();

    let mut echoes = Vec::new();
    for address in to {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (reading, writing) = stream.into_split();
        echoes.push(spawn_writer(writing));

        let caller = caller.clone();
        let unanswered = Arc::clone(&unanswered);
        task::spawn(read_frames(reading, move |id, body| {
            let is_first = unanswered.lock().remove(&id);
            if is_first {
                drop(caller.send((id, body)));
            }
        }));
    }

    task::spawn(read_frames(reading, move |id, body| {
        unanswered.lock().insert(id);
        for echo in &echoes {
            drop(echo.send((id, body.clone())));
        }
    }));
    Ok(())
}

/// The calling side of one connection.
#[derive(Clone)]
pub(in crate::bench) struct Client {
    writer: mpsc::UnboundedSender<(u64, Bytes)>,
    pending: PendingCalls,
    next: Arc<AtomicU64>,
}

impl Client {
    pub(in crate::bench) async fn connect(to: &str) -> Result<Self, OrderError> {
        let stream = TcpStream::connect(to).await?;
        stream.set_nodelay(true)?;
        let (reading, writing) = stream.into_split();
        let pending = PendingCalls::default();
        let pending_calls = Arc::clone(&pending);
        task::spawn(async move {
            let on_reply = |id, body| {
                let caller = pending_calls.lock().remove(&id);
                if let Some(caller) = caller {
                    drop(caller.send(body));
                }
            };
            read_frames(reading, on_reply).await;
            // Dropping the senders fails all waiting calls.
            pending_calls.lock().clear();
        });
        Ok(Self { writer: spawn_writer(writing), pending, next: Arc::default() })
    }
}

impl Caller for Client {
    async fn call(&self, number: u64) -> Result<(), OrderError> {
        let mut body = [7; 64];
        body[..8].copy_from_slice(&number.to_le_bytes());
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let (caller, reply) = oneshot::channel();
        self.pending.lock().insert(id, caller);
        drop(self.writer.send((id, Bytes::copy_from_slice(&body))));
        match reply.await {
            Ok(echo) if *echo == body => Ok(()),
            Ok(_) => Err(OrderError::UnexpectedReply),
            Err(_) => Err(OrderError::failed("the connection ended")),
        }
    }
}

fn spawn_writer(mut socket: OwnedWriteHalf) -> mpsc::UnboundedSender<(u64, Bytes)> {
    let (queue, mut queued) = mpsc::unbounded_channel::<(u64, Bytes)>();
    task::spawn(async move {
        let mut buffer = BytesMut::with_capacity(READ_LEN);
        while let Some((id, body)) = queued.recv().await {
            put_frame(&mut buffer, id, &body);
            tokio::task::yield_now().await;
            while let Ok((id, body)) = queued.try_recv() {
                put_frame(&mut buffer, id, &body);
            }
            if socket.write_all(&buffer).await.is_err() {
                return;
            }
            buffer.clear();
        }
    });
    queue
}

fn put_frame(buffer: &mut BytesMut, id: u64, body: &[u8]) {
    buffer.put_u32_le(8 + body.len() as u32);
    buffer.put_u64_le(id);
    buffer.put_slice(body);
}

/// Processes every frame of one read before it yields.
async fn read_frames(mut socket: OwnedReadHalf, mut on_frame: impl FnMut(u64, Bytes)) {
    let mut buffer = BytesMut::with_capacity(READ_LEN);
    while socket.read_buf(&mut buffer).await.is_ok_and(|len| len > 0) {
        while buffer.len() >= 4 {
            let len = u32::from_le_bytes([buffer[0], buffer[1], buffer[2], buffer[3]]) as usize;
            if buffer.len() < 4 + len {
                break;
            }
            buffer.advance(4);
            let mut frame = buffer.split_to(len).freeze();
            on_frame(frame.get_u64_le(), frame);
        }
        buffer.reserve(READ_LEN);
    }
}
