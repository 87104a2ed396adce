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
mod losses;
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

use std::io;

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Only for the package `tumen-cli`; they may change in every version.
#[doc(hidden)]
pub use self::{backup::lost_rows, backup::salvage, console::files::console_file, guard::is_foreign};
pub use crate::node::token_role::Role;
pub use access::{Access, identity, with_identity};
pub(crate) use options::HttpOptions;

use crate::node::{Node, Server};
use server::Limits;

/// Serves a node's HTTP interface on a port that is bound already.
///
/// # Errors
/// The listener does not know its own address.
pub(crate) fn serve(node: &Node, listener: TcpListener) -> io::Result<Server> {
    let stopping = CancellationToken::new();
    let app = app::AppState::new(node.clone(), stopping.clone());
    let guard = guard::Guard::of(node);
    let routes = routes::routes(app.clone(), guard.clone());
    let shortcut = Some(shortcut::Shortcut { app, guard });
    Server::start(listener, routes, shortcut, Limits::of(node), node.secrets().tls().cloned(), stopping)
}

/// Returns the routes that a node's port would have.
#[cfg(feature = "testing")]
pub(crate) fn routes_without_port(node: &Node) -> axum::Router {
    routes::routes(app::AppState::new(node.clone(), CancellationToken::new()), guard::Guard::of(node))
}
