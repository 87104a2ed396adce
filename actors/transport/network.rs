//! The real network: a node's sessions, and the tables that its lanes share.

mod backend;

use std::collections::HashMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tumen_core::cluster::membership::greeting::PeerRejection;
use tumen_core::cluster::transport::dial_schedule::DialSchedule;
use tumen_core::cluster::transport::replacements::Replacements;
use tumen_core::cluster::transport::{Connection, silence_limit};
use tumen_core::ids::{NodeBoot, NodeName};
use tumen_core::{MonotonicTime, SortedMap};

use super::control_lane::ControlLane;
use super::data_lane::{DataLane, Servers};
use super::handshake::{HandshakeError, Lane, PassProofs, Role, Secret, is_equal, random_secret};
use super::link::{Agreement, Link, PassNumber};
use super::opening::{Offer, Opening};
use super::socket::{Protection, Socket};
use super::{
    Channel, Cookies, DownReason, Event, GreetingFactory, Handler, Handlers, SendError, Serve, ServeBulk,
    Service, Session, Settings, SettingsError, Transport, progress,
};
use crate::task;

/// Delay before data from the session that holds a node name counts as a sign of life. A process that was just killed
/// may leave unread bytes behind, but its connections close.
const STALE_DATA_WAIT: Duration = Duration::from_millis(50);

/// Why the network could not be opened. Nothing was started.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The process has a node on the network already.
    #[error(
        "this process has a node on the network already, and ractor_cluster supports only one: start another \
         process, or use the simulated transport"
    )]
    SecondNode,
    /// The settings contradict each other.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The listening socket cannot be used.
    #[error("the listening socket cannot be used: {0}")]
    Listener(#[from] std::io::Error),
    /// ractor's node did not start.
    #[error("the ractor node did not start: {0}")]
    Start(String),
}

/// Opens the network for this process's only node. `listener` is already bound, and stays with the caller. The caller
/// opens it first and closes it last, so that "connection refused" at its address proves that the process is gone.
/// `cookies` is one [`Cookie`](super::Cookie), or [`Cookies`] that can be replaced while the node runs.
///
/// # Panics
/// Outside a tokio runtime.
pub fn open(
    listener: &TcpListener,
    greet: GreetingFactory,
    cookies: impl Into<Cookies>,
    settings: Settings,
) -> BoxFuture<'_, Result<Transport, OpenError>> {
    open_with(listener, greet, cookies.into(), settings)
}

fn open_with(
    listener: &TcpListener,
    greet: GreetingFactory,
    cookies: Cookies,
    settings: Settings,
) -> BoxFuture<'_, Result<Transport, OpenError>> {
    Box::pin(async move {
        settings.check()?;
        let listener = listener.try_clone()?;
        listener.set_nonblocking(true)?;

        let local = greet().info.id;
        crate::trace::NODE.get_or_init(|| local.node.clone());
        let dial_schedule = DialSchedule::new(local.node.clone(), settings.backoff, settings.dial_delay);
        let network = Arc::new(Network {
            local,
            greet,
            cookies,
            settings,
            lease: Mutex::default(),
            replacements: Mutex::default(),
            before_replacing: Mutex::default(),
            origin: Instant::now(),
            handlers: RwLock::default(),
            links: Mutex::default(),
            routes: ArcSwap::default(),
            passes: Mutex::default(),
            dials: Dials {
                schedule: Mutex::new(dial_schedule),
                wake: Notify::new(),
                connection_count: AtomicU64::new(0),
            },
            control: OnceLock::new(),
            application: Handle::current(),
            listener: Mutex::default(),
            counts: Counters::default(),
            stopping: CancellationToken::new(),
        });

        network.handlers.write().requests[Service::Progress as usize] = Some(progress::server(&network));

        let control = ControlLane::open(&network).await?;
        let listener = task::in_runtime(control.threads.runtime.clone(), async {
            tokio::net::TcpListener::from_std(listener)
        });
        match listener.await {
            Ok(listener) => *network.listener.lock() = Some(listener),
            Err(error) => {
                control.stop().await;
                return Err(error.into());
            }
        }
        // The cell is empty, so this cannot fail.
        drop(network.control.set(control));
        Ok(Transport::new(Arc::new(network)))
    })
}

/// A node on the network.
pub(super) struct Network {
    pub(super) local: NodeBoot,
    pub(super) greet: GreetingFactory,
    pub(super) cookies: Cookies,
    pub(super) settings: Settings,
    /// The cluster's lease. Zero until it is known.
    lease: Mutex<Duration>,
    pub(super) replacements: Mutex<Replacements>,
    before_replacing: Mutex<Option<Arc<dyn Fn() + Send + Sync>>>,
    origin: Instant,
    handlers: RwLock<Handlers>,
    links: Mutex<Links>,
    /// The sessions that are up. Every cast and request reads them, so the map is replaced as a whole.
    routes: ArcSwap<foldhash::HashMap<NodeName, Arc<Link>>>,
    passes: Mutex<Passes>,
    pub(super) dials: Dials,
    control: OnceLock<ControlLane>,
    /// The runtime for data lanes and bulk transfers, once they are open. All else runs on the control threads.
    pub(super) application: Handle,
    listener: Mutex<Option<tokio::net::TcpListener>>,
    pub(super) counts: Counters,
    pub(super) stopping: CancellationToken,
}

/// The dials of this node.
pub(super) struct Dials {
    schedule: Mutex<DialSchedule>,
    /// Notified when a dial may be due earlier than before.
    pub(super) wake: Notify,
    /// Number of connections that this node has dialled.
    connection_count: AtomicU64,
}

/// Every session that is not gone yet.
#[derive(Default)]
struct Links {
    /// The session that holds each name.
    by_name: SortedMap<NodeName, Arc<Link>>,
    by_connection: HashMap<u64, Arc<Link>>,
    by_label: HashMap<String, Arc<Link>>,
    /// The last session of each name, until it is gone. The next one waits for that.
    last: SortedMap<NodeName, Arc<Link>>,
    last_number: u64,
    /// True while the node is isolated on purpose.
    is_isolated: bool,
    /// True while the application [blocks its runtime](super::stalls).
    is_stalled: bool,
}

impl Links {
    const fn rejects_sessions(&self) -> bool {
        self.is_isolated || self.is_stalled
    }
}

/// Passes that were issued and not used yet.
#[derive(Default)]
struct Passes {
    last_number: u64,
    issued: SortedMap<u64, IssuedPass>,
}

struct IssuedPass {
    link: Arc<Link>,
    lane: Lane,
    token: Secret,
    until: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) hostile: AtomicU64,
    pub(super) rejected: AtomicU64,
    unhandled: AtomicU64,
    overloaded: AtomicU64,
}

/// Holder of the name of a node that wants to become a peer.
pub(super) enum Holder {
    Nobody,
    /// The same boot, in this session.
    Itself(Arc<Link>),
    /// Another boot, which may be dead.
    Another(Arc<Link>),
}

impl Network {
    /// Returns ractor's part of this node.
    ///
    /// # Panics
    /// Before [`open`] has returned. No other code has this network by then.
    pub(super) fn control(&self) -> &ControlLane {
        self.control.get().expect("a network that was opened has its control lane")
    }

    pub(super) fn now(&self) -> MonotonicTime {
        MonotonicTime::ZERO + self.origin.elapsed()
    }

    /// Returns how long a session may be silent before it is closed.
    pub(super) fn silent_after(&self) -> Duration {
        silence_limit(self.settings.silent_after, *self.lease.lock())
    }

    pub(super) fn instant(&self, moment: MonotonicTime) -> Instant {
        self.origin + moment.since(MonotonicTime::ZERO)
    }

    pub(super) fn notify(&self, event: Event) {
        self.control().notify(event);
    }

    /// Tells the node that a session will be replaced. It must precede whatever closes that session.
    pub(super) fn announce_replacement(&self) {
        let listener = self.before_replacing.lock().clone();
        if let Some(listener) = listener {
            listener();
        }
    }

    /// Returns a number for a connection that this node dials. It is greater than all earlier numbers, and differs from
    /// those of other nodes.
    pub(super) fn new_connection_id(&self) -> u64 {
        let count = self.dials.connection_count.fetch_add(1, Ordering::Relaxed) + 1;
        (count << 32) | (crate::clock::random_u64() & 0xffff_ffff)
    }

    // Sessions.

    /// Returns whether no session may begin now.
    pub(super) fn rejects_sessions(&self) -> bool {
        self.links().rejects_sessions()
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.links().is_stalled
    }

    pub(super) fn set_stalled(&self, is_stalled: bool) {
        self.links().is_stalled = is_stalled;
        self.dials.wake.notify_one();
    }

    pub(super) fn all_links(&self) -> Vec<Arc<Link>> {
        self.links().by_connection.values().cloned().collect()
    }

    pub(super) fn holder(&self, peer: &NodeBoot) -> Holder {
        match self.links().by_name.get(&peer.node) {
            None => Holder::Nobody,
            Some(link) if link.session.peer == *peer => Holder::Itself(Arc::clone(link)),
            Some(link) => Holder::Another(Arc::clone(link)),
        }
    }

    /// Creates the session for a connection on which both nodes have agreed. Returns it with its predecessor, which may not
    /// be gone yet. See [`link_task::start`](super::link_task::start).
    pub(super) fn admit(
        &self,
        agreement: Agreement,
        replaces: Option<&Connection>,
    ) -> Option<(Arc<Link>, Option<Arc<Link>>)> {
        let peer = agreement.greeting.info.id.clone();
        let connection = agreement.connection.clone();

        let mut links = self.links();
        let held = links.by_name.get(&peer.node).cloned();
        if let Some(held) = &held {
            let same_boot = held.session.peer == peer;
            let yields = replaces == Some(&held.agreement.connection)
                || connection.outranks(&held.agreement.connection);
            if !(same_boot && yields) {
                return None;
            }
        }
        if links.by_connection.contains_key(&connection.id)
            || links.rejects_sessions()
            || self.stopping.is_cancelled()
        {
            return None;
        }

        links.last_number += 1;
        let session = Session { peer: peer.clone(), number: links.last_number };
        let link = Arc::new(Link::new(session, agreement, &self.settings));
        links.by_name.insert(peer.node.clone(), Arc::clone(&link));
        links.by_connection.insert(connection.id, Arc::clone(&link));
        links.by_label.insert(link.label(), Arc::clone(&link));
        let predecessor = links.last.insert(peer.node, Arc::clone(&link));
        drop(links);

        if let Some(held) = held {
            self.announce_replacement();
            held.close(DownReason::Replaced);
        }
        Some((link, predecessor))
    }

    /// Checks that `peer` may use its name here. If another boot with that name has a session, that session is observed
    /// for a while. If data arrives on it, it keeps the name, and `peer` is rejected. Otherwise it is closed.
    pub(super) async fn check_name(&self, peer: &NodeBoot) -> Result<(), PeerRejection> {
        loop {
            let Holder::Another(link) = self.holder(peer) else { return Ok(()) };
            tokio::select! {
                () = link.closing.cancelled() => {}
                () = wait_for_data(&link) => return Err(PeerRejection::NameTaken(peer.node.clone())),
                // Use the configured limit, because the limit under a long lease would outlast the handshake.
                () = tokio::time::sleep(self.settings.silent_after) => link.close(DownReason::Silence),
            }
            // The session releases its name before it is gone.
            link.gone.cancelled().await;
        }
    }

    /// Returns the session with this connection number, unless it is over.
    pub(super) fn link(&self, connection: u64) -> Option<Arc<Link>> {
        let link = self.links().by_connection.get(&connection).cloned();
        link.filter(|link| !link.closing.is_cancelled())
    }

    pub(super) fn link_by_label(&self, label: &str) -> Option<Arc<Link>> {
        self.links().by_label.get(label).cloned()
    }

    pub(super) fn handle_up(&self, link: &Arc<Link>) {
        let node = link.session.peer.node.clone();
        self.dial_schedule().handle_session_up(&node);
        self.change_routes(|routes| drop(routes.insert(node.clone(), Arc::clone(link))));
        if link.closing.is_cancelled() {
            self.handle_closing(link);
        }
    }

    pub(super) fn handle_closing(&self, link: &Arc<Link>) {
        let node = &link.session.peer.node;
        let mut links = self.links();
        if links.by_name.get(node).is_some_and(|held| Arc::ptr_eq(held, link)) {
            links.by_name.remove(node);
        }
        drop(links);
        self.change_routes(|routes| {
            if routes.get(node).is_some_and(|routed| Arc::ptr_eq(routed, link)) {
                routes.remove(node);
            }
        });
        self.passes().issued.retain(|_, pass| !Arc::ptr_eq(&pass.link, link));
    }

    pub(super) fn handle_gone(&self, link: &Arc<Link>) {
        let node = &link.session.peer.node;
        let mut links = self.links();
        links.by_connection.remove(&link.agreement.connection.id);
        links.by_label.remove(&link.label());
        if links.last.get(node).is_some_and(|last| Arc::ptr_eq(last, link)) {
            links.last.remove(node);
        }
        let held = links.by_name.contains_key(node);
        drop(links);
        if !held {
            self.dial_schedule().handle_session_down(self.now(), node);
            self.dials.wake.notify_one();
        }
    }

    pub(super) fn close_all(&self) -> Vec<Arc<Link>> {
        let links = self.all_links();
        for link in &links {
            link.close(DownReason::Stopped);
        }
        links
    }

    // Further connections of a session.

    /// Issues a pass to the peer, for one connection of this session.
    pub(super) fn issue_pass(&self, link: &Arc<Link>, lane: Lane) -> (u64, Secret) {
        let now = Instant::now();
        let token = random_secret();
        let mut passes = self.passes();
        passes.issued.retain(|_, pass| pass.until > now);
        passes.last_number += 1;
        let number = passes.last_number;
        let issued =
            IssuedPass { link: Arc::clone(link), lane, token, until: now + self.settings.handshake_within };
        passes.issued.insert(number, issued);
        (number, token)
    }

    /// Returns the session that a pass was issued for. A pass is valid once.
    pub(super) fn take_pass(&self, opening: &Opening, socket: &Socket) -> Option<(Arc<Link>, PassProofs)> {
        let issued = self.passes().issued.remove(&opening.pass)?;
        let proofs =
            PassProofs::new(&issued.link.agreement, socket, issued.lane, opening.pass, &issued.token).ok()?;
        let is_valid = issued.lane == opening.lane && is_equal(&proofs.dialler, &opening.secret);
        (is_valid && !issued.link.closing.is_cancelled()).then_some((issued.link, proofs))
    }

    /// Opens a further connection of a session, with a pass from the peer. It has the protection of the first.
    pub(super) async fn dial_lane(
        &self,
        link: &Link,
        addresses: &[SocketAddr],
        lane: Lane,
        pass: u64,
        token: &Secret,
    ) -> Result<Socket, HandshakeError> {
        let session = &link.agreement;
        let protection = session.socket.protection();
        let protocol = session.greeting.protocol;
        let dial = async {
            let stream = super::dialler::connect_any(addresses).await?;
            let tls = self.settings.tls.as_ref().filter(|_| protection == Protection::Certificates);
            let mut socket = Socket::dial(stream, tls).await?;
            socket.check_peer(&link.session.peer.node)?;
            if protection == Protection::Anonymous {
                Opening { protocol, lane, offer: Offer::Encrypt, pass: 0, secret: [0; 32] }
                    .write(&mut socket)
                    .await?;
                socket = socket.encrypt(Role::Dialler).await?;
            }

            let proofs = PassProofs::new(session, &socket, lane, pass, token)?;
            Opening { protocol, lane, offer: Offer::AsItIs, pass, secret: proofs.dialler }
                .write(&mut socket)
                .await?;
            proofs.read_welcome(&mut socket).await?;
            link.add_socket(&socket, lane, PassNumber::Theirs(pass));
            Ok(socket)
        };
        match tokio::time::timeout(self.settings.handshake_within, dial).await {
            Ok(dialled) => dialled,
            Err(_) => Err(std::io::Error::from(std::io::ErrorKind::TimedOut).into()),
        }
    }

    /// Makes this connection the session's data lane.
    pub(super) fn attach(&self, link: &Link, socket: Socket) {
        let requests_max = self.settings.requests_max;
        let window = self.settings.data_window;
        let lane = DataLane::new(link.session.clone(), socket, requests_max, window);
        lane.send_times();
        // A second data lane would need a second pass, which is never issued.
        drop(link.lane.set(Arc::new(lane)));
    }

    // Registered handlers and servers.

    pub(super) fn handler(&self, channel: Channel) -> Option<Handler> {
        self.handlers().control[channel as usize].clone()
    }

    pub(super) fn bulk_server(&self, service: Service) -> Option<Arc<dyn ServeBulk>> {
        self.handlers().bulk[service as usize].clone()
    }

    fn handlers(&self) -> RwLockReadGuard<'_, Handlers> {
        self.handlers.read()
    }

    fn change_handlers<T>(&self, change: impl FnOnce(&mut Handlers) -> T) -> T {
        change(&mut self.handlers.write())
    }

    pub(super) fn count_unhandled(&self) {
        self.counts.unhandled.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn dial_schedule(&self) -> MutexGuard<'_, DialSchedule> {
        self.dials.schedule.lock()
    }

    fn change_dial_schedule(&self, change: impl FnOnce(&mut DialSchedule, MonotonicTime)) {
        change(&mut self.dial_schedule(), self.now());
        self.dials.wake.notify_one();
    }

    fn change_routes(&self, change: impl Fn(&mut foldhash::HashMap<NodeName, Arc<Link>>)) {
        self.routes.rcu(|routes| {
            let mut routes = HashMap::clone(routes);
            change(&mut routes);
            routes
        });
    }

    fn route(&self, to: &NodeName) -> Option<Arc<Link>> {
        self.routes.load().get(to).cloned()
    }

    fn links(&self) -> MutexGuard<'_, Links> {
        self.links.lock()
    }

    fn passes(&self) -> MutexGuard<'_, Passes> {
        self.passes.lock()
    }

    fn count_overload(&self, error: SendError) {
        if error == SendError::Overloaded {
            self.counts.overloaded.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Servers for Network {
    fn server(&self, service: Service) -> Option<Arc<dyn Serve>> {
        self.handlers().requests[service as usize].clone()
    }
}

/// Waits until new data arrives from the peer of this session.
async fn wait_for_data(link: &Link) {
    tokio::time::sleep(STALE_DATA_WAIT).await;
    let bytes_read = link.bytes_read();
    while link.bytes_read() == bytes_read {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
