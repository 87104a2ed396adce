//! Requests and replies: the interface for servers, and the errors for callers.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tumen_core::ids::NodeBoot;

use super::{SendError, Session};

/// The longest wait, 100 years. A longer one would exceed the clock's range.
const WAIT_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// The deadline of a request: when it expires, and the length of the wait.
///
/// It is created once per attempt, with one read of the clock. That read is expensive compared with a call, which takes half
/// a microsecond.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deadline {
    at: Instant,
    within: Duration,
}

impl Deadline {
    /// Creates a deadline that expires `within` from now.
    pub fn after(within: Duration) -> Self {
        let within = within.min(WAIT_MAX);
        Self { at: Instant::now() + within, within }
    }

    /// Creates a deadline that expires at this time, or immediately if that has passed.
    pub fn at(at: Instant) -> Self {
        Self { at, within: at.saturating_duration_since(Instant::now()) }
    }

    /// Returns the time since [`Self::after`] created this value.
    pub fn elapsed(self) -> Duration {
        self.begun_at().elapsed()
    }

    /// Returns the time at which [`Self::after`] created this value.
    #[inline]
    pub fn begun_at(self) -> Instant {
        self.at - self.within
    }

    /// Returns when the deadline expires.
    pub const fn instant(self) -> Instant {
        self.at
    }

    /// Returns the length of the wait, measured from the creation of this value.
    pub const fn within(self) -> Duration {
        self.within
    }
}

/// Serves requests.
pub trait Serve: Send + Sync + 'static {
    /// Handles all requests of one service that one read delivered, so that a server can pass them on in groups. It runs on
    /// the connection's reader, so it must be quick and must not block. Requests that it leaves in `batch` are dropped, and
    /// thus answered with [`LaneError::Unanswered`].
    fn serve(&self, batch: &mut Vec<IncomingRequest>);
}

impl<F: Fn(&mut Vec<IncomingRequest>) + Send + Sync + 'static> Serve for F {
    fn serve(&self, batch: &mut Vec<IncomingRequest>) {
        self(batch);
    }
}

/// A request on the serving side.
#[derive(Debug)]
pub struct IncomingRequest {
    /// Bytes that the caller encoded.
    pub body: Bytes,
    /// When the caller stops waiting, by this node's clock. Later responses are useless.
    pub deadline: Instant,
    /// Sends the reply.
    pub reply: Responder,
}

impl IncomingRequest {
    /// Returns the calling node.
    pub fn from(&self) -> &NodeBoot {
        &self.reply.to.session().peer
    }
}

/// Sends replies. A lane implements this for the [`Responder`], which servers use.
pub trait ReplyTo: Send + Sync {
    /// Returns the session in which the requests arrived.
    fn session(&self) -> &Session;
    /// Sends the reply to request `id`.
    fn reply(&self, id: u64, encode: &mut dyn FnMut(&mut BytesMut));
    /// Fails request `id` with an error.
    fn fail(&self, id: u64, failure: ServeError);
    /// Returns whether the session is known to be closed, so that no reply can arrive.
    fn is_closed(&self) -> bool {
        false
    }
}

/// Error that a server returns instead of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ServeError {
    /// This node has no server for the service.
    NotServed = 1,
    /// The node is overloaded, and did not handle the request.
    Overloaded = 2,
    /// The request was dropped.
    Dropped = 3,
    /// The reply exceeds the size limit.
    ReplyLost = 4,
}

impl ServeError {
    pub(crate) const fn from_wire(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::NotServed,
            2 => Self::Overloaded,
            3 => Self::Dropped,
            4 => Self::ReplyLost,
            _ => return None,
        })
    }
}

impl From<ServeError> for LaneError {
    fn from(failure: ServeError) -> Self {
        match failure {
            ServeError::NotServed => Self::NotServed,
            ServeError::Overloaded => Self::PeerOverloaded,
            ServeError::Dropped => Self::Unanswered,
            ServeError::ReplyLost => Self::ReplyLost,
        }
    }
}

/// The right to respond to one request, once. If it is dropped unused, it responds with [`LaneError::Unanswered`].
pub struct Responder {
    to: Arc<dyn ReplyTo>,
    id: u64,
    open: bool,
}

impl Responder {
    /// Creates the responder for the request with this `id` in `to`.
    pub fn new(to: Arc<dyn ReplyTo>, id: u64) -> Self {
        Self { to, id, open: true }
    }

    /// See [`ReplyTo::is_closed`].
    pub fn is_closed(&self) -> bool {
        self.to.is_closed()
    }

    /// Replies with `body`.
    pub fn send(self, body: &[u8]) {
        self.send_with(|buffer| buffer.extend_from_slice(body));
    }

    /// Replies with the bytes that `encode` appends. It writes into the connection's buffer, under its lock. It must neither
    /// read nor shorten the existing contents.
    pub fn send_with(mut self, encode: impl FnOnce(&mut BytesMut)) {
        self.open = false;
        let mut encode = Some(encode);
        self.to.reply(self.id, &mut |buffer| {
            if let Some(encode) = encode.take() {
                encode(buffer);
            }
        });
    }

    /// Responds with an error. [`ServeError::Overloaded`] guarantees that the request was not handled.
    pub fn fail(mut self, failure: ServeError) {
        self.open = false;
        self.to.fail(self.id, failure);
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if self.open {
            self.to.fail(self.id, ServeError::Dropped);
        }
    }
}

impl fmt::Debug for Responder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Responder({} of {})", self.id, self.to.session().peer)
    }
}

/// Receiver of a reply. It is called exactly once.
pub enum ReplyHandler {
    /// Wakes a waiting caller.
    Wake(oneshot::Sender<Result<Bytes, LaneError>>),
    /// Runs on the connection's reader, so it must be quick and must not block.
    Run(Box<dyn FnOnce(Result<Bytes, LaneError>) + Send>),
}

impl ReplyHandler {
    /// Loads the caller's channel into the caches. Such loads overlap, whereas each completion would wait for its own.
    #[inline]
    pub(super) fn warm_up(&self) {
        if let Self::Wake(caller) = self {
            std::hint::black_box(caller.is_closed());
        }
    }

    /// Delivers the result.
    pub fn complete(self, outcome: Result<Bytes, LaneError>) {
        match self {
            // A caller that stopped waiting has dropped its receiver.
            Self::Wake(caller) => drop(caller.send(outcome)),
            Self::Run(run) => run(outcome),
        }
    }
}

impl fmt::Debug for ReplyHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ReplyHandler")
    }
}

/// Why a request has no reply. [`LaneError::maybe_delivered`] returns whether the peer may have acted on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
// Aligned for fast copies, as `CallError` is.
#[repr(u64)]
pub enum LaneError {
    /// The request was not sent.
    #[error("request not sent: {0}")]
    NotSent(#[from] SendError),
    /// The peer has no server for this service, and did not handle the request.
    #[error("the node does not serve this request (yet); nothing changed; retry later")]
    NotServed,
    /// The peer is overloaded, and did not handle the request.
    #[error("the node is overloaded; nothing changed; retry later")]
    PeerOverloaded,
    /// The peer accepted the request, and dropped it without a reply.
    #[error("the node dropped the request without a reply; it may have been carried out")]
    Unanswered,
    /// The peer handled the request. Its reply was too long for the lane or for its buffer.
    #[error("the node carried the request out, but its reply could not be sent")]
    ReplyLost,
    /// The session closed before the reply arrived, or the request was [abandoned](super::Transport::abandon_requests).
    #[error(
        "contact with the node was lost before the reply arrived; {}",
        if *maybe_delivered { "the request may have been carried out" } else { "nothing changed; retry" }
    )]
    Lost {
        /// True if the peer may have received the request.
        maybe_delivered: bool,
    },
    /// The reply did not arrive in time.
    #[error("no reply in time; the request may have been carried out")]
    Timeout,
}

impl LaneError {
    /// Returns true if the peer may have acted on the request.
    pub const fn maybe_delivered(&self) -> bool {
        match self {
            Self::NotSent(_) | Self::NotServed | Self::PeerOverloaded => false,
            Self::Unanswered | Self::ReplyLost | Self::Timeout => true,
            Self::Lost { maybe_delivered } => *maybe_delivered,
        }
    }
}
