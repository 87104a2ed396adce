//! A *pipe* buffers the items of one stream on one node, and records how the stream terminates. The first termination
//! counts, unless items are discarded.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tumen_core::NodeBoot;

use super::link::{self, Chunk, Credit, Frame, Message};
use super::{BUSY_TICKS_MAX, End, SILENT_TICKS_MAX, StreamAborted, Streams, Ticket, WINDOW_MIN};
use crate::caller::Caller;
use crate::tasks::LinkedStream;
use crate::transport::Session;

/// Bytes that may be unread if the sender can't wait.
const BACKLOG_MAX: usize = 4 << 20;
/// Each item begins with its length.
const HEADER_LEN: usize = size_of::<u32>();

pub(super) struct Pipe {
    pub(super) streams: Arc<Streams>,
    pub(super) id: u64,
    /// Notified when there is capacity, and when the stream terminates.
    pub(super) changed: Notify,
    state: Mutex<State>,
}

/// The other party of a pipe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Peer {
    /// The opening handler still runs, in this task.
    Opening(Option<tokio::task::Id>),
    /// The ticket is in flight to the caller.
    #[default]
    Unclaimed,
    LocalReader,
    /// The items go to this pipe of another node.
    Reader(Ticket),
    /// The items come from this pipe of another node.
    Sender(Ticket),
}

/// Stalled readers sort last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Backlog {
    stalled_ticks: u32,
    bytes: usize,
}

#[derive(Default)]
struct State {
    peer: Peer,
    /// The caller to which the ticket goes.
    caller: Option<Caller>,
    /// The oldest items. Once they are taken, `newer` takes their place.
    older: Bytes,
    older_capacity: usize,
    newer: Vec<u8>,
    end: Option<End>,
    reader: Option<Waker>,
    /// Number of chunks that were sent or received.
    chunks: u64,
    /// The last credit from a reader's node.
    credit: Credit,
    /// True while the pipe is in the queue of its link.
    is_queued: bool,
    /// True once the sender's node must send no further chunk.
    is_released: bool,
    silent_ticks: u32,
    stalled_ticks: u32,
}

impl Pipe {
    pub(super) fn new(streams: Arc<Streams>, id: u64, peer: Peer) -> Self {
        Self { streams, id, changed: Notify::new(), state: Mutex::new(State { peer, ..State::default() }) }
    }

    /// Appends an item, and returns whether the stream is open. `Pending`: the window is full.
    pub(super) fn push(self: &Arc<Self>, item: &[u8], can_wait: bool) -> Poll<bool> {
        let pushed = self.update(|state| {
            if state.end.is_some() {
                return Poll::Ready(false);
            }
            let is_full = state.newer.len() >= WINDOW_MIN && state.newer.len() >= self.streams.window();
            // The opening handler would wait for a reader that waits for its reply.
            if is_full && can_wait && state.peer != Peer::Opening(tokio::task::try_id()) {
                return Poll::Pending;
            }
            if is_full && state.older.len() + state.newer.len() >= BACKLOG_MAX {
                self.record_abort(state, StreamAborted::Behind);
                return Poll::Ready(false);
            }

            state.newer.reserve(HEADER_LEN + item.len());
            state.newer.extend_from_slice(&(item.len() as u32).to_le_bytes());
            state.newer.extend_from_slice(item);
            Poll::Ready(true)
        });
        self.streams.keep_limit();
        pushed
    }

    /// Takes the next item for a reader on this node.
    pub(super) fn poll_item(self: &Arc<Self>, cx: &Context<'_>) -> Poll<Result<Bytes, End>> {
        self.update(|state| {
            let mut item = state.take_items(1);
            if item.try_get_u32_le().is_ok() {
                return Poll::Ready(Ok(item));
            }
            if let Some(end) = &state.end {
                return Poll::Ready(Err(end.clone()));
            }
            state.reader = Some(cx.waker().clone());
            Poll::Pending
        })
    }

    /// Closes the stream after the items that it already has. Returns false if it was already closed.
    pub(super) fn end(self: &Arc<Self>, end: End) -> bool {
        self.update(|state| {
            let was_open = state.end.is_none();
            state.end.get_or_insert(end);
            was_open
        })
    }

    /// Like [`Self::end`], for when the runtime aborts the stream.
    pub(super) fn abort(self: &Arc<Self>, reason: StreamAborted) {
        self.update(|state| self.record_abort(state, reason));
    }

    /// Aborts the stream, and discards its unread items.
    pub(super) fn discard(self: &Arc<Self>, reason: StreamAborted) {
        self.update(|state| {
            if state.has_items() {
                state.clear();
                state.end = None;
                self.record_abort(state, reason);
            }
        });
    }

    /// Frees the pipe's share of the node's limits, because nobody will read further items.
    pub(super) fn release(self: &Arc<Self>) {
        self.update(|state| {
            state.clear();
            state.end = Some(End::Aborted(String::new()));
            state.is_released = true;
        });
        self.streams.remove(self.id);
    }

    /// The other node is unreachable, or doesn't know the stream. A reader still gets the items that have arrived.
    pub(super) fn handle_lost(self: &Arc<Self>, reason: StreamAborted) {
        self.abort(reason);
        if !self.is_read_here() {
            self.release();
        }
    }

    pub(super) fn handle_opened(&self, caller: Option<Caller>) {
        let mut state = self.state.lock();
        state.peer = Peer::Unclaimed;
        state.caller = caller;
    }

    /// Returns false if the stream has a reader. An idempotency key can give one ticket to several callers.
    pub(super) fn claim(&self, reader: Peer) -> bool {
        let mut state = self.state.lock();
        let is_free = state.peer == Peer::Unclaimed;
        if is_free {
            state.peer = reader;
        }
        is_free
    }

    /// Handles a message from a pipe of another node. Returns false if that is not this pipe's peer.
    pub(super) fn handle_message(self: &Arc<Self>, node: &NodeBoot, pipe: u64, message: Message) -> bool {
        let from = Ticket { node: node.clone(), pipe };
        self.claim(Peer::Reader(from.clone()));
        if !matches!(&self.state.lock().peer, Peer::Reader(peer) | Peer::Sender(peer) if *peer == from) {
            return false;
        }

        match message {
            Message::Read(credit) => self.update(|state| {
                state.silent_ticks = 0;
                if credit.chunks >= state.credit.chunks {
                    state.credit = credit;
                }
            }),
            Message::Chunk(Chunk { number, items, end }) => self.update(|state| {
                // A link resends the frames whose response it has missed.
                if state.end.is_none() && number == state.chunks + 1 {
                    state.chunks = number;
                    state.newer.extend_from_slice(&items);
                    state.end = end;
                }
            }),
            Message::Close => self.release(),
        }
        true
    }

    /// The peer has accepted a frame.
    pub(super) fn handle_accepted(&self) {
        self.state.lock().silent_ticks = 0;
    }

    pub(super) fn handle_tick(self: &Arc<Self>, is_lease_lost: bool, sessions: &[Session]) {
        let is_silent = self.update(|state| {
            state.stalled_ticks += u32::from(state.has_items());
            state.silent_ticks += u32::from(self.expects_news(state));
            if is_lease_lost && !matches!(state.peer, Peer::Sender(_)) {
                self.record_abort(state, StreamAborted::NoLease);
            }
            state.is_silent(sessions)
        });

        if is_silent {
            self.handle_lost(StreamAborted::Silent);
        } else {
            self.send_heartbeat();
        }
    }

    /// Shows the sender's node that the reader is there.
    pub(super) fn send_heartbeat(self: &Arc<Self>) {
        let mut state = self.state.lock();
        if matches!(state.peer, Peer::Sender(_)) && state.end.is_none() {
            self.enqueue(&mut state);
        }
    }

    /// Returns what the pipe has for its peer, when it has its turn in the link.
    pub(super) fn take_frame(self: &Arc<Self>) -> Option<Frame> {
        self.update(|state| {
            state.is_queued = false;
            let (to, message) = match state.peer {
                Peer::Sender(Ticket { pipe, .. }) if state.end.is_some() => (pipe, Message::Close),
                Peer::Sender(Ticket { pipe, .. }) => {
                    let chunks = state.chunks + u64::from(state.newer.is_empty());
                    (pipe, Message::Read(Credit { chunks, len: self.streams.window() }))
                }
                Peer::Reader(Ticket { pipe, .. }) if state.has_chunk() => {
                    (pipe, Message::Chunk(state.take_chunk()))
                }
                _ => return None,
            };
            Some(Frame { from: self.id, to, message })
        })
    }

    pub(super) fn is_read_here(&self) -> bool {
        matches!(self.state.lock().peer, Peer::LocalReader | Peer::Sender(_))
    }

    /// `None`: the pipe holds no more than each stream may.
    pub(super) fn backlog(&self) -> Option<Backlog> {
        let state = self.state.lock();
        let bytes = state.capacity();
        (bytes > 4 * WINDOW_MIN).then_some(Backlog { stalled_ticks: state.stalled_ticks, bytes })
    }

    /// Returns whether the silence of the other end counts.
    fn expects_news(&self, state: &State) -> bool {
        match state.peer {
            Peer::Opening(_) | Peer::LocalReader => false,
            // The ticket may take the call's whole time, as when its entry waits for a replica.
            Peer::Unclaimed => {
                let callers = self.streams.lease_guard.actor_tracker().callers();
                state.caller.is_none_or(|caller| callers.is_gone(caller))
            }
            Peer::Reader(_) | Peer::Sender(_) => true,
        }
    }

    /// Changes the state, counts its memory, and wakes each party that can continue.
    fn update<T>(self: &Arc<Self>, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let capacity = state.capacity();
        let was_open = state.end.is_none();
        let had_newer = !state.newer.is_empty();
        let result = change(&mut state);

        if state.capacity() != capacity {
            self.streams.bytes.fetch_add(state.capacity().wrapping_sub(capacity), Ordering::Relaxed);
        }
        let concerns_sender = was_open && (state.end.is_some() || (had_newer && state.newer.is_empty()));
        if state.has_chunk() || (concerns_sender && matches!(state.peer, Peer::Sender(_))) {
            self.enqueue(&mut state);
        }
        let reader = if state.is_readable() { state.reader.take() } else { None };
        drop(state);

        if concerns_sender {
            self.changed.notify_waiters();
        }
        if let Some(reader) = reader {
            reader.wake();
        }
        result
    }

    fn enqueue(self: &Arc<Self>, state: &mut State) {
        if let Peer::Reader(peer) | Peer::Sender(peer) = &state.peer
            && !state.is_queued
        {
            state.is_queued = true;
            link::enqueue(self, &peer.node, matches!(state.peer, Peer::Reader(_)));
        }
    }

    fn record_abort(&self, state: &mut State, reason: StreamAborted) {
        if state.end.is_none() {
            tracing::debug!(pipe = self.id, peer = ?state.peer, why = %reason, "stream aborted");
            self.streams.aborted.fetch_add(1, Ordering::Relaxed);
            state.end = Some(End::Aborted(reason.to_string()));
        }
    }
}

impl LinkedStream for Pipe {
    fn id(&self) -> u64 {
        self.id
    }

    fn is_open(&self) -> bool {
        self.state.lock().end.is_none()
    }

    fn handle_owner_ended(self: Arc<Self>) {
        self.abort(StreamAborted::ActorEnded);
    }

    fn handle_task_failed(self: Arc<Self>) {
        self.abort(StreamAborted::TaskFailed);
    }
}

impl State {
    /// Takes whole items, until they have `len` bytes.
    fn take_items(&mut self, len: usize) -> Bytes {
        if self.older.is_empty() {
            self.older_capacity = self.newer.capacity();
            self.older = std::mem::take(&mut self.newer).into();
        }
        self.stalled_ticks = 0;

        let mut taken = 0;
        while let Some(header) = self.older.get(taken..).and_then(<[u8]>::first_chunk) {
            if taken >= len {
                return self.older.split_to(taken);
            }
            taken += HEADER_LEN + u32::from_le_bytes(*header) as usize;
        }
        self.older_capacity = 0;
        std::mem::take(&mut self.older)
    }

    fn take_chunk(&mut self) -> Chunk {
        self.chunks += 1;
        let items = self.take_items(self.credit.len);
        let end = if self.has_items() { None } else { self.end.clone() };
        Chunk { number: self.chunks, items, end }
    }

    fn clear(&mut self) {
        self.older = Bytes::new();
        self.older_capacity = 0;
        self.newer = Vec::new();
    }

    fn is_silent(&self, sessions: &[Session]) -> bool {
        if self.silent_ticks < SILENT_TICKS_MAX {
            return false;
        }
        let (Peer::Reader(peer) | Peer::Sender(peer)) = &self.peer else { return true };
        self.silent_ticks >= BUSY_TICKS_MAX || sessions.iter().all(|session| session.peer != peer.node)
    }

    fn has_chunk(&self) -> bool {
        self.chunks < self.credit.chunks && self.is_readable() && !self.is_released
    }

    fn is_readable(&self) -> bool {
        self.has_items() || self.end.is_some()
    }

    fn has_items(&self) -> bool {
        !self.older.is_empty() || !self.newer.is_empty()
    }

    fn capacity(&self) -> usize {
        self.older_capacity + self.newer.capacity()
    }
}
