//! Accepts a limited number of connections and passes their requests to the router.
//!
//! ```text
//!  accept ─▶ free slot? ─ no ─▶ one request: a probe is answered, any other gets 503
//!               └ yes ─▶ head in time? ─▶ routes ─▶ response read in time? ─▶ next request
//!                                          └ upgrade ─▶ the application owns the socket, which keeps its slot
//!  stop ───▶ no new requests ─▶ requests under way finish ─▶ deadline ─▶ connections are closed
//! ```

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::ConnectInfo;
use axum::http::header::CONTENT_TYPE;
use axum::http::{Request, StatusCode};
use axum::response::IntoResponse;
use futures_util::future::{Either, ready};
use futures_util::{FutureExt, TryFutureExt};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tumen_actors::platform::open_files;
use tumen_actors::transport::tls::{TLS_HANDSHAKE, Tls};

use super::connection::{Closer, Socket, Stream};
use super::connection_slots::{ServingTerms, ShareUsedUp, Slots, is_event_stream};
use super::head_timer::HeadTimer;
use super::shortcut::Shortcut;
use crate::http::security::audit_layer::Encrypted;
use crate::node::{Node, Server};

/// Delay before the next connection is accepted after an error, for example if the process has too many open files.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Number of connections above the limit that may send one request. A further one closes the oldest, so that silent clients
/// cannot keep probes out.
const SURPLUS_MAX: usize = 64;

/// Number of connections that are allowed under any limit of open files.
const CONNECTIONS_MIN: usize = 16;

/// Time in which the application can close its upgraded connections itself when the server stops.
const UPGRADED_STOP_WITHIN: Duration = Duration::from_millis(200);

/// Limits for clients.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Maximum number of concurrent connections, if the limit of open files allows them.
    pub(crate) connections_max: usize,
    /// Maximum time in which the head of a request must arrive, and the first byte on a new connection.
    pub(crate) head_within: Duration,
    /// Maximum time that a connection may be idle between two requests. If more than half of the connections are in use, it
    /// is at most `head_within`.
    pub(crate) idle_within: Duration,
    /// The least time in which a client reads nothing of a response before its connection is closed.
    pub(crate) stalled_after: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections_max: 1_024,
            head_within: Duration::from_secs(10),
            idle_within: Duration::from_secs(75),
            stalled_after: Duration::from_secs(30),
        }
    }
}

impl Limits {
    /// Returns the limits that a node's settings give.
    pub(crate) fn of(node: &Node) -> Self {
        let idle_within = node.config().http_idle;
        let connections_max = node.config().http_connections as usize;
        Self { idle_within, connections_max, ..Self::default() }
    }

    /// Number of concurrent connections that fit into the limit of open files.
    pub(crate) fn connections_allowed(&self) -> usize {
        self.connections_max.min(open_files::http_share().saturating_sub(SURPLUS_MAX).max(CONNECTIONS_MIN))
    }
}

impl Server {
    /// Serves these routes to all clients. Streams without an end must end when `stopping` is cancelled.
    ///
    /// # Errors
    /// The listener does not know its own address.
    pub(crate) fn start(
        listener: TcpListener,
        routes: Router,
        shortcut: Option<Shortcut>,
        limits: Limits,
        tls: Option<Tls>,
        stopping: CancellationToken,
    ) -> io::Result<Self> {
        let address = listener.local_addr()?;
        let allowed = limits.connections_allowed();
        if allowed < limits.connections_max {
            tracing::warn!(
                allowed,
                usual = limits.connections_max,
                "HTTP connections limited to fit the limit of open files; raise it with `ulimit -n` or LimitNOFILE"
            );
        }

        let server = Self { address, stopping, tasks: TaskTracker::new(), abort: CancellationToken::new() };
        let slots = Arc::new(Slots::new(limits));
        if let Some(Shortcut { app, .. }) = &shortcut {
            let reporting = Arc::clone(&slots).report_to(app.node.runtime().health().clone());
            tumen_actors::task::spawn(server.stopping.clone().run_until_cancelled_owned(reporting));
        }

        let acceptor = Acceptor {
            routes,
            shortcut: shortcut.map(Arc::new),
            limits,
            tls,
            slots,
            stopping: server.stopping.clone(),
            abort: server.abort.clone(),
            tasks: server.tasks.clone(),
        };
        server.tasks.spawn(acceptor.accept(listener));
        Ok(server)
    }
}

/// State that all connections share.
#[derive(Clone)]
struct Acceptor {
    routes: Router,
    shortcut: Option<Arc<Shortcut>>,
    limits: Limits,
    tls: Option<Tls>,
    slots: Arc<Slots>,
    stopping: CancellationToken,
    abort: CancellationToken,
    tasks: TaskTracker,
}

impl Acceptor {
    async fn accept(self, listener: TcpListener) {
        let mut surplus = VecDeque::new();
        loop {
            let accepted = tokio::select! {
                biased;
                () = self.stopping.cancelled() => return,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, client)) => match self.slots.take() {
                    slot @ Some(_) => {
                        drop(self.tasks.spawn(self.clone().serve(stream, client, slot)));
                    }
                    None => {
                        make_room(&mut surplus).await;
                        surplus.push_back(self.tasks.spawn(self.clone().serve(stream, client, None)));
                    }
                },
                // Either the client has disconnected already, or the process has too many open files. Both are temporary.
                Err(error) => {
                    tracing::warn!(%error, "HTTP connection not accepted");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    async fn serve(self, stream: TcpStream, client: SocketAddr, slot: Option<OwnedSemaphorePermit>) {
        let abort = self.abort.clone();
        tokio::select! {
            biased;
            () = abort.cancelled() => {}
            () = self.serve_connection(stream, client, slot.is_some()) => {}
        }
        drop(slot);
    }

    /// Performs the TLS handshake if the node has a certificate and the client begins one.
    async fn negotiate(&self, stream: TcpStream) -> Option<Stream> {
        let Some(tls) = &self.tls else { return Some(Stream::Left(stream)) };
        let handshake = Box::pin(tokio::time::timeout(self.limits.head_within, async {
            let mut first = [0];
            stream.peek(&mut first).await?;
            if first != [TLS_HANDSHAKE] {
                return Ok(Stream::Left(stream));
            }
            let acceptor = TlsAcceptor::from(Arc::clone(&tls.credentials().http));
            acceptor.accept(stream).await.map(|stream| Stream::Right(Box::new(stream)))
        }));
        let result = self.stopping.run_until_cancelled(handshake).await?.ok()?;
        result.inspect_err(|error| tracing::debug!(%error, "TLS handshake of an HTTP client failed")).ok()
    }

    async fn serve_connection(self, stream: TcpStream, client: SocketAddr, has_slot: bool) {
        // Responses are small. Nagle's algorithm would only delay them.
        drop(stream.set_nodelay(true));
        let Some(stream) = self.negotiate(stream).await else { return };
        let socket = Socket::new(stream, self.limits.stalled_after);
        let closer = Closer(socket.shared());
        tokio::select! {
            biased;
            () = self.serve_requests(socket, client, has_slot) => {}
            () = closer.0.vanished() => tracing::debug!(%client, "HTTP client has vanished, connection closed"),
        }
    }

    async fn serve_requests(self, socket: Socket, client: SocketAddr, has_slot: bool) {
        let is_encrypted = socket.is_encrypted();
        let limits = self.limits;
        let slots = &self.slots;
        let shared = &*socket.shared();
        let timer = HeadTimer { limits, received: socket.received(), slots: Arc::clone(slots) };

        let routes = TowerToHyperService::new(self.routes);
        let shortcut = self.shortcut.as_deref();
        let is_streaming = &AtomicBool::new(false);
        let service = service_fn(move |mut request: Request<Incoming>| {
            is_streaming.store(false, Ordering::Relaxed);
            let short = match slots.admit(&request, has_slot) {
                ServingTerms::Free => None,
                ServingTerms::Short(short) => Some(short),
                ServingTerms::Rejected => return Either::Left(ready(Ok(slots.reject().into_response()))),
            };

            request.extensions_mut().insert(ConnectInfo(client));
            if is_encrypted {
                request.extensions_mut().insert(Encrypted);
            }
            let response = match shortcut.filter(|shortcut| shortcut.accepts(&request)) {
                Some(shortcut) => Either::Left(shortcut.serve(request.map(Body::new)).boxed().map(Ok)),
                None => Either::Right(routes.call(request)),
            };
            let response = match short {
                None => Either::Left(response),
                Some(short) => Either::Right(
                    short.serve(response.map(IntoResponse::into_response).boxed()).boxed().map(Ok),
                ),
            };

            Either::Right(response.inspect_ok(move |response| {
                if response.status().is_server_error() && response.extensions().get::<ShareUsedUp>().is_some()
                {
                    slots.record_rejection();
                }
                is_streaming.store(is_event_stream(response.headers().get(CONTENT_TYPE)), Ordering::Relaxed);
                match response.status() {
                    StatusCode::SWITCHING_PROTOCOLS => shared.begin_upgrade(),
                    _ => shared.begin_response(),
                }
            }))
        });

        let mut connection = http1::Builder::new()
            .keep_alive(has_slot)
            .timer(timer)
            // The timer ignores this value and applies the limits itself.
            .header_read_timeout(limits.head_within)
            .serve_connection(TokioIo::new(socket), service)
            .with_upgrades();
        let Some(ended) = self.stopping.run_until_cancelled(&mut connection).await else {
            Pin::new(&mut connection).graceful_shutdown();
            if is_streaming.load(Ordering::Relaxed) {
                // A client that doesn't read its last events must not hold up the stop.
                drop(tokio::time::timeout(UPGRADED_STOP_WITHIN, connection).await);
            } else {
                drop(connection.await);
            }
            return;
        };

        match (connection.into_parts().map(|parts| parts.io.into_inner()), ended) {
            (_, Err(error)) if !error.is_parse() && !error.is_parse_too_large() => {
                tracing::debug!(%error, "HTTP connection closed");
            }
            // The client may still be sending a body that was rejected unread. Closing the connection now would lose the
            // response.
            (Some(socket), _) => socket.linger().await,
            (None, _) => {
                self.stopping.run_until_cancelled(shared.dropped()).await;
                drop(tokio::time::timeout(UPGRADED_STOP_WITHIN, shared.dropped()).await);
            }
        }
    }
}

/// Closes the oldest of the connections above the limit, if there are as many as allowed.
async fn make_room(surplus: &mut VecDeque<JoinHandle<()>>) {
    surplus.retain(|task| !task.is_finished());
    if surplus.len() >= SURPLUS_MAX
        && let Some(oldest) = surplus.pop_front()
    {
        oldest.abort();
        // The connection's file descriptor is free only when the task has exited.
        drop(oldest.await);
    }
}

#[cfg(test)]
mod tests;
