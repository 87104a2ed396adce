//! Sessions between nodes: their events, and the callbacks that receive events and messages.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use tumen_core::cluster::membership::greeting::{Greeting, PeerRejection};
use tumen_core::ids::{NodeBoot, NodeName};

/// A session between two nodes, as one of them numbers it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// Name and boot id of the other node.
    pub peer: NodeBoot,
    /// Number of the session. This node counts over all peers, so that outdated events are recognised.
    pub number: u64,
}

/// Event of this node's sessions. One subscriber receives them, in order.
#[derive(Clone, Debug)]
pub enum Event {
    /// Both lanes to a peer are ready. No message of this session was delivered before.
    SessionUp {
        /// The peer's greeting.
        peer: Box<Greeting>,
        /// This node's number of the session.
        session: u64,
    },
    /// Both lanes of the session have closed. No message of this session is delivered after this event.
    SessionDown {
        /// Name and boot id of the peer.
        peer: NodeBoot,
        /// This node's number of the session.
        session: u64,
        /// Why the session closed.
        reason: DownReason,
    },
    /// The peer responds on the data lane, while bytes on its control lane are missing. This event recurs at each
    /// heartbeat, until the bytes arrive or the session is replaced.
    ControlStalled {
        /// Name and boot id of the peer.
        peer: NodeBoot,
    },
    /// Two nodes exchanged greetings, and do not become peers.
    Rejected {
        /// The address that was dialled, or the caller's address.
        address: String,
        /// The reason for the rejection.
        rejection: PeerRejection,
        /// True if this node rejected the other node, and false if it was rejected.
        by_us: bool,
    },
    /// A dial did not reach a node of the cluster. It is retried later.
    DialFailed {
        /// The address that was dialled.
        address: String,
        /// The node that is expected at the address, if it is known.
        node: Option<NodeName>,
        /// Result of the dial.
        probe: Probe,
        /// Number of consecutive failures.
        attempt: u32,
    },
}

/// Why a session closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DownReason {
    /// The peer closed its connection: its process stopped or crashed, or it closed this session for its own reasons.
    Closed,
    /// No data arrived for at least [`Settings::silent_after`](super::Settings::silent_after). This is a suspicion, not a proof that the peer is gone.
    Silence,
    /// A newer session with the same peer has replaced this one, or is about to because one connection is dead.
    Replaced,
    /// This node closed the session on request.
    Disconnected,
    /// This node's transport stopped.
    Stopped,
    /// The peer broke the protocol.
    Broken(String),
}

impl fmt::Display for DownReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed => f.write_str("closed by the peer"),
            Self::Silence => f.write_str("no data received"),
            Self::Replaced => f.write_str("replaced by a newer session"),
            Self::Disconnected => f.write_str("disconnected by this node"),
            Self::Stopped => f.write_str("this node's transport stopped"),
            Self::Broken(reason) => write!(f, "the peer broke the protocol: {reason}"),
        }
    }
}

/// Result of a dial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Probe {
    /// The connection was refused immediately: no process listens there.
    Refused,
    /// A process listens there. It may be frozen, or another program.
    Accepted,
    /// There was no response within the deadline, or no route. Nothing is known about the address.
    Silent,
}

/// Receives the messages of one channel, in order per session. It runs on the transport's own task, so it must be quick and
/// must not block; it should pass the message on to an actor. A panic loses only the message.
pub type Handler = Arc<dyn Fn(&Session, Bytes) + Send + Sync>;

/// Receives this node's session events, in order. The rules of a [`Handler`] apply.
pub type Subscriber = Arc<dyn Fn(Event) + Send + Sync>;

/// Creates this node's current greeting, which is the first message to every peer.
pub type GreetingFactory = Arc<dyn Fn() -> Greeting + Send + Sync>;

/// The transport's counters since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Connections that were closed because of invalid data, or because no data came.
    pub hostile: u64,
    /// Connections that were rejected with a reason.
    pub rejected: u64,
    /// Control-lane messages without a handler on this node.
    pub unhandled: u64,
    /// Messages and requests that were not sent because the limit of pending data was reached.
    pub overloaded: u64,
}
