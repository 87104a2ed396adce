//! Carries the frames of all streams from one node to another, with only one request in flight. So any number of
//! streams leaves the data lane free for calls. A frame may arrive more than once.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use tumen_core::NodeBoot;

use super::pipe::Pipe;
use super::{BUSY_TICKS_MAX, End, StreamAborted, Streams, TICK};
use crate::transport::{DATA_LEN_MAX, IncomingRequest, Service};
use crate::{codec, maintenance_timer, task};

/// Bytes of chunks after which a request takes no further frame.
const BATCH_LEN: usize = 256 << 10;
const RETRY_AFTER: Duration = Duration::from_millis(100);
const DELIVER_WITHIN: Duration = TICK.saturating_mul(BUSY_TICKS_MAX);

/// A request. Its response has a `bool` for each frame: whether the node knows the stream.
#[derive(Serialize, Deserialize)]
struct Batch {
    /// A later boot uses the same numbers for other pipes.
    to: NodeBoot,
    frames: Vec<Frame>,
}

/// A message between two pipes.
#[derive(Serialize, Deserialize)]
pub(super) struct Frame {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) message: Message,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Message {
    /// The reader is there. Answered by a `Chunk` once there are items, if the credit allows one.
    Read(Credit),
    Chunk(Chunk),
    /// The reader has left, or its node has the end.
    Close,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Credit {
    /// Number of chunks that the reader's node accepts, from the start of the stream.
    pub(super) chunks: u64,
    /// Bytes after which a chunk takes no further item.
    pub(super) len: usize,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Chunk {
    /// Counts from 1.
    pub(super) number: u64,
    pub(super) items: Bytes,
    pub(super) end: Option<End>,
}

pub(super) fn serve(streams: &Arc<Streams>) {
    // The streams hold the transport, so a strong reference would never be freed.
    let weak = Arc::downgrade(streams);
    let server = move |requests: &mut Vec<IncomingRequest>| {
        let Some(streams) = weak.upgrade() else { return };
        for request in requests.drain(..) {
            answer(&streams, request);
        }
    };
    streams.transport.serve(Service::Streams, Arc::new(server));
}

fn answer(streams: &Streams, request: IncomingRequest) {
    let Ok(batch) = codec::decode::<Batch>(&request.body, DATA_LEN_MAX) else { return };
    let is_for_this_boot = batch.to == *streams.transport.local();

    let mut known = Vec::new();
    for Frame { from, to, message } in batch.frames {
        let pipe = if is_for_this_boot { streams.find(to) } else { None };
        known.push(pipe.is_some_and(|pipe| pipe.handle_message(request.from(), from, message)));
    }
    streams.keep_limit();
    request.reply.send(&codec::encode(&known));
}

/// The pipes that have a frame for one node.
#[derive(Default)]
pub(super) struct Queue {
    /// They go first, so that no heartbeat waits behind items.
    reading: VecDeque<Arc<Pipe>>,
    sending: VecDeque<Arc<Pipe>>,
}

/// Gives a pipe a turn in the link to a node.
pub(super) fn enqueue(pipe: &Arc<Pipe>, to: &NodeBoot, is_sending: bool) {
    let streams = &pipe.streams;
    let mut state = streams.state.lock();
    let queue = state.links.entry(to.clone()).or_insert_with(|| {
        task::spawn_on(&streams.runtime, run(Arc::clone(streams), to.clone()));
        Queue::default()
    });
    let pipes = if is_sending { &mut queue.sending } else { &mut queue.reading };
    pipes.push_back(Arc::clone(pipe));
}

async fn run(streams: Arc<Streams>, to: NodeBoot) {
    while let Some(reading) = take_reading(&streams, &to) {
        let (pipes, request) = gather(&streams, &to, reading);
        let Some(known) = maintenance_timer::timeout(DELIVER_WITHIN, deliver(&streams, &to, &request)).await
        else {
            pipes.iter().for_each(|pipe| pipe.handle_lost(StreamAborted::Silent));
            continue;
        };

        for (pipe, is_known) in pipes.iter().zip(known) {
            if is_known {
                pipe.handle_accepted();
            } else {
                pipe.handle_lost(StreamAborted::Unknown);
            }
        }
    }
}

/// Returns `None` if no pipe is waiting, in which case the link is closed.
fn take_reading(streams: &Streams, to: &NodeBoot) -> Option<VecDeque<Arc<Pipe>>> {
    let mut state = streams.state.lock();
    let queue = state.links.get_mut(to)?;
    if queue.reading.is_empty() && queue.sending.is_empty() {
        state.links.remove(to);
        return None;
    }
    Some(std::mem::take(&mut queue.reading))
}

/// Returns the next request, and the pipe of each of its frames.
fn gather(streams: &Streams, to: &NodeBoot, mut reading: VecDeque<Arc<Pipe>>) -> (Vec<Arc<Pipe>>, Bytes) {
    let next_sending = || streams.state.lock().links.get_mut(to)?.sending.pop_front();
    let mut pipes = Vec::new();
    let mut frames = Vec::new();
    let mut len = 0;
    while len < BATCH_LEN {
        let Some(pipe) = reading.pop_front().or_else(next_sending) else { break };
        let Some(frame) = pipe.take_frame() else { continue };
        if let Message::Chunk(chunk) = &frame.message {
            len += codec::packed_len(chunk);
        }
        pipes.push(pipe);
        frames.push(frame);
    }
    (pipes, codec::encode(&Batch { to: to.clone(), frames }))
}

/// Retries a request until it gets a response, so that streams survive a change of sessions.
async fn deliver(streams: &Streams, to: &NodeBoot, request: &[u8]) -> Vec<bool> {
    loop {
        let write = |buffer: &mut BytesMut| buffer.extend_from_slice(request);
        let answer = streams.transport.call(&to.node, Service::Streams, DELIVER_WITHIN, write).await;
        match answer.map(|answer| codec::decode(&answer, DATA_LEN_MAX)) {
            Ok(Ok(known)) => return known,
            failure => tracing::debug!(%to, ?failure, "frames of streams are sent again"),
        }
        maintenance_timer::sleep(RETRY_AFTER).await;
    }
}

#[cfg(test)]
mod pinned {
    use super::*;

    #[test]
    fn these_types_keep_their_bytes() {
        crate::pinned::assert_bytes::<Batch>("streams_link::Batch");
        crate::pinned::assert_bytes::<Message>("streams_link::Message");
    }
}
