//! Delivers calls and casts to the actor under a name.
//!
//! A call goes through these steps:
//!
//! 1. The `messenger` looks the name up in the node's table.
//! 2. If the actor is starting or moving, the call waits in the name's `queue`, which keeps the order.
//! 3. The `messenger` sends the call to the actor's node, where it enters the actor's [`mailbox`].

mod api;
pub mod mailbox;
pub(crate) mod messenger;
pub(crate) mod queue;
