//! Dials other nodes, as the decision logic of dialling requires, and performs the dialler's part of the handshake.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::{timeout, timeout_at};
use tumen_core::cluster::membership::greeting::PeerRejection;
use tumen_core::cluster::transport::Connection;
use tumen_core::cluster::transport::dial_schedule::{Dial, Target};
use tumen_core::cluster::transport::reachability;
use tumen_core::ids::NodeName;

use super::handshake::{
    Decision, HandshakeError, Introduction, Role, Verdict, control_cookie, decode_message,
};
use super::link::Agreement;
use super::network::{Holder, Network};
use super::opening::Opened;
use super::socket::Socket;
use super::{Cookie, Event, Probe, link_task};
use crate::task;

/// Deadline for the lookup of a name. Resolvers repeat a lost query after 5 s, and may need several for one name.
const LOOKUP_WITHIN: Duration = Duration::from_secs(30);

/// Dials all due addresses, until this future is dropped.
pub(super) async fn run(network: &Arc<Network>) {
    loop {
        // Failed dials would lengthen the backoff, and so delay the node's return.
        if network.is_stalled() {
            network.dials.wake.notified().await;
            continue;
        }

        let (dials, next) = {
            let mut dial_schedule = network.dial_schedule();
            (dial_schedule.take_due_dials(network.now()), dial_schedule.next_due())
        };
        for dial in dials {
            task::spawn(dial_one(Arc::clone(network), dial));
        }
        let woken = network.dials.wake.notified();
        match next {
            Some(due) => drop(timeout_at(network.instant(due), woken).await),
            None => woken.await,
        }
    }
}

/// Time after which a dial also tries the next address of a host name.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(50);

/// Why a dial did not reach a node.
pub(super) struct DialError {
    /// Information about the process at the address.
    pub(super) probe: Probe,
    /// A readable cause, phrased as part of a sentence.
    cause: String,
}

const fn silent(cause: String) -> DialError {
    DialError { probe: Probe::Silent, cause }
}

/// Returns the addresses of `host:port`.
pub(super) async fn look_up(address: &str) -> Result<Vec<SocketAddr>, DialError> {
    match timeout(LOOKUP_WITHIN, resolve(address)).await {
        Ok(Ok(found)) => Ok(found),
        Ok(Err(error)) => Err(silent(format!("the host name has no address, {error}"))),
        Err(_) => Err(silent(format!("the host name was not looked up within {LOOKUP_WITHIN:?}"))),
    }
}

/// Like tokio's `lookup_host`, which would wait for the application's blocking pool.
pub(super) async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(literal) = address.parse() {
        return Ok(vec![literal]);
    }
    let address = address.to_owned();
    task::spawn_blocking_io(move || Ok(address.to_socket_addrs()?.collect())).await?
}

/// Opens a connection. After a failure, returns what the dial found. `within` begins after the lookup.
pub(super) async fn connect(address: &str, within: Duration) -> Result<TcpStream, DialError> {
    let addresses = look_up(address).await?;
    match timeout(within, connect_any(&addresses)).await {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err(error)) => Err(match error.kind() {
            io::ErrorKind::ConnectionRefused => DialError {
                probe: Probe::Refused,
                cause: "connection refused, no process listens on this port".to_owned(),
            },
            io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable => {
                silent("there is no route to this host".to_owned())
            }
            _ => silent(error.to_string()),
        }),
        Err(_) => Err(silent(format!(
            "no answer within {within:?}, the host is down or a firewall drops the packets"
        ))),
    }
}

/// Connects to the first address that responds. Each address has its own attempt, which starts a little after the previous one,
/// so that an address whose packets are dropped doesn't hide the others (RFC 8305).
pub(super) async fn connect_any(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let mut waiting = addresses.iter();
    let mut attempts = FuturesUnordered::new();
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the host name has no address");
    loop {
        attempts.extend(waiting.next().map(TcpStream::connect));
        match timeout(NEXT_ADDRESS_AFTER, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => failure = error,
            Ok(None) => return Err(failure),
            Err(_) => {}
        }
    }
}

async fn dial_one(network: Arc<Network>, dial: Dial) {
    let outcome = tokio::select! {
        outcome = handshake_with(&network, &dial) => outcome,
        () = network.stopping.cancelled() => return,
    };

    let now = network.now();
    match outcome {
        Ok(Ok(node)) => network.dial_schedule().handle_found(now, &dial.target, &node),
        Ok(Err(HandshakeError::Rejected { rejection, by_us })) => {
            if rejection == PeerRejection::Itself {
                network.dial_schedule().handle_found_self(&dial.target);
            } else {
                let attempt = network.dial_schedule().handle_rejected(now, &dial.target);
                let cause = reachability::describe_rejection(&rejection, by_us);
                log_retry(&network, &dial, attempt, &cause);
                record_cause(&network, &dial.target, &cause);
            }
            network.notify(Event::Rejected { address: dial.address, rejection, by_us });
        }
        Ok(Err(error)) => {
            tracing::debug!(address = dial.address, %error, "handshake failed");
            let cause = match &error {
                HandshakeError::Tls(reason) => reason,
                HandshakeError::Io(_) => {
                    "the connection was closed without an answer, a proxy or another program may listen there"
                }
                _ => {
                    "the address is not a cluster port of tumen, write http://HOST:PORT if it is a node's HTTP port"
                }
            };
            if matches!((&error, &dial.target), (HandshakeError::Tls(_), Target::Node(_))) {
                record_cause(&network, &dial.target, cause);
            }
            handle_failed(&network, dial, DialError { probe: Probe::Accepted, cause: cause.to_owned() });
        }
        Err(error) => handle_failed(&network, dial, error),
    }

    network.dials.wake.notify_one();
}

fn handle_failed(network: &Network, dial: Dial, DialError { probe, cause }: DialError) {
    let attempt = network.dial_schedule().handle_failed(network.now(), &dial.target);
    log_retry(network, &dial, attempt, &cause);
    let node = match dial.target {
        Target::Seed(_) => {
            record_cause(network, &dial.target, &cause);
            None
        }
        // The end of its session was logged already.
        Target::Node(node) => Some(node),
    };
    network.notify(Event::DialFailed { address: dial.address, node, probe, attempt });
}

/// Performs the handshake with the node at this address. During a change of cookies that node may accept only one of this
/// node's, so all are tried.
async fn handshake_with(
    network: &Arc<Network>,
    dial: &Dial,
) -> Result<Result<NodeName, HandshakeError>, DialError> {
    if network.rejects_sessions() {
        return Err(DialError { probe: Probe::Silent, cause: "this node is cut off on purpose".to_owned() });
    }

    let cookies = network.cookies.accepted();
    let within = network.settings.handshake_within;
    let mut tried = 0;
    loop {
        let stream = connect(&dial.address, network.settings.dial_within).await?;
        let attempt = handshake(network, stream, dial, &cookies[tried]);
        let result = timeout(within, attempt).await.map_err(|_| DialError {
            probe: Probe::Accepted,
            cause: format!(
                "the connection is accepted but nothing is sent within {within:?}, the process there hangs or is \
                 not a tumen node"
            ),
        })?;

        tried += 1;
        let wants_other_cookie =
            matches!(&result, Err(HandshakeError::Rejected { rejection: PeerRejection::Cookie, .. }));
        if !wants_other_cookie || tried == cookies.len() {
            return Ok(result);
        }
    }
}

fn log_retry(network: &Network, dial: &Dial, attempt: u32, cause: &str) {
    let retry_in = network.dial_schedule().retry_in(network.now(), &dial.target);
    tracing::debug!(address = dial.address, attempt, cause, ?retry_in, "dial failed, retrying");
}

/// Records why a dial reached no peer, and logs it if it is new.
fn record_cause(network: &Network, target: &Target, cause: &str) {
    let reported = network.dial_schedule().handle_cause(network.now(), target, cause);
    if let Some(reachability::UnreachableAddress { address, cause, next_try }) = reported {
        let next_try = reachability::format_wait(next_try);
        if network.dial_schedule().has_members() {
            // Only health knows whether a member has stopped on purpose, and it warns if not.
            tracing::info!(address, cause, next_try, "no node reached at this address, retrying");
        } else {
            tracing::warn!(address, cause, next_try, "no node reached at this address, retrying");
        }
    }
}

/// The dialler's part of the handshake. Returns the name of the other node, if it is a peer now or was one already.
async fn handshake(
    network: &Arc<Network>,
    stream: TcpStream,
    dial: &Dial,
    cookie: &Cookie,
) -> Result<NodeName, HandshakeError> {
    // The session's further connections go to the same process, and wait for no lookup.
    let dialled = Some(stream.peer_addr()?.to_string());
    let socket = Socket::dial_unknown(stream, network.settings.tls.as_ref()).await?;

    let greeting = Box::new((network.greet)());
    let opened = Opened::dial(socket, greeting.protocol, network.settings.encryption).await?;
    let mut socket = opened.socket.clone();
    let proofs = opened.proofs(cookie)?;
    let number = network.new_connection_id();
    proofs.send(&mut socket, Role::Dialler, &Introduction { number, greeting: greeting.clone() }).await?;

    let (body, proven) = proofs.receive(&mut socket, Role::Acceptor).await?;
    let (peer, current) = match decode_message(&body)? {
        Verdict::Rejected(rejection) => {
            return Err(HandshakeError::Rejected { rejection, by_us: false });
        }
        // The acceptor accepts any caller, without knowing the cookie itself.
        Verdict::Welcome { .. } if !proven => {
            return Err(HandshakeError::Rejected { rejection: PeerRejection::Cookie, by_us: true });
        }
        Verdict::Welcome { greeting, current } => (greeting, current),
    };

    socket.check_peer(peer.info.name())?;
    let judged = match greeting.check_peer(&peer) {
        Ok(()) => network.check_name(&peer.info.id).await,
        rejected => rejected,
    };
    if let Err(rejection) = judged {
        proofs.send(&mut socket, Role::Dialler, &Decision::Rejected(rejection.clone())).await?;
        socket.shut_writing();
        return Err(HandshakeError::Rejected { rejection, by_us: true });
    }

    let node = peer.info.id.node.clone();
    if network.dial_schedule().handle_reached(&dial.target) {
        tracing::info!(address = dial.address, %node, "node reached at this address");
    }

    let connection = Connection { dialler: network.local.node.clone(), id: number };
    if let Holder::Itself(held) = network.holder(&peer.info.id) {
        let both_hold = current.as_ref() == Some(&held.agreement.connection);
        if both_hold || !connection.outranks(&held.agreement.connection) {
            proofs.send(&mut socket, Role::Dialler, &Decision::AlreadyPeers).await?;
            socket.shut_writing();
            return Ok(node);
        }
    }

    proofs.send(&mut socket, Role::Dialler, &Decision::Peers).await?;
    let key = proofs.session_key();
    let control_cookie = control_cookie(cookie);
    let closing = socket.clone();
    let agreement = Agreement { socket, greeting: peer, connection, key, control_cookie, dialled };
    if !link_task::start(network, agreement, None) {
        closing.shut();
    }
    Ok(node)
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: a full backlog drops packets")]
    async fn an_address_whose_packets_are_dropped_does_not_hide_the_next() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let full = socket.listen(0).unwrap();
        let silent = full.local_addr().unwrap();
        let _queued = TcpStream::connect(silent).await.unwrap();
        let working = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let working = working.local_addr().unwrap();

        let stream =
            timeout(Duration::from_secs(20), connect_any(&[silent, working])).await.unwrap().unwrap();
        assert_eq!(stream.peer_addr().unwrap(), working);
    }
}
