//! The HTTP interface of a node, for people and other programs.
//!
//! ```text
//!  Server ─▶ guard ─▶ routes ─▶ Node ─▶ shapes ─▶ JSON
//!    │       checks     │                 kv ─▶ the bytes as they were stored
//!    limits  the token  └─ events ◀─ the node's numbered events
//! ```
//!
//! [`Builder::routes`](crate::Builder::routes) adds your own routes to this port, and [`Node::http_routes`]
//! adds tumen's routes to your own server.
//!
//! The body of every error response is JSON and says whether anything changed.
//!
//! # Connections
//! A node accepts up to `http_connections` connections. The last eighth is reserved for short requests, so that long-lived
//! streams can't occupy every connection. This applies both to tumen's routes and to yours.
//!
//! | Connections in use | A new request |
//! |---|---|
//! | more than 7/8 | gets 503 `overloaded` if it opens a WebSocket or a stream of server-sent events. The dashboard and `/events` still open |
//! | more than 15/16 | is also limited to 1 s. After that second, a `GET` that has no response yet gets 503, and a streamed response is disconnected |
//! | all | gets 503, unless it is for `/health`, `/ready`, `/health/cluster` or `/metrics` |
//!
//! If a `POST` returns events, send it with `Accept: text/event-stream`. Without that header, the node doesn't know in
//! advance that the request opens a stream. A saturated node can then reject the request only after the handler has run,
//! with 503 `stream_refused`.
//!
//! The node closes the connection of a client that makes no progress, which also terminates the client's stream or
//! WebSocket.
//!
//! | The client | Its connection closes |
//! |---|---|
//! | has disappeared, so its operating system acknowledges nothing | after 40 to 45 s. On macOS and under `gVisor`, the operating system's own limit applies while data is in flight |
//! | has a full socket buffer, and either reads nothing or has disappeared since the buffer filled | after 30 s for each 90 kB that the client has received, with a minimum of 30 s and a maximum of 3 minutes. On macOS and under `gVisor`, after 30 s |
//!
//! The second timeout varies because the client's operating system reports reads only in large steps, and the steps grow
//! with the client's buffer. So a client that lags behind and reads less than about 3 kB/s can look like a client that
//! reads nothing. After a fast download, that threshold can be about 12 kB/s.
//!
#![doc = include_str!("http/routes.md")]

mod app;
pub(crate) mod backup;
pub(crate) mod children;
pub(crate) mod configuration;
pub(crate) mod deploys;
pub(crate) mod entities;
pub(crate) mod health;
pub(crate) mod membership;
#[cfg(feature = "entities")]
pub(crate) mod messages;
mod openapi;
mod operations;
pub(crate) mod placement;
pub(crate) mod recovery;
pub(crate) mod registry;
pub(crate) mod replication;
pub(crate) mod requests;
mod routes;
pub(crate) mod security;
pub(crate) mod server;
pub(crate) mod shapes;
#[cfg(test)]
pub(crate) mod testing;
pub(crate) mod topics;
pub(crate) mod workers;

use std::io;
use std::sync::Arc;

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

pub use crate::node::security::token_role::Role;
pub use crate::reports::events::Event;
pub use security::access::{Access, identity, with_identity};
pub use server::idempotent::idempotent;
pub(crate) use server::options::HttpOptions;
#[cfg(feature = "ws")]
pub use server::web_socket::{Socket, SocketUpgrade};

use crate::node::{HttpRouters, Node, Server};
use server::listener::Limits;

impl HttpOptions {
    /// Serves a node's HTTP interface on a port that is bound already.
    ///
    /// # Errors
    /// The listener does not know its own address.
    pub(crate) fn serve(self: Arc<Self>, node: &Node, listener: TcpListener) -> io::Result<()> {
        let stopping = CancellationToken::new();
        let app = app::AppState::new(node.clone(), stopping.clone());
        let guard = security::guard::Guard::of(node, self);
        let routes = routes::routes(app.clone(), guard.clone());
        let shortcut = Some(server::shortcut::Shortcut { app, guard });
        let server = Server::start(
            listener,
            routes,
            shortcut,
            Limits::of(node),
            node.secrets().tls().cloned(),
            stopping,
        )?;
        node.keep_server(server);
        Ok(())
    }
}

impl HttpRouters for HttpOptions {
    fn for_own_server(self: Arc<Self>, node: &Node) -> axum::Router {
        let app = app::AppState::new(node.clone(), node.handing_over().clone());
        routes::built_in(app, security::guard::Guard::in_own_server(node, self))
    }

    #[cfg(feature = "testing")]
    fn without_port(self: Arc<Self>, node: &Node) -> axum::Router {
        let app = app::AppState::new(node.clone(), CancellationToken::new());
        routes::routes(app, security::guard::Guard::of(node, self))
    }
}
