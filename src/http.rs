//! The HTTP interface of a node, for people and other programs.
//!
//! ```text
//!  Server ─▶ guard ─▶ routes ─▶ Node ─▶ shapes ─▶ JSON
//!    │       checks     │                 kv ─▶ the bytes as they were stored
//!    limits  the token  └─ events ◀─ the node's numbered events
//! ```
//!
//! [`Builder::routes`](crate::Builder::routes) adds routes of your own to this port, and [`Node::http_routes`] adds tumen's
//! routes to a server of your own.
//!
//! The body of every error response is JSON and says whether anything changed. See [`shapes::ErrorBody`].

mod access;
mod actors;
mod app;
mod audit_layer;
mod backup;
mod balance;
mod body_buffer;
mod caveats;
mod child_messages;
mod children;
mod cluster_config;
mod condition;
mod console;
mod content;
mod draining;
mod entities;
mod entity_events;
mod error_response;
mod event_json;
mod events;
mod exchange;
mod founding;
mod guard;
mod handlers;
mod head_timer;
mod health;
mod indexes;
mod json_body;
mod kv;
mod letters;
mod limits;
mod losses;
mod margin;
mod measuring;
mod messages;
mod meta;
mod metrics;
mod name_events;
mod nesting;
mod openapi;
mod operations;
mod options;
mod own_routes;
mod parameters;
mod process;
mod purge;
mod query;
mod recovery;
mod registry;
mod responses;
mod restore;
mod role;
mod routes;
mod seeds;
mod server;
mod set_aside;
mod settings;
pub mod shapes;
mod shards;
mod shortcut;
mod slots;
mod socket;
mod spelling;
mod state;
mod storage;
mod stored_entities;
mod streams;
#[cfg(test)]
pub(crate) mod testing;
mod transfers;
mod upgrade;
mod waits;
#[cfg(feature = "ws")]
mod web_socket;

use std::io;
use std::sync::Arc;

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Only for the package `tumen-cli`; they may change in every version.
#[doc(hidden)]
pub use self::{backup::lost_rows, backup::salvage, console::files::console_file, guard::is_foreign};
pub use crate::node::token_role::Role;
pub use access::{Access, identity, with_identity};
pub(crate) use options::HttpOptions;
#[cfg(feature = "ws")]
pub use web_socket::{Socket, SocketUpgrade};

use crate::node::{HttpRouters, Node, Server};
use server::Limits;

/// Serves a node's HTTP interface on a port that is bound already.
///
/// # Errors
/// The listener does not know its own address.
pub(crate) fn serve(node: &Node, options: Arc<HttpOptions>, listener: TcpListener) -> io::Result<Server> {
    let stopping = CancellationToken::new();
    let app = app::AppState::new(node.clone(), stopping.clone());
    let guard = guard::Guard::of(node, options);
    let routes = routes::routes(app.clone(), guard.clone());
    let shortcut = Some(shortcut::Shortcut { app, guard });
    Server::start(listener, routes, shortcut, Limits::of(node), node.secrets().tls().cloned(), stopping)
}

impl HttpRouters for HttpOptions {
    fn for_own_server(self: Arc<Self>, node: &Node) -> axum::Router {
        let app = app::AppState::new(node.clone(), node.handing_over().clone());
        routes::built_in(app, guard::Guard::in_own_server(node, self))
    }

    #[cfg(feature = "testing")]
    fn without_port(self: Arc<Self>, node: &Node) -> axum::Router {
        let app = app::AppState::new(node.clone(), CancellationToken::new());
        routes::routes(app, guard::Guard::of(node, self))
    }
}
