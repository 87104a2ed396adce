//! Accepts a limited number of connections and passes their requests to the router.
//!
//! ```text
//!  accept ─▶ free slot? ─ no ─▶ 503, closed
//!               └ yes ─▶ head in time? ─▶ routes ─▶ response read in time? ─▶ next request
//!  stop ───▶ no new requests ─▶ requests under way finish ─▶ deadline ─▶ connections are closed
//! ```

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tumen_actors::transport::tls::{TLS_HANDSHAKE, Tls};

use super::audit_layer::{ClientAddress, Encrypted};
use super::head_timer::HeadTimer;
use super::shapes::ErrorBody;
use super::socket::{self, Socket, Stream};

/// Delay before the next connection is accepted after an error, for example if the process has too many open files.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Number of clients above the limit of connections that receive an error response at the same time. Further connections are
/// closed without a response.
const REJECTIONS_MAX: usize = 64;

/// Limits for clients.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Maximum number of concurrent connections.
    pub(crate) connections_max: usize,
    /// Maximum time in which the head of a request must arrive, and the first byte on a new connection.
    pub(crate) head_within: Duration,
    /// Maximum time that a connection may be idle between two requests. If more than half of the connections are in use, it
    /// is at most `head_within`.
    pub(crate) idle_within: Duration,
    /// Maximum time in which a client reads nothing of a response before its connection is closed.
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

/// A running server.
#[derive(Debug)]
pub(crate) struct Server {
    address: SocketAddr,
    stopping: CancellationToken,
    tasks: TaskTracker,
    abort: CancellationToken,
}

impl Server {
    /// Serves these routes to all clients. Streams without an end must end when `stopping` is cancelled.
    ///
    /// # Errors
    /// The listener does not know its own address.
    pub(crate) fn start(
        listener: TcpListener,
        routes: Router,
        limits: Limits,
        tls: Option<Tls>,
        stopping: CancellationToken,
    ) -> io::Result<Self> {
        let address = listener.local_addr()?;
        let server = Self { address, stopping, tasks: TaskTracker::new(), abort: CancellationToken::new() };
        let acceptor = Acceptor {
            routes,
            limits,
            tls,
            slots: Arc::new(Semaphore::new(limits.connections_max)),
            rejections: Arc::new(Semaphore::new(REJECTIONS_MAX)),
            stopping: server.stopping.clone(),
            abort: server.abort.clone(),
            tasks: server.tasks.clone(),
        };
        server.tasks.spawn(acceptor.accept(listener));
        Ok(server)
    }

    /// Returns the address on which the server listens.
    pub(crate) const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Accepts no further requests and waits for those under way. After `within`, closes their connections.
    pub(crate) async fn stop(&self, within: Duration) {
        self.stopping.cancel();
        self.tasks.close();
        if tokio::time::timeout(within, self.tasks.wait()).await.is_err() {
            self.abort.cancel();
            self.tasks.wait().await;
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stopping.cancel();
        self.abort.cancel();
    }
}

/// State that all connections share.
#[derive(Clone)]
struct Acceptor {
    routes: Router,
    limits: Limits,
    tls: Option<Tls>,
    slots: Arc<Semaphore>,
    rejections: Arc<Semaphore>,
    stopping: CancellationToken,
    abort: CancellationToken,
    tasks: TaskTracker,
}

impl Acceptor {
    async fn accept(self, listener: TcpListener) {
        loop {
            let accepted = tokio::select! {
                biased;
                () = self.stopping.cancelled() => return,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, client)) => match Arc::clone(&self.slots).try_acquire_owned() {
                    Ok(slot) => {
                        drop(self.tasks.spawn(self.clone().serve(stream, ClientAddress(client), slot)));
                    }
                    Err(_) => self.reject(stream),
                },
                // Either the client has disconnected already, or the process has too many open files. Both are temporary.
                Err(error) => {
                    tracing::warn!(%error, "HTTP connection not accepted");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    async fn serve(self, stream: TcpStream, client: ClientAddress, slot: OwnedSemaphorePermit) {
        let abort = self.abort.clone();
        tokio::select! {
            biased;
            () = abort.cancelled() => {}
            () = self.serve_requests(stream, client) => {}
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

    async fn serve_requests(self, stream: TcpStream, client: ClientAddress) {
        // Responses are small. Nagle's algorithm would only delay them.
        drop(stream.set_nodelay(true));
        let Some(stream) = self.negotiate(stream).await else { return };
        let is_encrypted = matches!(stream, Stream::Right(_));
        let socket = Socket::new(stream, self.limits.stalled_after);
        let timer = HeadTimer { limits: self.limits, received: socket.received(), slots: self.slots };
        let io = TokioIo::new(socket);
        let routes = TowerToHyperService::new(self.routes);
        let service = service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(client);
            if is_encrypted {
                request.extensions_mut().insert(Encrypted);
            }
            routes.call(request)
        });
        let mut connection = http1::Builder::new()
            .timer(timer)
            // The timer ignores this value and applies the limits itself.
            .header_read_timeout(self.limits.head_within)
            .serve_connection(io, service);
        let ended = {
            let mut polled = pin!(std::future::poll_fn(|cx| connection.poll_without_shutdown(cx)));
            tokio::select! {
                ended = polled.as_mut() => Some(ended),
                () = self.stopping.cancelled() => None,
            }
        };
        match ended {
            // The client may still be sending a body that was rejected unread. Closing the connection now would lose the
            // response.
            Some(Ok(())) => connection.into_parts().io.into_inner().linger().await,
            Some(Err(error)) if error.is_parse() || error.is_parse_too_large() => {
                connection.into_parts().io.into_inner().linger().await;
            }
            Some(Err(error)) => tracing::debug!(%error, "HTTP connection ended"),
            None => {
                let mut connection = pin!(connection);
                connection.as_mut().graceful_shutdown();
                drop(connection.await);
            }
        }
    }

    /// Rejects a connection because there is no free slot. The client receives a response if one of a few additional slots
    /// is free.
    fn reject(&self, stream: TcpStream) {
        let Ok(slot) = Arc::clone(&self.rejections).try_acquire_owned() else { return };
        let this = self.clone();
        self.tasks.spawn(async move {
            let Some(mut stream) = this.negotiate(stream).await else { return };
            let error = ErrorBody::unchanged("overloaded", "too many connections; retry later");
            let response =
                socket::format_response("HTTP/1.1 503 Service Unavailable\r\nretry-after: 1", &error);
            if stream.write_all(&response).await.is_ok() {
                Socket::new(stream, this.limits.stalled_after).linger().await;
            }
            drop(slot);
        });
    }
}

#[cfg(test)]
mod tests;
