//! The state of the simulated network: its nodes, their sessions, and the planned events.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use tokio::sync::Notify;
use tokio::time::Instant;
use tumen_core::MonotonicTime;
use tumen_core::cluster::membership::greeting::Greeting;
use tumen_core::cluster::transport::SendWindow;
use tumen_core::cluster::transport::dial_schedule::{Dial, DialSchedule};
use tumen_core::ids::{NodeBoot, NodeName};

use super::bandwidth::Interface;
use tumen_actors::transport::{
    Channel, Cookie, Counts, Event, GreetingFactory, Handler, Handlers, LaneError, Probe, ReplyHandler,
    Serve, Service, Session, Settings, Subscriber,
};
use tumen_actors::watch;

/// Behaviour of a simulated network without cuts.
#[derive(Clone, Debug)]
pub struct NetworkConditions {
    /// Latency of a message, drawn from this range. Later messages never overtake earlier ones. Default 50 µs to 500 µs.
    pub latency: Range<Duration>,
    /// Number of messages per million that break their session instead of arriving. Default 0.
    pub breaks_per_million: u32,
}

impl Default for NetworkConditions {
    fn default() -> Self {
        Self { latency: Duration::from_micros(50)..Duration::from_micros(500), breaks_per_million: 0 }
    }
}

/// The state of the network, with its lock and the driver's wake-up call.
pub(super) struct Inner {
    pub(super) state: Mutex<State>,
    pub(super) wake: Arc<Notify>,
}

impl Inner {
    /// Changes the state, and wakes the driver if it would otherwise be late.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);

        let next = state.schedule.first_key_value().map(|(slot, _)| slot.at);
        let is_late = next.is_some_and(|next| state.driver_due_at.is_none_or(|due_at| next < due_at));
        if is_late || !state.calls.is_empty() {
            self.wake.notify_one();
        }
        result
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.wake.notify_one();
    }
}

pub(super) struct State {
    pub(super) rng: SmallRng,
    pub(super) conditions: NetworkConditions,
    /// Bandwidth of each node in each direction. `None`: no limit.
    pub(super) bytes_per_second: Option<u64>,
    pub(super) origin: Instant,
    /// Ordered by time, and then by the order of planning.
    pub(super) schedule: BTreeMap<Slot, ScheduledEvent>,
    pub(super) scheduled_count: u64,
    /// Time by which the driver next reads the schedule. `None`: it waits for a wake-up call.
    pub(super) driver_due_at: Option<Instant>,
    pub(super) nodes: Vec<Node>,
    pub(super) addresses: BTreeMap<String, usize>,
    pub(super) links: BTreeMap<u64, Link>,
    pub(super) link_count: u64,
    /// Directions without a connection, from one node to another.
    pub(super) cuts: BTreeSet<(NodeName, NodeName)>,
    /// Calls that the driver makes in this order, once it holds no lock.
    pub(super) calls: Vec<Call>,
    /// Start of the present standstill, and the events that it postpones with their planned times.
    pub(super) standstill: Option<(Instant, Vec<(Instant, ScheduledEvent)>)>,
    pub(super) trace_hash: u64,
}

impl State {
    pub(super) fn moment(&self) -> MonotonicTime {
        epoch() + self.origin.elapsed()
    }
}

/// Starts at one hour, so that subtracting a timeout from the current time never reaches zero.
pub(super) const fn epoch() -> MonotonicTime {
    MonotonicTime::from_millis(3_600_000)
}

/// A planned event.
pub(super) enum ScheduledEvent {
    /// A node dials the due addresses, if this time is still the planned one.
    Dials { node: usize, at: Instant },
    /// A dial has connected, and the two nodes exchange greetings.
    Handshake { node: usize, dial: Dial },
    /// A dial has failed.
    DialFailed { node: usize, dial: Dial, probe: Probe },
    /// The session starts at the end that was dialled.
    SessionUp { link: u64, end: usize },
    /// A message arrives at an end.
    Control { link: u64, end: usize, channel: Channel, body: Bytes },
    /// A request arrives at an end.
    Request { link: u64, end: usize, service: Service, id: u64, within: Duration, body: Bytes },
    /// A reply arrives at the requesting end.
    Reply { link: u64, end: usize, id: u64, outcome: Result<Bytes, LaneError> },
    /// The deadline of a request has passed at the requesting end.
    Expire { link: u64, end: usize, id: u64 },
    /// The peer's end has closed.
    Closed { link: u64, end: usize },
    /// No message has been able to reach an end since `since`.
    Silence { link: u64, end: usize, since: Instant },
}

/// A call to make while no lock is held.
pub(super) enum Call {
    Handle(Handler, Session, Bytes),
    Notify(Subscriber, Event),
    Complete(ReplyHandler, Result<Bytes, LaneError>),
    Serve {
        server: Arc<dyn Serve>,
        service: Service,
        link: u64,
        end: usize,
        session: Session,
        id: u64,
        deadline: Instant,
        body: Bytes,
    },
}

/// A simulated node: its handlers, its known addresses, and the messages that wait while it is frozen.
pub(super) struct Node {
    pub(super) local: NodeBoot,
    pub(super) address: String,
    pub(super) greet: GreetingFactory,
    pub(super) cookie: Cookie,
    pub(super) settings: Settings,
    /// The cluster's lease. Zero until it is known.
    pub(super) lease: Duration,
    /// True if its process runs or is frozen.
    pub(super) alive: bool,
    pub(super) started: bool,
    pub(super) frozen: bool,
    /// Events for this node while it was frozen.
    pub(super) missed: Vec<ScheduledEvent>,
    /// Messages that it sent while it was frozen.
    pub(super) unsent: Vec<(Destination, ScheduledEvent)>,
    pub(super) handlers: Handlers,
    pub(super) subscriber: Option<Subscriber>,
    /// Link to each peer, including those that are not up yet.
    pub(super) links: BTreeMap<NodeName, u64>,
    /// Number of sessions so far.
    pub(super) session_count: u64,
    pub(super) dial_schedule: DialSchedule,
    /// Planned time of its next dials.
    pub(super) dials_at: Option<Instant>,
    pub(super) counts: Counts,
    pub(super) sent: Sent,
    pub(super) interface: Interface,
}

impl Node {
    pub(super) fn new(
        local: NodeBoot,
        address: String,
        greet: GreetingFactory,
        cookie: Cookie,
        settings: Settings,
        dial_schedule: DialSchedule,
    ) -> Self {
        Self {
            local,
            address,
            greet,
            cookie,
            settings,
            lease: Duration::ZERO,
            alive: true,
            started: false,
            frozen: false,
            missed: Vec::new(),
            unsent: Vec::new(),
            handlers: Handlers::default(),
            subscriber: None,
            links: BTreeMap::new(),
            session_count: 0,
            dial_schedule,
            dials_at: None,
            counts: Counts::default(),
            sent: Sent::default(),
            interface: Interface::default(),
        }
    }
}

/// The messages, requests and replies that a node has sent. Sessions have no heartbeats here, and messages no headers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sent {
    /// Their number.
    pub messages: u64,
    /// The length of their bodies.
    pub bytes: u64,
    /// Number of connections that it has tried to open.
    pub dials: u64,
}

impl Sent {
    pub(super) const fn add(&mut self, len: usize) {
        self.messages += 1;
        self.bytes += len as u64;
    }
}

/// Lane of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    Control,
    Data,
    /// After all messages on both lanes.
    Both,
}

/// Destination of a message: one end of a link, on a lane.
#[derive(Clone, Copy, Debug)]
pub(super) struct Destination {
    pub(super) link: u64,
    /// Index of the receiving end. 0 is the node that dialled.
    pub(super) to: usize,
    pub(super) lane: Lane,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The peer may be sending already, but this end's node does not know the session yet.
    Pending,
    Up,
    Closed,
}

/// A request that waits for its reply.
pub(super) struct PendingRequest {
    pub(super) done: ReplyHandler,
    /// Length of its body, in bytes.
    pub(super) len: usize,
    pub(super) service: Service,
    /// Place of its deadline in the schedule.
    pub(super) expiry: Slot,
}

pub(super) struct End {
    pub(super) node: usize,
    pub(super) session: Session,
    /// The peer's greeting.
    pub(super) peer: Box<Greeting>,
    pub(super) stage: Stage,
    /// Time since which no message can reach this end.
    pub(super) silent_since: Option<Instant>,
    /// Earliest arrival time of the next message on each lane. It prevents messages from overtaking others.
    pub(super) earliest_arrival: [Instant; 2],
    /// Messages to this endpoint that a partition holds back.
    pub(super) held_back: Vec<(Destination, ScheduledEvent)>,
    /// Window for the control messages that this end has in flight.
    pub(super) window: SendWindow,
    /// Number of this end's bytes that its peer has received.
    pub(super) received: u64,
    /// Requests of this end that wait for a reply.
    pub(super) requests: BTreeMap<u64, PendingRequest>,
    pub(super) request_bytes: usize,
    pub(super) request_count: u64,
    /// Notifies bulk transfers that the session is over.
    pub(super) closed: watch::Sender<bool>,
}

impl End {
    pub(super) fn new(
        node: usize,
        session: Session,
        peer: Greeting,
        stage: Stage,
        window: usize,
        now: Instant,
    ) -> Self {
        Self {
            node,
            session,
            peer: Box::new(peer),
            stage,
            silent_since: None,
            earliest_arrival: [now; 2],
            held_back: Vec::new(),
            window: SendWindow::new(window as u64),
            received: 0,
            requests: BTreeMap::new(),
            request_bytes: 0,
            request_count: 0,
            closed: watch::Sender::new(false),
        }
    }

    /// Returns the arrival time on `lane` for a message that would arrive at `at` on its own.
    pub(super) fn arrival_time(&mut self, lane: Lane, at: Instant) -> Instant {
        let [control, data] = &mut self.earliest_arrival;
        match lane {
            Lane::Control => {
                *control = at.max(*control);
                *control
            }
            Lane::Data => {
                *data = at.max(*data);
                *data
            }
            Lane::Both => {
                let last = at.max(*control).max(*data);
                *control = last;
                *data = last;
                last
            }
        }
    }
}

/// A session between two simulated nodes.
pub(super) struct Link {
    pub(super) ends: [End; 2],
}

/// A place in the schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot {
    pub(super) at: Instant,
    /// Number of events that were planned before.
    pub(super) number: u64,
}
