//! The public methods of [`Node`](super::Node) and [`Admin`](super::Admin), by topic, with the types that only they return.
//!
//! rustdoc lists the methods in the order of these modules.

pub(super) mod topics;

pub(super) mod names;

pub(super) mod name_events;

// Shared values and events.
pub(super) mod configuration;
pub(super) mod event_record;
pub(super) mod subscriptions;

// Running a cluster.
pub(super) mod admin;
pub(super) mod cluster;
mod draining;
mod jobs;
mod margin;
mod partitions;
pub(super) mod replicas;
pub(super) mod settings;
mod shards;
pub(super) mod signals;
mod supervision;
pub(super) mod worker_registry;

mod balance;
mod limits;

// Repairs.
mod kinds;
mod losses;
pub(super) mod message_check;
pub(super) mod messages;
