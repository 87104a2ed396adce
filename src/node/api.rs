//! The public methods of [`Node`](super::Node) and [`Admin`](super::Admin), by topic, with the types that only they return.
//!
//! rustdoc lists the methods in the order of these modules.

pub(crate) mod topics;

pub(crate) mod names;

pub(crate) mod name_events;

// Shared values and events.
pub(crate) mod configuration;
pub(crate) mod subscriptions;

// Running a cluster.
pub(crate) mod admin;
pub(crate) mod cluster;
mod draining;
mod jobs;
mod margin;
mod partitions;
pub(crate) mod replicas;
pub(crate) mod settings;
mod shards;
pub(crate) mod signals;
mod singletons;
mod supervision;
pub(crate) mod worker_registry;

mod balance;
mod limits;

// Repairs.
mod holds;
mod kinds;
mod losses;
#[cfg(feature = "entities")]
pub(crate) mod message_check;
#[cfg(feature = "entities")]
pub(crate) mod messages;
