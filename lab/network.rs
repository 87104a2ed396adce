//! The simulated network: many nodes in one process, with tokio's clock and a seed for all random numbers.
//!
//! ```text
//!   node ─cast, request─▶ link: bandwidth, latency ─▶ agenda (by time) ─▶ driver ─▶ handler, server, caller
//!                          │cut: held back until healed, or until silence ends the session
//!                          │frozen: held back until thawed
//! ```
//!
//! All handlers run in one task, the driver. So a run is reproducible, with a paused clock and a single-threaded
//! runtime. The network gives the same guarantees as the real lanes: messages arrive in order, or the session closes. A
//! lost packet causes no lost message there, so there is no packet loss here: a link is slow, is partitioned, or
//! breaks.

mod bandwidth;
mod dials;
mod driver;
mod schedule;
mod state;
mod trace;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::sync::Notify;
use tokio::time::Instant;
use tumen_core::cluster::transport::dial_schedule::DialSchedule;
use tumen_core::cluster::transport::reachability::UnreachableAddress;
use tumen_core::ids::{NodeBoot, NodeName};

use self::state::{Inner, Node, State};
pub use self::state::{NetworkConditions, Sent};
use tumen_actors::transport::bulk_stream::{BulkSink, ServeBulk};
use tumen_actors::transport::{
    Backend, Channel, Cookie, Counts, Deadline, GreetingFactory, Handler, LaneError, Probe, ReplyHandler,
    SendError, Serve, Service, Session, Settings, Subscriber, Transport,
};

/// A name that resolves to the addresses of all running nodes, as that of a headless service does.
pub const ALL_NODES: &str = "all-nodes:7000";

/// A network of simulated nodes. Cheap to clone; it lives until the last of its handles and nodes is dropped.
#[derive(Clone)]
pub struct SimulatedNetwork {
    inner: Arc<Inner>,
}

impl SimulatedNetwork {
    /// Creates a network with this behaviour. All random numbers come from `seed`.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn new(seed: u64, conditions: NetworkConditions) -> Self {
        let state = State {
            rng: SmallRng::seed_from_u64(seed),
            conditions,
            bytes_per_second: None,
            origin: Instant::now(),
            schedule: BTreeMap::new(),
            scheduled_count: 0,
            driver_due_at: None,
            nodes: Vec::new(),
            addresses: BTreeMap::new(),
            links: BTreeMap::new(),
            link_count: 0,
            cuts: BTreeSet::new(),
            calls: Vec::new(),
            standstill: None,
            trace_hash: 0,
        };
        let wake = Arc::new(Notify::new());
        let inner = Arc::new(Inner { state: Mutex::new(state), wake: Arc::clone(&wake) });
        tokio::spawn(driver::drive(Arc::downgrade(&inner), wake));
        Self { inner }
    }

    /// Adds a node, or a new boot of one. It listens on the address in its greeting, where it replaces an earlier listener.
    pub fn node(&self, greet: GreetingFactory, cookie: Cookie, settings: Settings) -> Transport {
        let greeting = greet();
        let local = greeting.info.id;
        let dial_schedule = DialSchedule::new(local.node.clone(), settings.backoff, settings.dial_delay);
        let index = self.inner.change(|state| {
            let index = state.nodes.len();
            state.addresses.insert(greeting.info.address.clone(), index);
            let node =
                Node::new(local.clone(), greeting.info.address, greet, cookie, settings, dial_schedule);
            state.nodes.push(node);
            index
        });
        Transport::new(Arc::new(SimulatedBackend { network: Arc::clone(&self.inner), index, local }))
    }

    /// Changes the behaviour for further messages.
    pub fn set_conditions(&self, conditions: NetworkConditions) {
        self.inner.change(|state| state.conditions = conditions);
    }

    /// Limits the rate at which each node sends, and at which it receives. `None`, the default: no limit. Zero counts as one.
    pub fn set_bandwidth(&self, bytes_per_second: Option<u64>) {
        self.inner.change(|state| state.bytes_per_second = bytes_per_second.map(|rate| rate.max(1)));
    }

    /// Returns the number of bytes that were sent to all boots of a node, without headers.
    pub fn received_bytes(&self, node: &NodeName) -> u64 {
        let state = self.inner.state.lock();
        state.nodes.iter().filter(|it| it.local.node == *node).map(|it| it.interface.received_bytes).sum()
    }

    /// Partitions each of `some` from each of `others`, in both directions. Messages are held back. They arrive late if
    /// the partition is healed before the silence closes the session.
    pub fn cut(&self, some: &[NodeName], others: &[NodeName]) {
        self.cut_one_way(some, others);
        self.cut_one_way(others, some);
    }

    /// Cuts the direction from each of `from` to each of `to`.
    pub fn cut_one_way(&self, from: &[NodeName], to: &[NodeName]) {
        self.inner.change(|state| {
            for (from, to) in pairs(from, to) {
                state.cuts.insert((from, to));
            }
            state.handle_paths_changed();
        });
    }

    /// Heals both directions between each of `some` and each of `others`.
    pub fn heal(&self, some: &[NodeName], others: &[NodeName]) {
        self.inner.change(|state| {
            for (from, to) in pairs(some, others) {
                state.cuts.remove(&(from.clone(), to.clone()));
                state.cuts.remove(&(to, from));
            }
            state.handle_paths_changed();
        });
    }

    /// Heals every network partition.
    pub fn heal_all(&self) {
        self.inner.change(|state| {
            state.cuts.clear();
            state.handle_paths_changed();
        });
    }

    /// Freezes a node, like SIGSTOP: no message reaches it or leaves it, and dials to it are accepted but never answered.
    /// Its own tasks continue, but their messages wait.
    pub fn freeze(&self, node: &NodeName) {
        self.inner.change(|state| state.freeze(node));
    }

    /// Thaws a frozen node. The messages that waited for it and from it arrive late.
    pub fn thaw(&self, node: &NodeName) {
        self.inner.change(|state| state.thaw(node));
    }

    /// Kills one boot of a node, like `kill -9`. Its sessions close immediately, dials to it get "connection refused",
    /// and its transport has no further effect.
    pub fn crash(&self, node: &NodeBoot) {
        // Callers in the crashed node that wait for replies are woken outside the lock.
        drop(self.inner.change(|state| state.crash(node)));
    }

    /// Frees what the network keeps of a boot that has exited.
    pub fn forget(&self, node: &NodeBoot) {
        let mut state = self.inner.state.lock();
        let Some(it) = state.nodes.iter_mut().find(|it| it.local == *node && !it.alive) else { return };
        it.greet = Arc::new(|| unreachable!("a node that has ended greets nobody"));
        it.dial_schedule = DialSchedule::new(node.node.clone(), it.settings.backoff, it.settings.dial_delay);
    }

    /// Returns what one boot of a node has sent, without bulk transfers.
    pub fn sent_by(&self, node: &NodeBoot) -> Sent {
        self.inner
            .state
            .lock()
            .nodes
            .iter()
            .find(|it| it.local == *node)
            .map(|it| it.sent)
            .unwrap_or_default()
    }

    /// Returns a hash of all messages that have arrived, with their times and their order.
    pub fn trace_hash(&self) -> u64 {
        self.inner.state.lock().trace_hash
    }

    /// Stops the network's own timers, while the [upkeep](tumen_actors::maintenance_timer) of its nodes stands still. Messages still
    /// travel.
    pub fn begin_standstill(&self) {
        self.inner.state.lock().standstill.get_or_insert_with(|| (Instant::now(), Vec::new()));
    }

    /// Continues the timers that [`Self::begin_standstill`] stopped.
    pub fn end_standstill(&self) {
        self.inner.change(State::end_standstill);
    }

    /// Kills every node. A node whose handlers own its transport exists until then.
    pub fn end(&self) {
        drop(self.inner.change(State::end_all));
    }

    /// Breaks the session between two nodes, if there is one. They reconnect.
    pub fn break_session(&self, one: &NodeName, other: &NodeName) {
        self.inner.change(|state| state.break_session(one, other));
    }
}

impl fmt::Debug for SimulatedNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimulatedNetwork")
    }
}

fn pairs(some: &[NodeName], others: &[NodeName]) -> Vec<(NodeName, NodeName)> {
    let with = |one: &NodeName| others.iter().map(|other| (one.clone(), other.clone())).collect::<Vec<_>>();
    some.iter().flat_map(with).collect()
}

/// A node's transport in the simulated network.
struct SimulatedBackend {
    network: Arc<Inner>,
    index: usize,
    local: NodeBoot,
}

impl Backend for SimulatedBackend {
    fn local(&self) -> &NodeBoot {
        &self.local
    }

    fn start(&self) {
        self.network.change(|state| {
            state.nodes[self.index].started = true;
            state.schedule_dials(self.index);
        });
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        let waiting = self.network.change(|state| state.stop(self.index));
        drop(waiting);
        async {}.boxed()
    }

    fn subscribe(&self, subscriber: Subscriber) {
        self.network.change(|state| state.subscribe(self.index, subscriber));
    }

    fn sessions(&self) -> Vec<Session> {
        self.network.state.lock().sessions(self.index)
    }

    fn on_control(&self, channel: Channel, handler: Handler) {
        self.network.state.lock().nodes[self.index].handlers.control[channel as usize] = Some(handler);
    }

    fn cast(&self, to: &NodeName, channel: Channel, body: &[u8]) -> Result<(), SendError> {
        self.network.change(|state| state.cast(self.index, to, channel, body))
    }

    fn serve(&self, service: Service, server: Arc<dyn Serve>) {
        self.network.state.lock().nodes[self.index].handlers.requests[service as usize] = Some(server);
    }

    fn request(
        &self,
        to: &NodeName,
        service: Service,
        deadline: Deadline,
        encode: &mut dyn FnMut(&mut BytesMut),
        done: ReplyHandler,
    ) {
        let mut body = BytesMut::new();
        encode(&mut body);
        let within = deadline.within();
        let rejected =
            self.network.change(|state| state.request(self.index, to, service, within, body.freeze(), done));
        if let Err((error, done)) = rejected {
            done.complete(Err(error.into()));
        }
    }

    fn serve_bulk(&self, service: Service, server: Arc<dyn ServeBulk>) {
        self.network.state.lock().nodes[self.index].handlers.bulk[service as usize] = Some(server);
    }

    fn open_bulk(
        &self,
        to: &NodeName,
        service: Service,
        header: Bytes,
    ) -> BoxFuture<'_, Result<BulkSink, LaneError>> {
        let opened = driver::open_bulk(&self.network, self.index, to, service, header);
        async move { opened }.boxed()
    }

    fn resolve(&self, address: String) -> BoxFuture<'_, Vec<SocketAddr>> {
        let state = self.network.state.lock();
        let listed = state.nodes.iter().filter(|node| node.alive && address == ALL_NODES);
        let found: Vec<SocketAddr> = listed.filter_map(|node| node.address.parse().ok()).collect();
        std::future::ready(found).boxed()
    }

    fn node_at_seed(&self, address: &str) -> Option<NodeName> {
        self.network.state.lock().nodes[self.index].dial_schedule.node_at_seed(address)
    }

    fn add_seed(&self, address: &str) {
        self.network.change(|state| {
            let now = state.moment();
            state.nodes[self.index].dial_schedule.handle_seed_added(now, address);
            state.schedule_dials(self.index);
        });
    }

    fn remember(&self, node: &NodeName, address: &str) {
        self.network.change(|state| {
            let now = state.moment();
            state.nodes[self.index].dial_schedule.handle_node_known(now, node, address);
            state.schedule_dials(self.index);
        });
    }

    fn set_members(&self, members: BTreeSet<NodeName>) {
        self.network.state.lock().nodes[self.index].dial_schedule.handle_members(members);
    }

    fn remove_seed(&self, address: &str) {
        self.network.state.lock().nodes[self.index].dial_schedule.handle_seed_removed(address);
    }

    fn forget(&self, node: &NodeName) {
        self.network.state.lock().nodes[self.index].dial_schedule.handle_node_forgotten(node);
    }

    fn disconnect(&self, peer: &NodeBoot) {
        self.network.change(|state| state.disconnect(self.index, peer));
    }

    fn abandon_requests(&self, peer: &NodeBoot, services: &[Service]) {
        self.network.change(|state| state.abandon_requests(self.index, peer, services));
    }

    fn set_lease(&self, lease: Duration) {
        self.network.state.lock().nodes[self.index].lease = lease;
    }

    fn unreached(&self) -> Vec<UnreachableAddress> {
        let state = self.network.state.lock();
        state.nodes[self.index].dial_schedule.unreached(state.moment())
    }

    fn probe(&self, address: String, within: Duration) -> BoxFuture<'_, Probe> {
        let (found, after) = self.network.state.lock().probe(self.index, &address, within);
        async move {
            tokio::time::sleep(after).await;
            found
        }
        .boxed()
    }

    fn counts(&self) -> Counts {
        self.network.state.lock().nodes[self.index].counts
    }
}
