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

mod app;
pub(crate) mod backup;
pub(crate) mod children;
pub(crate) mod configuration;
pub(crate) mod deploys;
pub(crate) mod entities;
pub(crate) mod health;
pub(crate) mod membership;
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
pub(crate) use server::options::HttpOptions;
#[cfg(feature = "ws")]
pub use server::web_socket::{Socket, SocketUpgrade};

use crate::node::{HttpRouters, Node, Server};
use server::listener::Limits;

/// Serves a node's HTTP interface on a port that is bound already.
///
/// # Errors
/// The listener does not know its own address.
pub(crate) fn serve(node: &Node, options: Arc<HttpOptions>, listener: TcpListener) -> io::Result<Server> {
    let stopping = CancellationToken::new();
    let app = app::AppState::new(node.clone(), stopping.clone());
    let guard = security::guard::Guard::of(node, options);
    let routes = routes::routes(app.clone(), guard.clone());
    let shortcut = Some(server::shortcut::Shortcut { app, guard });
    Server::start(listener, routes, shortcut, Limits::of(node), node.secrets().tls().cloned(), stopping)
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
