//! The actor that runs the membership protocol (SWIM gossip) over the transport, and publishes this node's view of the
//! cluster's nodes.
//!
//! ```text
//!  Transport ─ sessions, gossip ─▶ Membership (core) ─▶ Members: the view, the sessions
//!      ▲                              │        ▲
//!      └── packets, nodes to dial ────┘        └── seeds: a list, a discovery function that is called repeatedly, or both
//! ```
//!
//! [`Members`] belongs to the node. A restarted actor finds its view there, so the view is never empty.

mod search;
mod seeds;
mod sessions;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tumen_core::MonotonicTime;
use tumen_core::cluster::membership::bootstrap::Search;
use tumen_core::cluster::membership::gossip::{
    Action, Config, ConfigError, Membership as MembershipLogic, View,
};
use tumen_core::cluster::membership::greeting::Greeting;
use tumen_core::cluster::membership::member::NodeInfo;
use tumen_core::ids::NodeName;
use tumen_core::wire::stable_hash;

pub use self::search::Findings;
pub use self::seeds::{ALONE_WAIT_MAX, AloneCheck, SEEDS_MAX, SeedDiscovery, Seeds};
pub use self::sessions::PeerSessions;
use crate::actor_port::ActorPort;
use crate::clock::Clock;
use crate::maintenance_timer;
use crate::task;
use crate::transport::{Channel, Event, SendError, Transport};
use crate::watch;

/// The most packets that wait in the mailbox. Further ones are dropped, which gossip tolerates.
const QUEUED_PACKETS_MAX: usize = 4096;

/// The view, the sessions, and methods to change them. Cheap to clone; it belongs to the node.
#[derive(Clone)]
pub struct Members {
    info: Arc<NodeInfo>,
    view: Arc<watch::Sender<Arc<View>>>,
    seeds: Arc<watch::Sender<Seeds>>,
    dialled: Arc<Mutex<Dialled>>,
    sessions: PeerSessions,
    port: ActorPort<MembershipMsg>,
}

/// The addresses that the transport was told to dial, and the search results from which they were derived.
#[derive(Default)]
struct Dialled {
    addresses: BTreeSet<String>,
    findings: Findings,
}

impl Members {
    /// Creates the members of a node that knows no other one. Its view contains only itself.
    pub fn new(info: NodeInfo, clock: &Clock, seeds: Seeds) -> Self {
        let info = Arc::new(info);
        let view = Arc::new(View::alone(info.clone(), clock.now()));
        Self {
            info,
            view: Arc::new(watch::Sender::new(view)),
            seeds: Arc::new(watch::Sender::new(seeds)),
            dialled: Arc::default(),
            sessions: PeerSessions::default(),
            port: ActorPort::default(),
        }
    }

    /// Returns the current view.
    pub fn view(&self) -> Arc<View> {
        self.view.borrow().clone()
    }

    /// Subscribes to the view.
    pub fn subscribe(&self) -> watch::Receiver<Arc<View>> {
        self.view.subscribe()
    }

    /// Returns the names of the nodes that are considered alive, sorted. This node is always among them.
    pub fn live_nodes(&self) -> Vec<NodeName> {
        self.view.borrow().live_nodes()
    }

    /// Returns the sessions that are up, with a subscription to their events.
    pub fn sessions(&self) -> &PeerSessions {
        &self.sessions
    }

    /// Reports that `node` is up, and its address if it is known. This reverses [`Self::node_down`]. A second call has no
    /// further effect.
    pub fn node_up(&self, node: &NodeName, address: Option<String>) {
        self.port.cast(MembershipMsg::NodeUp { node: node.clone(), address });
    }

    /// Reports that `node` is down. It leaves this node's view until [`Self::node_up`] is called, or until a newer boot of
    /// it appears. The views of other nodes do not change. This node always stays in its own view. A second call has no
    /// further effect.
    pub fn node_down(&self, node: &NodeName) {
        self.port.cast(MembershipMsg::NodeDown { node: node.clone() });
    }

    /// Replaces the seeds. This node stops dialling previous seeds that are not in the new list. Known nodes stay
    /// known.
    pub fn set_seeds(&self, seeds: Seeds) {
        self.seeds.send_replace(seeds);
        self.port.cast(MembershipMsg::SeedsChanged);
    }

    /// Returns the seeds that may lead to a node that is not among `peers`. The `vacant` addresses are known to have no
    /// node.
    pub(crate) fn search(
        &self,
        transport: &Transport,
        peers: &[Greeting],
        vacant: &BTreeSet<String>,
    ) -> Search {
        let dialled = self.lock_dialled();
        if !dialled.findings.is_complete {
            return Search::Unfinished;
        }

        let has_answered = |seed: &str| {
            if peers.iter().any(|peer| peer.info.address == seed) {
                return true;
            }
            // A dial of an unresolved host name may have reached only one of its addresses, so it proves nothing.
            if dialled.findings.is_unresolved(seed) {
                return false;
            }
            match transport.node_at_seed(seed) {
                Some(node) if peers.iter().any(|peer| *peer.info.name() == node) => true,
                _ => vacant.contains(seed),
            }
        };
        Search::Unanswered(dialled.addresses.iter().filter(|seed| !has_answered(seed)).cloned().collect())
    }

    fn lock_dialled(&self) -> MutexGuard<'_, Dialled> {
        // No code panics while it holds this lock.
        self.dialled.lock()
    }

    /// Returns the current seeds.
    pub fn seeds(&self) -> Seeds {
        self.seeds.borrow().clone()
    }

    /// Sends a goodbye to all other nodes. After that this node ignores gossip, and its view no longer changes.
    pub async fn leave(&self) {
        let (done, left) = oneshot::channel();
        if self.port.cast(MembershipMsg::Leave { done }) {
            // If the actor has exited in the meantime, no goodbye can be sent.
            drop(left.await);
        }
    }
}

impl fmt::Debug for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.live_nodes()).finish()
    }
}

/// Message to the actor.
#[derive(Debug)]
pub enum MembershipMsg {
    /// A packet arrived over the session with `from`.
    Packet {
        /// The peer.
        from: NodeName,
        /// The packet.
        packet: Bytes,
    },
    /// A session event.
    Session(Event),
    /// A timer of the decision logic has fired. Ignored if a later timer has replaced it.
    Wake {
        /// Number of the timer.
        wake: u64,
    },
    /// Look for other nodes. Ignored if the seeds have changed since.
    Search {
        /// Number of the search.
        search: u64,
    },
    /// A search has found these nodes.
    SearchFinished {
        /// Number of the search.
        search: u64,
        /// Addresses of their cluster ports.
        findings: Findings,
    },
    /// The seeds were replaced.
    SeedsChanged,
    /// See [`Members::node_up`].
    NodeUp {
        /// The node.
        node: NodeName,
        /// Its address.
        address: Option<String>,
    },
    /// See [`Members::node_down`].
    NodeDown {
        /// The node.
        node: NodeName,
    },
    /// Send a goodbye to all other nodes.
    Leave {
        /// Notified when the goodbyes were sent.
        done: oneshot::Sender<()>,
    },
}

crate::supervision::counted_message!(MembershipMsg);

/// The actor. It registers itself with [`Members`].
pub struct Membership {
    config: Config,
    members: Members,
    transport: Transport,
    clock: Clock,
}

impl Membership {
    /// Runs `members` over `transport`.
    ///
    /// # Errors
    /// A setting is out of its range.
    pub fn new(
        config: Config,
        members: Members,
        transport: Transport,
        clock: Clock,
    ) -> Result<Self, ConfigError> {
        config.check()?;
        Ok(Self { config, members, transport, clock })
    }

    /// Passes packets and session events to the current instance of the actor.
    fn listen(&self, queued_packets: &Arc<AtomicUsize>) {
        let port = self.members.port.clone();
        let queued_packets = Arc::clone(queued_packets);
        let handler = move |session: &crate::transport::Session, packet: Bytes| {
            if queued_packets.fetch_add(1, Ordering::Relaxed) >= QUEUED_PACKETS_MAX {
                queued_packets.fetch_sub(1, Ordering::Relaxed);
                return;
            }
            if !port.cast(MembershipMsg::Packet { from: session.peer.node.clone(), packet }) {
                queued_packets.fetch_sub(1, Ordering::Relaxed);
            }
        };
        self.transport.on_control(Channel::Gossip, Arc::new(handler));

        let port = self.members.port.clone();
        let listener = move |event| {
            port.cast(MembershipMsg::Session(event));
        };
        self.members.sessions.subscribe("membership", Arc::new(listener));
    }
}

/// State of the actor.
pub struct MembershipState {
    logic: MembershipLogic,
    /// Number of packets in the mailbox.
    queued_packets: Arc<AtomicUsize>,
    wake_count: u64,
    wake_timer: Option<AbortHandle>,
    searches: u64,
    search_task: Option<AbortHandle>,
    /// Number of searches since the node was last connected to another one.
    searches_alone: u32,
    findings: Findings,
}

#[cfg_attr(feature = "async-trait", ractor::async_trait)]
impl Actor for Membership {
    type Msg = MembershipMsg;
    type State = MembershipState;
    type Arguments = ();

    async fn pre_start(
        &self,
        myself: ActorRef<MembershipMsg>,
        (): (),
    ) -> Result<MembershipState, ActorProcessingErr> {
        let info = self.members.info.as_ref().clone();
        let seed = stable_hash(info.name().as_str().as_bytes()) ^ info.boot().0;
        let previous = self.members.view();
        let (logic, actions) =
            MembershipLogic::new(self.config.clone(), info, Some(&previous), seed, self.clock.now())?;

        let queued_packets = Arc::default();
        let mut state = MembershipState {
            logic,
            queued_packets,
            wake_count: 0,
            wake_timer: None,
            searches: 0,
            search_task: None,
            searches_alone: 0,
            findings: Findings::default(),
        };

        self.members.view.send_replace(state.logic.view().clone());
        self.run_actions(&myself, &mut state, actions);
        self.members.port.attach(myself.clone());
        self.listen(&state.queued_packets);
        self.search(&myself, &mut state);
        Ok(state)
    }

    async fn handle(
        &self,
        myself: ActorRef<MembershipMsg>,
        message: MembershipMsg,
        state: &mut MembershipState,
    ) -> Result<(), ActorProcessingErr> {
        let now = self.clock.now();
        let actions = match message {
            MembershipMsg::Packet { from, packet } => {
                state.queued_packets.fetch_sub(1, Ordering::Relaxed);
                state.logic.handle_packet(now, &from, &packet).unwrap_or_else(|error| {
                    tracing::debug!(%from, %error, "membership packet dropped");
                    Vec::new()
                })
            }
            MembershipMsg::Session(event) => self.handle_session(now, event, state),
            MembershipMsg::Wake { wake } if wake == state.wake_count => state.logic.handle_timer(now),
            MembershipMsg::Wake { .. } => Vec::new(),
            MembershipMsg::Search { search } => {
                if search == state.searches {
                    self.search(&myself, state);
                }
                Vec::new()
            }
            MembershipMsg::SearchFinished { search, findings } => {
                if search == state.searches {
                    self.dial_seeds(&myself, state, findings);
                }
                Vec::new()
            }
            MembershipMsg::SeedsChanged => {
                state.findings = Findings::default();
                self.search(&myself, state);
                Vec::new()
            }
            MembershipMsg::NodeUp { node, address } => state.logic.handle_marked_up(now, &node, address),
            MembershipMsg::NodeDown { node } => state.logic.handle_marked_down(now, &node),
            MembershipMsg::Leave { done } => {
                let actions = state.logic.handle_leave(now);
                self.run_actions(&myself, state, actions);
                // The caller may have stopped waiting.
                let _ = done.send(());
                Vec::new()
            }
        };

        self.run_actions(&myself, state, actions);
        Ok(())
    }

    async fn post_stop(
        &self,
        _myself: ActorRef<MembershipMsg>,
        state: &mut MembershipState,
    ) -> Result<(), ActorProcessingErr> {
        state.wake_timer.take().inspect(AbortHandle::abort);
        state.search_task.take().inspect(AbortHandle::abort);
        Ok(())
    }
}

impl Membership {
    fn handle_session(&self, now: MonotonicTime, event: Event, state: &mut MembershipState) -> Vec<Action> {
        match event {
            Event::SessionUp { peer, .. } => state.logic.handle_session_up(now, &peer.info),
            Event::SessionDown { peer, .. } => {
                // Seeds are dialled for as long as the node runs, because a restarted seed may know no other node.
                self.update_dialled(state);
                state.logic.handle_session_down(now, &peer)
            }
            // The node and the transport log these.
            Event::ControlStalled { .. } | Event::Rejected { .. } | Event::DialFailed { .. } => Vec::new(),
        }
    }

    fn run_actions(
        &self,
        myself: &ActorRef<MembershipMsg>,
        state: &mut MembershipState,
        actions: Vec<Action>,
    ) {
        for action in actions {
            match action {
                Action::Send { to, packet } => match self.transport.cast(&to, Channel::Gossip, &packet) {
                    // A lost packet is harmless: the next probe replaces a lost probe, and comparing the member lists
                    // repairs a lost list.
                    Ok(()) | Err(SendError::NoSession | SendError::Overloaded) => {}
                    Err(error @ SendError::TooLong { .. }) => {
                        tracing::error!(%to, %error, "membership packet is too long, not sent");
                    }
                },
                Action::WakeAt(moment) => self.wake_at(myself, state, moment),
                Action::ViewChanged(view) => {
                    if let Some(newer) = &view.superseded_by {
                        tracing::error!(
                            %newer,
                            "another process with a newer boot uses the name of this node: stop one of them"
                        );
                    }
                    tracing::debug!(
                        number = view.number,
                        alive = view.alive().count(),
                        "member view changed"
                    );
                    self.members.view.send_replace(view);
                }
                Action::Dial { node, address } => self.transport.remember(&node, &address),
                Action::Forget { node } => self.transport.forget(&node),
            }
        }
    }

    fn wake_at(&self, myself: &ActorRef<MembershipMsg>, state: &mut MembershipState, moment: MonotonicTime) {
        state.wake_timer.take().inspect(AbortHandle::abort);
        state.wake_count += 1;
        let myself = myself.clone();
        let wake = state.wake_count;
        let wait = self.clock.until(moment);
        let waking = task::spawn(async move {
            maintenance_timer::sleep(wait).await;
            // If the actor has exited, it needs no timer.
            drop(myself.cast(MembershipMsg::Wake { wake }));
        });
        state.wake_timer = Some(waking.abort_handle());
    }

    /// Dials the known seeds, and looks for further ones.
    fn search(&self, myself: &ActorRef<MembershipMsg>, state: &mut MembershipState) {
        state.searches += 1;
        state.search_task.take().inspect(AbortHandle::abort);

        let seeds = self.members.seeds();
        if let Some(findings) = Findings::without_search(&seeds) {
            return self.dial_seeds(myself, state, findings);
        }
        self.update_dialled(state);

        let myself = myself.clone();
        let search = state.searches;
        let mut findings = state.findings.clone();
        let transport = self.transport.clone();
        let own = self.members.info.address.clone();
        let looking = task::spawn(async move {
            findings.refresh(&seeds, &transport, &own).await;
            // If the actor has exited, there is no search to complete.
            drop(myself.cast(MembershipMsg::SearchFinished { search, findings }));
        });
        state.search_task = Some(looking.abort_handle());
    }

    fn dial_seeds(&self, myself: &ActorRef<MembershipMsg>, state: &mut MembershipState, findings: Findings) {
        state.findings = findings;
        self.update_dialled(state);

        let seeds = self.members.seeds();
        let alone =
            self.members.sessions.up().is_empty() || seeds.still_alone.as_ref().is_some_and(|is| is());
        let wait = seeds.wait(alone.then_some(state.searches_alone));
        state.searches_alone = if alone { state.searches_alone.saturating_add(1) } else { 0 };

        let myself = myself.clone();
        let search = state.searches;
        let looking = task::spawn(async move {
            maintenance_timer::sleep(wait).await;
            // If the actor has exited, there is no search to start.
            drop(myself.cast(MembershipMsg::Search { search }));
        });
        state.search_task = Some(looking.abort_handle());
    }

    fn update_dialled(&self, state: &MembershipState) {
        let peers = self.members.sessions.up();
        let connected: BTreeSet<_> = peers.iter().map(|peer| peer.info.address.as_str()).collect();
        let addresses = state.findings.addresses(&self.members.seeds(), &self.members.info.address);
        let dialled = Dialled { addresses: addresses.clone(), findings: state.findings.clone() };
        let previous = std::mem::replace(&mut *self.members.lock_dialled(), dialled).addresses;
        previous.difference(&addresses).for_each(|address| self.transport.remove_seed(address));
        // An address that is already being dialled keeps its backoff.
        addresses
            .iter()
            .filter(|address| !connected.contains(address.as_str()))
            .for_each(|address| self.transport.add_seed(address));
    }
}
