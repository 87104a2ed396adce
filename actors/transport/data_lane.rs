//! The data lane: requests and replies, many in flight, on one connection for both directions.
//!
//! ```text
//!  request ─▶ buffer (locked) ─▶ writer: gathers, and takes all ─▶ … ─▶ reader: every frame ─▶ server, in batches
//!   done  ◀─ reader: every frame ◀─ … ◀─ writer ◀─ buffer (locked) ◀──────────────────────── Responder
//!
//!  frame: length (u32) · kind (u8) · id (u64) · request: service (u8), within (u32, ms), body
//!                                             · reply:   body
//!                                             · failure: code (u8)
//!                                             · time:    nothing. Its id is the sender's time of the next requests (ms)
//! ```
//!
//! Four properties make it fast:
//! - A sender only appends a frame to the connection's buffer, and continues.
//! - The writer yields before it takes the buffer, so that one write carries the frames of many senders.
//! - The reader handles every frame of one read before it yields to other tasks.
//! - The reader completes the caller of a reply itself, without a task or a timer per request.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::io::AsyncReadExt;
use tokio::sync::Notify;
use tokio::time::Instant;
use tumen_core::MonotonicTime;
use tumen_core::cluster::transport::delays::Delays;
use tumen_core::cluster::transport::pending_requests::PendingRequests;

use super::request::{IncomingRequest, ReplyTo, Responder, Serve, ServeError};
use super::socket::Socket;
use super::{
    DATA_LEN_MAX, Deadline, DownReason, LaneError, ReplyHandler, SERVICES, SendError, Service, Session,
};

const REQUEST: u8 = 1;
const REPLY: u8 = 2;
const FAILURE: u8 = 3;
const TIME: u8 = 4;
/// Timestamps are truncated to milliseconds, so this much of a delay is uncertain.
const TIME_STEP: Duration = Duration::from_millis(1);
/// Kind and id.
const HEADER_LEN: usize = 9;
/// Service and deadline.
const REQUEST_LEN: usize = 5;
/// The longest frame, without its length.
const FRAME_LEN_MAX: usize = HEADER_LEN + REQUEST_LEN + DATA_LEN_MAX;
/// Size of one read, in bytes.
const READ_LEN: usize = 64 << 10;
/// Number of consecutive reads before the writer gets its turn.
const READS_AT_ONCE: u32 = 8;
/// Number of times that the writer lets other tasks run before one write.
const YIELDS_MAX: usize = 8;
/// The writer stops gathering once the requests in flight would fill this many writes. With fewer, the two nodes would take turns
/// instead of working at the same time.
const WRITES_IN_FLIGHT: usize = 4;
/// A buffer with a greater capacity is freed after it was written, in bytes.
const BUFFER_KEPT: usize = 1 << 20;

/// Finds the server of a service.
pub(super) trait Servers: Send + Sync {
    fn server(&self, service: Service) -> Option<Arc<dyn Serve>>;
}

/// One session's data lane.
pub(super) struct DataLane {
    session: Session,
    socket: Socket,
    origin: Instant,
    requests_max: usize,
    window: usize,
    /// An encoder that panics under this lock leaves no partial frame: see [`Frame`].
    state: Mutex<LaneState>,
    /// Notified when a request expires earlier than the deadlines' task would wake up.
    earlier_due: Notify,
}

struct LaneState {
    buffer: BytesMut,
    waiting: PendingRequests<Waiter>,
    /// Number of frames in the buffer.
    unsent: usize,
    /// Bytes of all requests that wait for a reply.
    waiting_bytes: usize,
    /// Time at which the deadlines' task wakes up.
    wakes_at: MonotonicTime,
    /// Wakes the writer, if it waits for data.
    writer: Option<Waker>,
    /// True if the writer will check the buffer anyway, right after the reader.
    writes_soon: bool,
    /// Number of the peer's requests that are being served.
    serving: usize,
    /// The last timestamp that was sent to the peer. `None` if the peer can't read timestamps.
    sent_time: Option<u64>,
    closed: bool,
}

impl LaneState {
    /// Returns the writer's waker, if the writer must be woken for new data. `idle`: the buffer was empty before.
    fn writer(&mut self, idle: bool) -> Option<Waker> {
        if idle && !self.writes_soon { self.writer.take() } else { None }
    }
}

struct Waiter {
    done: ReplyHandler,
    len: usize,
    service: Service,
}

impl DataLane {
    pub(super) fn new(session: Session, socket: Socket, requests_max: usize, window: usize) -> Self {
        let state = LaneState {
            buffer: BytesMut::with_capacity(READ_LEN),
            waiting: PendingRequests::new(),
            unsent: 0,
            waiting_bytes: 0,
            wakes_at: MonotonicTime::MAX,
            writer: None,
            writes_soon: false,
            serving: 0,
            sent_time: None,
            closed: false,
        };
        let earlier_due = Notify::new();
        Self {
            session,
            socket,
            origin: Instant::now(),
            requests_max,
            window,
            state: Mutex::new(state),
            earlier_due,
        }
    }

    pub(super) const fn socket(&self) -> &Socket {
        &self.socket
    }

    /// Starts telling the peer when each request was made. The first frame shows the peer the latency of a request that
    /// hasn't waited.
    pub(super) fn send_times(&self) {
        let mut state = self.state.lock();
        state.sent_time = Some(0);
        Frame::begin(&mut state.buffer, TIME).finish(0);
    }

    /// Sends a request; see [`super::Transport::request`]. Returns `done` to the caller if nothing was sent.
    pub(super) fn request(
        &self,
        service: Service,
        deadline: Deadline,
        encode: &mut dyn FnMut(&mut BytesMut),
        done: ReplyHandler,
    ) -> Result<(), (SendError, ReplyHandler)> {
        let due = MonotonicTime::ZERO + deadline.instant().saturating_duration_since(self.origin);
        let within = deadline.within();
        let made_at = due.since(MonotonicTime::ZERO).saturating_sub(within).as_millis() as u64;

        let mut guard = self.state.lock();
        let state = &mut *guard;
        if state.closed {
            return Err((SendError::NoSession, done));
        }
        // A request that has timed out no longer waits, but stays in the buffer until the peer reads again.
        let queued = state.waiting_bytes.max(state.buffer.len());
        let is_full = state.waiting.len() >= self.requests_max || queued >= self.window;
        // Progress requests may enter a full lane. A dead control lane makes calls pile up, and must still be detected,
        // which takes one request for each heartbeat.
        if is_full
            && service != Service::Progress
            && !service.passes_full_lane(state.waiting.len(), self.requests_max)
        {
            return Err((SendError::Overloaded, done));
        }

        let idle = state.buffer.is_empty();
        let is_new_time = state.sent_time.is_some_and(|sent| sent != made_at);
        let frame = Frame::begin_request(&mut state.buffer, is_new_time.then_some(made_at));
        let [a, b, c, d] = u32::try_from(within.as_millis()).unwrap_or(u32::MAX).to_le_bytes();
        frame.buffer.extend_from_slice(&[service as u8, a, b, c, d]);
        encode(frame.buffer);
        let len = frame.len() - HEADER_LEN - REQUEST_LEN;
        if len > DATA_LEN_MAX {
            drop(frame);
            return Err((SendError::TooLong { len, max: DATA_LEN_MAX }, done));
        }

        let id = state.waiting.insert(Waiter { done, len, service }, due);
        frame.finish(id);
        state.sent_time = state.sent_time.and(Some(made_at));
        state.unsent += 1;
        state.waiting_bytes += len;
        let is_earliest = due < state.wakes_at;
        if is_earliest {
            state.wakes_at = due;
        }

        let writer = state.writer(idle);
        drop(guard);
        if let Some(writer) = writer {
            writer.wake();
        }
        if is_earliest {
            self.earlier_due.notify_one();
        }
        Ok(())
    }

    pub(super) fn bytes_read(&self) -> u64 {
        self.socket.bytes_read()
    }

    /// Closes the lane. Every waiting request fails, because its session was lost.
    pub(super) fn close(&self) {
        let waiting = {
            let mut state = self.state.lock();
            state.closed = true;
            state.buffer = BytesMut::new();
            state.waiting_bytes = 0;
            state.waiting.drain()
        };
        self.socket.shut();
        for waiter in waiting {
            complete(waiter, Err(LaneError::Lost { maybe_delivered: true }));
        }
    }

    /// Fails the waiting requests to these services. The lane continues, and ignores their late replies.
    pub(super) fn abandon_requests(&self, services: &[Service]) {
        let abandoned = {
            let mut state = self.state.lock();
            let abandoned = state.waiting.take_if(|waiter| services.contains(&waiter.service));
            let bytes: usize = abandoned.iter().map(|waiter| waiter.len).sum();
            state.waiting_bytes = state.waiting_bytes.saturating_sub(bytes);
            abandoned
        };
        for waiter in abandoned {
            complete(waiter, Err(LaneError::Lost { maybe_delivered: true }));
        }
    }

    /// Writes the contents of the buffer, as much as possible in one call.
    async fn write(&self) -> DownReason {
        let mut socket = self.socket.clone();
        let mut full = BytesMut::with_capacity(READ_LEN);
        loop {
            let busy = poll_fn(|cx| self.poll_buffer(cx)).await;
            // If no other request is in flight, gathering would only delay the single call.
            if busy {
                self.gather().await;
            }

            loop {
                {
                    let mut state = self.state.lock();
                    state.unsent = 0;
                    std::mem::swap(&mut state.buffer, &mut full);
                }
                if full.is_empty() {
                    break;
                }
                if socket.send(&full).await.is_err() {
                    return DownReason::Closed;
                }
                if full.capacity() > BUFFER_KEPT {
                    full = BytesMut::with_capacity(READ_LEN);
                }
                full.clear();
            }
        }
    }

    /// Lets other tasks run while they add frames. The larger a write, the more calls share a system call here and a mailbox there.
    async fn gather(&self) {
        let mut unsent = self.state.lock().unsent;
        for _ in 0..YIELDS_MAX {
            tokio::task::yield_now().await;
            let state = self.state.lock();
            let is_enough = state.buffer.len() >= READ_LEN / 2
                || state.unsent * WRITES_IN_FLIGHT >= state.waiting.len() + state.serving;
            if is_enough || state.unsent == unsent {
                return;
            }
            unsent = state.unsent;
        }
    }

    /// Waits until there is data to write. Returns true if more is likely to follow immediately.
    fn poll_buffer(&self, cx: &Context<'_>) -> Poll<bool> {
        let mut state = self.state.lock();
        state.writes_soon = false;
        if state.buffer.is_empty() {
            state.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(state.waiting.len() > 1 || state.serving > 0)
    }

    /// Reads frames, and delivers all frames of one read before it yields to other tasks.
    async fn read(self: &Arc<Self>, servers: &impl Servers) -> DownReason {
        let mut socket = self.socket.clone();
        let mut buffer = BytesMut::with_capacity(READ_LEN);
        let mut received = ReceivedFrames::default();
        for reads in 1_u32.. {
            // The writer belongs to the same task. It must get its turn even if data keeps arriving.
            if reads % READS_AT_ONCE == 0 {
                tokio::task::yield_now().await;
            }
            // While requests still refer to the buffer, its rest serves further reads.
            if !buffer.try_reclaim(READ_LEN) && buffer.capacity() - buffer.len() < READ_LEN / 2 {
                buffer.reserve(READ_LEN);
            }
            match socket.read_buf(&mut buffer).await {
                Ok(0) | Err(_) => return DownReason::Closed,
                Ok(_) => {}
            }
            let outcome = self.parse_frames(&mut buffer, &mut received);
            self.dispatch(servers, &mut received);
            if let Err(err) = outcome {
                return DownReason::Broken(err);
            }
        }
        DownReason::Closed
    }

    /// Takes every complete frame out of the buffer.
    fn parse_frames(
        self: &Arc<Self>,
        buffer: &mut BytesMut,
        received: &mut ReceivedFrames,
    ) -> Result<(), String> {
        let now = Instant::now();
        let mut delay = None;
        while buffer.len() >= 4 {
            let len = u32::from_le_bytes([buffer[0], buffer[1], buffer[2], buffer[3]]) as usize;
            if !(HEADER_LEN..=FRAME_LEN_MAX).contains(&len) {
                return Err(format!("a frame of {len} bytes"));
            }
            if buffer.len() < 4 + len {
                buffer.reserve(4 + len - buffer.len());
                return Ok(());
            }

            let mut frame = buffer.split_to(4 + len).freeze();
            frame.advance(4);
            let kind = frame.get_u8();
            let id = frame.get_u64_le();

            match kind {
                REPLY => received.replies.push((id, Ok(frame))),
                FAILURE => {
                    let failure = frame.first().and_then(|code| ServeError::from_wire(*code));
                    let failure = failure.ok_or_else(|| "an unknown failure".to_owned())?;
                    received.replies.push((id, Err(failure.into())));
                }
                TIME => {
                    received.made_at = Some(MonotonicTime::ZERO + Duration::from_millis(id));
                    delay = Some(received.delay(now - self.origin));
                }
                REQUEST if frame.len() >= REQUEST_LEN => {
                    let service = frame.get_u8();
                    let within = Duration::from_millis(u64::from(frame.get_u32_le()));
                    let delay = *delay.get_or_insert_with(|| received.delay(now - self.origin));
                    let to: Arc<dyn ReplyTo> = self.clone();
                    let reply = Responder::new(to, id);
                    // This node has no server for the services of later versions.
                    let at = if (service as usize) < SERVICES { service as usize } else { 0 };
                    received.requests[at].push(IncomingRequest {
                        body: frame,
                        deadline: now + within.saturating_sub(delay),
                        reply,
                    });
                    received.request_count += 1;
                }
                REQUEST => return Err("a truncated request".to_owned()),
                other => return Err(format!("an unknown kind of frame: {other}")),
            }
        }
        Ok(())
    }

    fn dispatch(&self, servers: &impl Servers, received: &mut ReceivedFrames) {
        let mut overrun = false;
        if received.request_count > 0 {
            let mut state = self.state.lock();
            state.writes_soon = true;
            state.serving += received.request_count;
            // A correct peer has fewer requests in flight. Another one must not fill this node's memory.
            overrun = state.serving > self.requests_max.saturating_mul(2);
            drop(state);

            // No call or reply of this read may overtake a subscription that the peer has made before it.
            let exchange = Service::Exchange as usize;
            if !received.requests[exchange].is_empty() {
                self.serve(servers, exchange, &mut received.requests[exchange], overrun);
            }
        }

        if !received.replies.is_empty() {
            let mut state = self.state.lock();
            for (id, reply) in received.replies.drain(..) {
                // The caller of a late reply no longer waits.
                let Some(waiter) = state.waiting.take(id) else { continue };
                state.waiting_bytes = state.waiting_bytes.saturating_sub(waiter.len);
                waiter.done.warm_up();
                received.completed.push((waiter, reply));
            }
            drop(state);

            for (waiter, reply) in received.completed.drain(..) {
                complete(waiter, reply);
            }
        }

        if std::mem::take(&mut received.request_count) > 0 {
            for (service, batch) in received.requests.iter_mut().enumerate() {
                if !batch.is_empty() {
                    self.serve(servers, service, batch, overrun);
                }
            }
        }
    }

    fn serve(&self, servers: &impl Servers, service: usize, batch: &mut Vec<IncomingRequest>, overrun: bool) {
        let server = Service::from_wire(service as u8).and_then(|service| servers.server(service));
        match server {
            _ if overrun => {
                batch.drain(..).for_each(|incoming| incoming.reply.fail(ServeError::Overloaded));
            }
            None => batch.drain(..).for_each(|incoming| incoming.reply.fail(ServeError::NotServed)),
            Some(server) => {
                if catch_unwind(AssertUnwindSafe(|| server.serve(batch))).is_err() {
                    tracing::error!(
                        peer = %self.session.peer, service,
                        "request handler panicked, its requests are dropped"
                    );
                }
                batch.clear();
            }
        }
    }

    /// Fails the requests whose deadlines have passed.
    async fn expire(&self) {
        let mut expired = Vec::new();
        loop {
            let next = {
                let mut state = self.state.lock();
                let next = state.waiting.next_due();
                state.wakes_at = next.unwrap_or(MonotonicTime::MAX);
                next
            };
            let due = next.map(|next| self.origin + next.since(MonotonicTime::ZERO));
            tokio::select! {
                () = self.earlier_due.notified() => {}
                () = tokio::time::sleep_until(due.unwrap_or(self.origin)), if due.is_some() => {}
            }

            {
                let mut state = self.state.lock();
                let now = self.now();
                state.waiting.expire(now, &mut expired);
                let bytes: usize = expired.iter().map(|waiter: &Waiter| waiter.len).sum();
                state.waiting_bytes = state.waiting_bytes.saturating_sub(bytes);
            }
            for waiter in expired.drain(..) {
                complete(waiter, Err(LaneError::Timeout));
            }
        }
    }

    fn send_reply(&self, id: u64, kind: u8, encode: &mut dyn FnMut(&mut BytesMut)) {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        state.serving = state.serving.saturating_sub(1);
        if state.closed {
            return;
        }

        let idle = state.buffer.is_empty();
        let full = kind == REPLY && state.buffer.len() >= self.window;
        let mut frame = Frame::begin(&mut state.buffer, kind);
        if !full {
            encode(frame.buffer);
        }
        if full || frame.len() > FRAME_LEN_MAX {
            drop(frame);
            frame = Frame::begin(&mut state.buffer, FAILURE);
            frame.buffer.put_u8(ServeError::ReplyLost as u8);
        }
        frame.finish(id);
        state.unsent += 1;

        let writer = state.writer(idle);
        drop(guard);
        if let Some(writer) = writer {
            writer.wake();
        }
    }

    fn now(&self) -> MonotonicTime {
        MonotonicTime::ZERO + self.origin.elapsed()
    }
}

impl ReplyTo for DataLane {
    fn session(&self) -> &Session {
        &self.session
    }

    fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    fn reply(&self, id: u64, encode: &mut dyn FnMut(&mut BytesMut)) {
        self.send_reply(id, REPLY, encode);
    }

    fn fail(&self, id: u64, failure: ServeError) {
        self.send_reply(id, FAILURE, &mut |buffer| buffer.put_u8(failure as u8));
    }
}

/// Runs the lane until its connection closes, and returns the reason.
///
/// This is a single task, which reads before it writes. The response to a request that is served immediately is
/// therefore written in the same turn, without a task switch.
pub(super) async fn run(servers: &impl Servers, lane: &Arc<DataLane>) -> DownReason {
    tokio::select! {
        biased;
        reason = lane.read(servers) => reason,
        reason = lane.write() => reason,
        () = lane.expire() => DownReason::Closed,
    }
}

fn complete(waiter: Waiter, outcome: Result<Bytes, LaneError>) {
    if catch_unwind(AssertUnwindSafe(|| waiter.done.complete(outcome))).is_err() {
        tracing::error!("reply handler panicked");
    }
}

/// Contents of one read, and what the reads before it have shown about delays.
#[derive(Default)]
struct ReceivedFrames {
    replies: Vec<(u64, Result<Bytes, LaneError>)>,
    completed: Vec<(Waiter, Result<Bytes, LaneError>)>,
    requests: [Vec<IncomingRequest>; SERVICES],
    request_count: usize,
    /// The peer's time of its next requests. An older release sends none.
    made_at: Option<MonotonicTime>,
    delays: Delays,
}

impl ReceivedFrames {
    /// Returns how long the requests have waited in buffers, if they are read when the lane has this age.
    fn delay(&mut self, age: Duration) -> Duration {
        let Some(made_at) = self.made_at else { return Duration::ZERO };
        self.delays.handle_read(MonotonicTime::ZERO + age, made_at).saturating_sub(TIME_STEP)
    }
}

/// A frame that is being written. If it is dropped before it is finished, the buffer has no trace of it.
struct Frame<'a> {
    buffer: &'a mut BytesMut,
    start: usize,
    /// Length of the buffer without this frame and its time.
    len_before: usize,
    finished: bool,
}

impl<'a> Frame<'a> {
    fn begin(buffer: &'a mut BytesMut, kind: u8) -> Self {
        let start = buffer.len();
        // `finish` fills in length and id.
        let mut head = [0; 4 + HEADER_LEN];
        head[4] = kind;
        buffer.extend_from_slice(&head);
        Self { buffer, start, len_before: start, finished: false }
    }

    /// Begins a request, behind a frame with this time.
    fn begin_request(buffer: &'a mut BytesMut, time: Option<u64>) -> Self {
        let len_before = buffer.len();
        if let Some(time) = time {
            Frame::begin(&mut *buffer, TIME).finish(time);
        }
        let mut frame = Self::begin(buffer, REQUEST);
        frame.len_before = len_before;
        frame
    }

    /// Returns the length so far, as the frame states it.
    fn len(&self) -> usize {
        self.buffer.len() - self.start - 4
    }

    fn finish(mut self, id: u64) {
        let len = u32::try_from(self.len()).unwrap_or(u32::MAX);
        let start = self.start;
        self.buffer[start..start + 4].copy_from_slice(&len.to_le_bytes());
        self.buffer[start + 5..start + 13].copy_from_slice(&id.to_le_bytes());
        self.finished = true;
    }
}

impl Drop for Frame<'_> {
    fn drop(&mut self) {
        if !self.finished {
            self.buffer.truncate(self.len_before);
        }
    }
}

#[cfg(test)]
mod tests;
