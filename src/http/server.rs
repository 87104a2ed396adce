//! The HTTP server: connections and their limits.
//!
//! The way of a request:
//!
//! 1. The `listener` accepts a `connection` if one of the `connection_slots` is free. `head_timer` limits the wait for a request.
//! 2. A plain call takes the `shortcut` to its handler. Other requests go through the router, which includes the application's
//!    `own_routes`, or through `nesting` in the application's own server.
//! 3. `body_buffer` reserves memory as the body arrives, and `measuring` times the request.
//! 4. `caveats` marks the response if this node's knowledge may be outdated.
//!
//! `web_socket` takes over a connection that upgrades, and `options` has what the application passed to its builder.
//! `idempotent` is a layer for the application's routes.

pub(crate) mod body_buffer;
pub(crate) mod caveats;
pub(crate) mod connection;
pub(crate) mod connection_slots;
pub(crate) mod head_timer;
pub(crate) mod idempotent;
pub(crate) mod listener;
pub(crate) mod measuring;
pub(crate) mod nesting;
pub(crate) mod options;
pub(crate) mod own_routes;
pub(crate) mod shortcut;
#[cfg(feature = "ws")]
pub(crate) mod web_socket;
