//! Server.

pub(crate) mod body_buffer;
pub(crate) mod caveats;
pub(crate) mod connection;
pub(crate) mod connection_slots;
pub(crate) mod head_timer;
pub(crate) mod listener;
pub(crate) mod measuring;
pub(crate) mod nesting;
pub(crate) mod options;
pub(crate) mod own_routes;
pub(crate) mod shortcut;
#[cfg(feature = "ws")]
pub(crate) mod web_socket;
