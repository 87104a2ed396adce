//! Accepts connections. An unknown caller has a few seconds to identify itself, and the number of such callers is limited.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tumen_core::cluster::membership::greeting::PeerRejection;
use tumen_core::cluster::transport::Connection;

use super::handshake::{
    AuthenticatedMessage, Decision, HandshakeError, Introduction, Lane, Proofs, Role, Verdict,
    control_cookie, decode_message,
};
use super::link::{Agreement, PassNumber};
use super::network::{Holder, Network};
use super::opening::{Offer, Opened, Opening, outdated_peer};
use super::socket::{Protection, Socket};
use super::{Cookie, Event, bulk, bypass, link_task};
use crate::log_limit::LogLimit;
use crate::task;

/// Interval between log lines about one address.
const LOG_EVERY: Duration = Duration::from_secs(10);
/// Maximum number of rejections per second that the subscriber receives. An unknown caller can connect as often as it
/// likes.
const REJECTION_EVENTS_MAX: u32 = 32;

/// Accepts connections until this future is dropped.
pub(super) async fn accept(network: &Arc<Network>, listener: TcpListener) {
    let unidentified = Arc::new(Semaphore::new(network.settings.unidentified_max));
    // Rejected callers may stay connected for a moment, to read the reason. Their number has the same limit.
    let rejected = Arc::new(Semaphore::new(network.settings.unidentified_max));
    let refused_connections = Arc::new(RejectedConnections::new());

    loop {
        let (stream, address) = match listener.accept().await {
            Ok(_) if network.rejects_sessions() => continue,
            // A port for both families reports an IPv4 caller as `::ffff:…`.
            Ok((stream, address)) => (stream, SocketAddr::new(address.ip().to_canonical(), address.port())),
            Err(error) => {
                // The usual cause is running out of file descriptors. Either that passes, or the log informs the
                // operator.
                refused_connections.log(IpAddr::from([0, 0, 0, 0]), &format!("cannot accept: {error}"));
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };

        let network = Arc::clone(network);
        let refused_connections = Arc::clone(&refused_connections);
        match Arc::clone(&unidentified).try_acquire_owned() {
            Ok(permit) => drop(task::spawn(async move {
                let within = network.settings.handshake_within;
                let caller = address.to_string();
                let result = tokio::select! {
                    result = tokio::time::timeout(within, accept_connection(&network, stream, permit)) => result,
                    () = network.stopping.cancelled() => return,
                };

                let error = match result {
                    Ok(Ok(())) => return,
                    Ok(Err(HandshakeError::Rejected { rejection, by_us })) => {
                        if by_us {
                            network.counts.rejected.fetch_add(1, Ordering::Relaxed);
                        }
                        if by_us && rejection == PeerRejection::Cookie {
                            refused_connections.log_wrong_cookie(address.ip());
                        } else if rejection != PeerRejection::Itself {
                            // A list of seeds may contain this node itself.
                            let who = if by_us { "refused by this node" } else { "refused by the caller" };
                            refused_connections.log(address.ip(), &format!("{who}, {rejection}"));
                        }
                        if refused_connections.may_notify() {
                            network.notify(Event::Rejected { address: caller, rejection, by_us });
                        }
                        return;
                    }
                    // A probe connects and sends nothing. Like a caller that disconnects, it does not count as hostile.
                    Ok(Err(HandshakeError::Io(_))) => return,
                    Ok(Err(error)) => error.to_string(),
                    Err(_) => format!("the caller did not identify itself within {within:?}"),
                };

                network.counts.hostile.fetch_add(1, Ordering::Relaxed);
                refused_connections.log(address.ip(), &error);
            })),
            Err(_) => {
                network.counts.rejected.fetch_add(1, Ordering::Relaxed);
                refused_connections.log(address.ip(), "too many connections wait for identification");
                if let Ok(permit) = Arc::clone(&rejected).try_acquire_owned() {
                    drop(task::spawn(reject(network, stream, PeerRejection::Busy, permit)));
                }
            }
        }
    }
}

/// Sends a reason to a caller that is rejected before it has identified itself.
async fn reject(
    network: Arc<Network>,
    stream: TcpStream,
    rejection: PeerRejection,
    permit: OwnedSemaphorePermit,
) {
    let sending = async {
        let socket = Socket::accept(stream, network.settings.tls.as_ref()).await?;
        reject_without_offer(&network, socket, rejection).await
    };
    // The caller is rejected even if it does not read this.
    drop(tokio::time::timeout(Duration::from_secs(1), sending).await);
    drop(permit);
}

async fn reject_without_offer(
    network: &Network,
    mut socket: Socket,
    rejection: PeerRejection,
) -> Result<(), HandshakeError> {
    let opening = Opening::of_control_lane((network.greet)().protocol, Offer::None);
    opening.write(&mut socket).await?;
    // A rejection needs no valid proof.
    send_rejection(&Proofs::new(&Cookie::none(), &[0; 32], &opening.secret, &[]), socket, rejection).await
}

/// The acceptor's part of the handshake.
async fn accept_connection(
    network: &Arc<Network>,
    stream: TcpStream,
    permit: OwnedSemaphorePermit,
) -> Result<(), HandshakeError> {
    let mut socket = Socket::accept(stream, network.settings.tls.as_ref()).await?;
    let mut opening = Opening::read(&mut socket).await?;
    if opening.lane != Lane::Control
        && opening.offer == Offer::Encrypt
        && socket.protection() == Protection::Plain
    {
        socket = socket.encrypt(Role::Acceptor).await?;
        opening = Opening::read(&mut socket).await?;
    }

    match opening.lane {
        Lane::Control if opening.offer == Offer::None => {
            reject_without_offer(network, socket, outdated_peer()).await
        }
        Lane::Control => accept_peer(network, socket, opening).await,
        Lane::Data | Lane::Bulk | Lane::Bypass => {
            let Some((link, proofs)) = network.take_pass(&opening, &socket) else {
                return Err(HandshakeError::Hostile("a data connection without a valid pass".to_owned()));
            };
            socket.check_peer(&link.session.peer.node)?;
            // From here on the caller is known.
            drop(permit);
            link.add_socket(&socket, opening.lane, PassNumber::Ours(opening.pass));

            if opening.lane == Lane::Data {
                network.attach(&link, socket.clone());
                proofs.write_welcome(&mut socket).await?;
            } else if opening.lane == Lane::Bypass {
                proofs.write_welcome(&mut socket).await?;
                task::spawn(bypass::receive(Arc::clone(network), link, socket));
            } else {
                proofs.write_welcome(&mut socket).await?;
                socket.move_to(&network.application);
                task::spawn_on(&network.application, bulk::receive(Arc::clone(network), link, socket));
            }
            Ok(())
        }
    }
}

async fn accept_peer(network: &Arc<Network>, socket: Socket, theirs: Opening) -> Result<(), HandshakeError> {
    let greeting = Box::new((network.greet)());
    let opened = Opened::accept(socket, theirs, greeting.protocol, network.settings.encryption).await?;
    let mut socket = opened.socket.clone();

    let statement = AuthenticatedMessage::read(&mut socket).await?;
    let cookies = network.cookies.accepted();
    // During a change of cookies the caller may prove any of them.
    let is_proven =
        |cookie: &&Cookie| opened.proofs(cookie).is_ok_and(|it| it.verify(Role::Dialler, &statement));
    let Some(cookie) = cookies.iter().find(is_proven) else {
        // A proof with the real cookie would give a stranger material for guessing it.
        return send_rejection(&opened.proofs(&Cookie::none())?, socket, PeerRejection::Cookie).await;
    };
    let proofs = opened.proofs(cookie)?;

    let Introduction { number, greeting: peer } = decode_message(&statement.body)?;
    socket.check_peer(peer.info.name())?;
    let judged = match greeting.check_peer(&peer) {
        Ok(()) if network.stopping.is_cancelled() => Err(PeerRejection::Stopping),
        Ok(()) => network.check_name(&peer.info.id).await,
        rejected => rejected,
    };
    if let Err(rejection) = judged {
        return send_rejection(&proofs, socket, rejection).await;
    }

    let current = match network.holder(&peer.info.id) {
        Holder::Itself(link) => Some(link.agreement.connection.clone()),
        Holder::Nobody | Holder::Another(_) => None,
    };
    let welcome = Verdict::Welcome { greeting, current: current.clone() };
    proofs.send(&mut socket, Role::Acceptor, &welcome).await?;

    let (body, proven) = proofs.receive(&mut socket, Role::Dialler).await?;
    if !proven {
        return Err(HandshakeError::Hostile("a decision without proof".to_owned()));
    }

    match decode_message(&body)? {
        Decision::AlreadyPeers => Ok(()),
        Decision::Rejected(rejection) => Err(HandshakeError::Rejected { rejection, by_us: false }),
        Decision::Peers => {
            let connection = Connection { dialler: peer.info.id.node.clone(), id: number };
            let key = proofs.session_key();
            let closing = socket.clone();
            let control_cookie = control_cookie(cookie);
            let agreement =
                Agreement { socket, greeting: peer, connection, key, control_cookie, dialled: None };
            if !link_task::start(network, agreement, current.as_ref()) {
                closing.shut();
            }
            Ok(())
        }
    }
}

async fn send_rejection(
    proofs: &Proofs,
    mut socket: Socket,
    rejection: PeerRejection,
) -> Result<(), HandshakeError> {
    proofs.send(&mut socket, Role::Acceptor, &Verdict::Rejected(rejection.clone())).await?;
    socket.linger().await;
    Err(HandshakeError::Rejected { rejection, by_us: true })
}

/// Limits the log lines and the events about rejected callers.
struct RejectedConnections {
    limit: LogLimit,
    wrong_cookies: LogLimit,
    recent_events: Mutex<Option<(Instant, u32)>>,
}

impl RejectedConnections {
    fn new() -> Self {
        let limit = || LogLimit::new(LOG_EVERY);
        Self { limit: limit(), wrong_cookies: limit(), recent_events: Mutex::new(None) }
    }

    /// Returns true if the subscriber may receive one more rejection.
    fn may_notify(&self) -> bool {
        let now = Instant::now();
        let mut recent_events = self.recent_events.lock();
        let (since, count) =
            recent_events.filter(|(since, _)| now - *since < Duration::from_secs(1)).unwrap_or((now, 0));
        *recent_events = Some((since, count + 1));
        count < REJECTION_EVENTS_MAX
    }

    /// Writes an audit line, in the same form as for HTTP requests.
    fn log_wrong_cookie(&self, peer: IpAddr) {
        let Some(left_out) = self.wrong_cookies.admit(peer) else { return };
        let from = peer.to_canonical().to_string();
        tracing::info!(target: "tumen::audit", who = "unknown", from, what = "join the cluster", result = "refused: wrong cookie", left_out, "order");
    }

    fn log(&self, peer: IpAddr, reason: &str) {
        if let Some(suppressed) = self.limit.admit(peer) {
            tracing::warn!(%peer, error = reason, suppressed, "connection rejected");
        }
    }
}
