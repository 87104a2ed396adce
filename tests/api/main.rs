//! The Rust API with nodes on the real network, inside the test's process.
//!
//! A process can run only one such node. The tests of `one_node` share it, and each other one starts a process of its own.

#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]

mod backlog;
mod cluster;
mod config;
mod deadlines;
mod entity_commands;
mod events;
mod gone;
mod handover;
mod hanging_indexes;
mod http_calls;
mod isolation;
mod life;
mod local_messages;
mod lone_node;
mod names;
mod one_node;
mod pubsub;
mod socket_upgrades;
mod subscribing;
mod topics;
mod tree;
mod web_sockets;
