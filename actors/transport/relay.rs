//! Runs the relayed sessions of [`Relays`] over an adapter's direct sessions. To their users they are sessions like any other.
//!
//! ```text
//!  cast ────────▶ Channel::Relay ─▶ relay ─▶ the peer's handler      this file
//!  request, bulk ▶ Service::Relay ─▶ relay ─▶ the peer's server      forwarding
//! ```

mod forwarding;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;
use tumen_core::cluster::transport::relays::{Action, End, Frame, Relays, Route};
use tumen_core::ids::{NodeBoot, NodeName};
use tumen_core::{MonotonicTime, SortedMap};

use self::forwarding::{Forwarded, RelayedLink};
use super::{
    Backend, CONTROL_LEN_MAX, Channel, DownReason, Event, GreetingFactory, Handlers, SendError, Session,
    Subscriber,
};
use crate::maintenance_timer;
use crate::{codec, task};

/// Upper bound of the bytes that a relay adds to a message.
const ENVELOPE_LEN_MAX: usize = 256;

/// The relayed sessions of one node, and its work as a relay.
pub(super) struct Relay {
    backend: Arc<dyn Backend>,
    greet: GreetingFactory,
    origin: Instant,
    /// The adapter owns the receivers, and drops them when it stops, because they may own the transport.
    receivers: Weak<Mutex<Receivers>>,
    state: Mutex<State>,
    /// False while there is no relayed session, so that messages take no lock.
    has_links: AtomicBool,
    /// Held while events and messages are delivered, which keeps them in order. Their receivers take only `state`.
    delivery: Mutex<()>,
    wake: Arc<Notify>,
    forwarded: Arc<Forwarded>,
}

#[derive(Default)]
struct Receivers {
    handlers: Handlers,
    subscriber: Option<Subscriber>,
}

struct State {
    logic: Relays,
    links: SortedMap<NodeName, Arc<RelayedLink>>,
}

impl Relay {
    /// Registers the relay with the adapter, and starts its timer.
    pub(super) fn start(backend: Arc<dyn Backend>, greet: GreetingFactory) -> Arc<Self> {
        let receivers = Arc::new(Mutex::default());
        let state = State { logic: Relays::new(backend.local().node.clone()), links: SortedMap::new() };
        let relay = Arc::new(Self {
            backend,
            greet,
            origin: maintenance_timer::now(),
            receivers: Arc::downgrade(&receivers),
            state: Mutex::new(state),
            has_links: AtomicBool::new(false),
            delivery: Mutex::default(),
            wake: Arc::default(),
            forwarded: Arc::default(),
        });

        let weak = Arc::downgrade(&relay);
        let handler = move |session: &Session, body: Bytes| {
            let _owned = &receivers;
            if let Some(relay) = weak.upgrade() {
                relay.handle_frame(&session.peer, &body);
            }
        };
        relay.backend.on_control(Channel::Relay, Arc::new(handler));
        relay.serve_forwarding();

        let ticking = tick(Arc::downgrade(&relay), Arc::clone(&relay.wake));
        task::spawn_on(&relay.backend.control_runtime(), ticking);
        relay
    }

    /// Changes the handlers and servers of relayed sessions.
    pub(super) fn register(&self, change: impl FnOnce(&mut Handlers)) {
        self.with_receivers(|receivers| change(&mut receivers.handlers));
    }

    /// Returns the subscriber for the adapter. It passes direct and relayed sessions to `subscriber`, one per peer at a time.
    pub(super) fn subscribe(self: &Arc<Self>, subscriber: Subscriber) -> Subscriber {
        self.with_receivers(|receivers| receivers.subscriber = Some(Arc::clone(&subscriber)));
        let weak = Arc::downgrade(self);
        Arc::new(move |event| {
            let Some(relay) = weak.upgrade() else { return subscriber(event) };
            let _delivering = relay.update(|logic, now| match &event {
                Event::SessionUp { peer, .. } => logic.handle_direct_up(now, &peer.info),
                Event::SessionDown { peer, reason, .. } => {
                    logic.handle_direct_down(now, &peer.node, *reason == DownReason::Silence)
                }
                Event::ControlStalled { .. } | Event::Rejected { .. } | Event::DialFailed { .. } => {
                    Vec::new()
                }
            });
            subscriber(event);
        })
    }

    pub(super) fn remember(&self, node: &NodeName) {
        if self.state.lock().logic.handle_known(self.now(), node) {
            self.wake.notify_one();
        }
    }

    pub(super) fn forget(&self, node: &NodeName) {
        self.state.lock().logic.handle_forgotten(node);
    }

    pub(super) fn set_lease(&self, lease: Duration) {
        self.state.lock().logic.handle_lease(lease);
    }

    pub(super) fn disconnect(&self, peer: &NodeBoot) {
        self.state.lock().logic.handle_disconnect(peer);
        self.wake.notify_one();
    }

    pub(super) fn stop(&self) {
        drop(self.update(Relays::handle_stop));
    }

    /// `None`: there is no relayed session with `to`.
    pub(super) fn cast(&self, to: &NodeName, channel: Channel, body: &[u8]) -> Option<Result<(), SendError>> {
        self.link(to)?;
        let body = Bytes::copy_from_slice(body);
        let sent = self.state.lock().logic.cast(to, channel as u8, body, |via, frame| self.send(via, frame));
        sent.or(Some(Err(SendError::NoSession)))
    }

    /// Returns the relayed session with `to`.
    #[inline]
    pub(super) fn link(&self, to: &NodeName) -> Option<Arc<RelayedLink>> {
        if self.has_links.load(Ordering::Acquire) { self.state.lock().links.get(to).cloned() } else { None }
    }

    /// Returns the relayed sessions, each with its relay, sorted by peer.
    pub(super) fn sessions(&self) -> Vec<(Session, NodeName)> {
        self.state.lock().links.values().map(|link| (link.session.clone(), link.route.via.clone())).collect()
    }

    fn handle_frame(&self, from: &NodeBoot, body: &[u8]) {
        match codec::decode::<Frame>(body, CONTROL_LEN_MAX + ENVELOPE_LEN_MAX) {
            Ok(frame) => {
                let greeting = frame.needs_greeting().then(|| (self.greet)());
                drop(self.update(|logic, now| logic.handle_frame(now, from, frame, greeting)));
            }
            Err(error) => tracing::warn!(%from, %error, "malformed relay message dropped"),
        }
    }

    /// Passes an event to the decision logic, and carries out the effects. Nothing is delivered until the result is dropped.
    fn update(&self, event: impl FnOnce(&mut Relays, MonotonicTime) -> Vec<Action>) -> MutexGuard<'_, ()> {
        let delivering = self.delivery.lock();
        let mut state = self.state.lock();
        let planned = state.logic.wake_at();
        let actions = event(&mut state.logic, self.now());
        if state.logic.wake_at() != planned {
            self.wake.notify_one();
        }
        drop(state);
        for action in actions {
            self.run_action(action);
        }
        delivering
    }

    fn run_action(&self, action: Action) {
        match action {
            Action::Send { to, frame } => {
                if let Err(error) = self.send(&to, &frame) {
                    tracing::debug!(%to, %error, "relay message not sent");
                }
            }
            Action::Up(route, peer) => {
                tracing::warn!(node = %route.peer.node, via = %route.via, "link is cut, another node relays its messages");
                let link = Arc::new(RelayedLink::new(route));
                let session = link.session.number;
                self.change_links(|links| links.insert(peer.info.name().clone(), link));
                self.notify(Event::SessionUp { peer, session });
            }
            Action::Down(route, reason) => self.close(&route, reason),
            Action::Receive { from, channel, body } => {
                let handler =
                    self.with_receivers(|it| it.handlers.control.get(usize::from(channel))?.clone());
                if let Some((handler, link)) = handler.flatten().zip(self.link(&from)) {
                    handler(&link.session, body);
                }
            }
        }
    }

    fn close(&self, route: &Route, cause: End) {
        let Some(link) = self.change_links(|links| links.remove(&route.peer.node)) else { return };
        link.close();
        let reason = match cause {
            End::Closed => DownReason::Closed,
            End::Silence => DownReason::Silence,
            End::Replaced => DownReason::Replaced,
            End::Disconnected => DownReason::Disconnected,
            End::Stopped => DownReason::Stopped,
        };
        tracing::info!(node = %route.peer.node, via = %route.via, %reason, "link is no longer relayed");
        self.notify(Event::SessionDown { peer: route.peer.clone(), session: link.session.number, reason });
    }

    fn send(&self, to: &NodeName, frame: &Frame) -> Result<(), SendError> {
        self.backend.cast(to, Channel::Relay, &codec::pack(frame))
    }

    fn notify(&self, event: Event) {
        if let Some(subscriber) = self.with_receivers(|receivers| receivers.subscriber.clone()).flatten() {
            subscriber(event);
        }
    }

    fn change_links<T>(&self, change: impl FnOnce(&mut SortedMap<NodeName, Arc<RelayedLink>>) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state.links);
        self.has_links.store(!state.links.is_empty(), Ordering::Release);
        result
    }

    /// Returns `None` if the adapter has stopped.
    fn with_receivers<T>(&self, act: impl FnOnce(&mut Receivers) -> T) -> Option<T> {
        self.receivers.upgrade().map(|receivers| act(&mut receivers.lock()))
    }

    fn now(&self) -> MonotonicTime {
        MonotonicTime::ZERO + (maintenance_timer::now() - self.origin)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.wake.notify_one();
    }
}

/// Wakes the decision logic until the adapter has stopped.
async fn tick(relay: Weak<Relay>, wake: Arc<Notify>) {
    while let Some(relay) = relay.upgrade() {
        if relay.receivers.strong_count() == 0 {
            return relay.stop();
        }
        drop(relay.update(Relays::handle_tick));
        let due = relay.state.lock().logic.wake_at().map(|at| relay.origin + at.since(MonotonicTime::ZERO));
        drop(relay);
        match due {
            Some(due) => drop(maintenance_timer::timeout_at(due, wake.notified()).await),
            None => wake.notified().await,
        }
    }
}
