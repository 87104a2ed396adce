//! Horde/OTP for Rust: an actor-cluster runtime that keeps your singletons, partitioned workers and registered names
//! available when nodes fail.
//!
//! ```no_run
//! use tumen::prelude::*;
//!
//! #[derive(Default, Serialize, Deserialize)]
//! struct Counter { total: u32 }
//!
//! #[tumen::entity("counter")]
//! impl Counter {
//!     fn add(&mut self, n: u32) -> Result<u32> {
//!         self.total = self.total.checked_add(n).ok_or_else(|| Error::rejected("the counter is full"))?;
//!         Ok(self.total)
//!     }
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<()> {
//!     let node = Node::builder("counter", "node-1").listen("127.0.0.1:7100").register::<Counter>().start().await?;
//!     node.ready().await?;
//!
//!     // Every node of the cluster finds the one entity with this key, which handles its calls one by one.
//!     let total = node.entity::<Counter>("user:1001").add(2).await?;
//!     println!("{total}"); // 2, and 4 in the next run
//!
//!     node.stop().await;
//!     Ok(())
//! }
//! ```
//!
//! Begin with the [concepts](manual::guide::concepts) and the [tutorial](manual::guide::tutorial) of the [manual].
//!
//! You don't need an actor to run an async function from your existing program on exactly one node. See
//! [`Builder::singleton_task`] and [its guide](manual::guide::jobs).
//!
//! # Three kinds of actor
//!
//! | you need | write | register and reach it with |
//! |---|---|---|
//! | stored state for each user, order or room, as above | an **entity**: [`#[tumen::entity]`](macro@entity) | [`Builder::register`], [`Node::entity`] |
//! | one state, cache or connection for all keys of a partition | a **[worker](mod@worker)**: [`#[tumen::worker]`](macro@worker) | [`Builder::register`], [`Node::worker`] |
//! | a process that always runs on one node, such as a scheduler | a **[singleton or child](mod@names)**: [`#[tumen::child]`](macro@child) | [`Builder::register`] and [`Builder::singleton`], [`Node::child`] |
//!
//! # Next steps
//!
//! | to | see |
//! |---|---|
//! | keep long lists, queues and maps in an entity | [`collections`] |
//! | find entities by a field | [`index`] |
//! | set schedules and call other entities | [`EntityContext`] |
//! | return errors of your own | [`typed_error`], [`Error`] |
//! | use `?` on any error in tasks and helpers | [`fallible`] |
//! | use pools and clients in handlers | [`Builder::provide`] |
//! | serve your own routes | [`Builder::routes`], [`http`] |
//! | publish to all nodes | [`topics`] |
//! | join nodes and store their data | [`Builder`], [`config`], [`logs`] |
//! | test a whole cluster without processes | the module `testing`, with the feature of that name |
//! | operate a cluster | [`admin`], [`cluster`], [`state`] |
//!
//! # Cargo features
//!
//! Two features are on by default. Jobs, singletons, children, workers and topics need neither.
//!
//! - `entities` adds [`#[tumen::entity]`](macro@entity), [`collections`] and [`index`]. A node without this feature
//!   still stores and replicates the entities of other nodes.
//! - `http` adds the [`http`] interface, which the `tumen` command, the dashboard and backups use. A node without this
//!   feature rejects the setting `http`, and seeds with an HTTP address.
//!
//! The manual lists [all features](manual::reference::cargo_features).
//!
//! # In an existing program
//!
//! - tumen enables the rustls crypto provider `aws_lc_rs`. If your program uses `ring`, start `main` with
//!   `let _ = rustls::crypto::ring::default_provider().install_default();`. Otherwise your `ClientConfig::builder()`
//!   panics.
//! - If your program enables ractor's feature `async-trait`, enable tumen's feature of the same name.
//! - If your program handles signals itself, call [`Node::stop`] instead of [`Node::run_until_signal`].
//!
//! # Terms
//!
//! - A *partition* is a share of the keys. One node is the partition's *primary* and runs its workers. Other nodes
//!   store additional *replicas* of the partition's state.
//! - A [`Snapshot`](crate::cluster::Snapshot) is the committed assignment of partitions to nodes. Each has a [`Version`](crate::cluster::Version).
//! - An [`Epoch`](crate::partitions::Epoch) is a number that increases each time a partition gets a new primary.
//! - A *boot* is one run of a node's process, often called an incarnation. A restarted node has the same name and a new
//!   boot id.
//! - A *lease* allows a node to serve requests, and the cluster's leader renews it. A node that is isolated from the
//!   majority loses its lease and pauses.
//! - A *fence* is a fencing token: a number that increases with each new primary of a partition, and with each new
//!   instance of a child (a supervised actor). External systems can use it to reject writes from a stale primary or
//!   instance.

// An application's futures contain ours, and must still prove within the default limit of 128 that they are `Send`.
#![cfg_attr(clippy, recursion_limit = "104")]
#![cfg_attr(
    not(all(feature = "entities", feature = "http")),
    allow(rustdoc::broken_intra_doc_links, reason = "the documentation describes the default features")
)]

#[doc(hidden)]
pub mod __cli;
#[doc(hidden)]
pub mod __private;
mod address;
pub mod admin;
pub mod arbiter;
mod audit;
pub mod cluster;
#[cfg(feature = "entities")]
pub mod collections;
pub mod config;
mod entity_kinds;
pub mod error;
#[cfg(any(feature = "http", feature = "kubernetes", feature = "otlp"))]
mod https;
#[cfg(feature = "entities")]
mod index_values;
mod json;
pub mod kv;
pub mod limits;
pub mod logs;
mod message;
pub mod methods;
mod migrations;
pub mod partitions;
pub mod prelude;
mod replies;
#[cfg_attr(not(feature = "http"), expect(unreachable_pub, reason = "the HTTP interface exports these types"))]
mod reports;
mod schema;
pub mod shards;
mod stored_state;
pub mod streams;
pub mod supervision;
pub mod tasks;
pub mod telemetry;
#[cfg(feature = "testing")]
pub mod testing;
mod text;
mod timers;

// rustdoc lists methods in the order of their modules. The blank lines keep rustfmt from sorting these.
mod builder;
#[cfg(feature = "entities")]
pub mod entity;
#[cfg(feature = "entities")]
pub mod index;
pub mod worker;

pub mod names;

pub mod health;
#[cfg(feature = "http")]
pub mod http;
pub mod topics;

pub mod node;
pub mod state;

mod contexts;

/// The version of axum that this crate uses. Routers that you pass to [`Builder::routes`] must come from it.
#[cfg(feature = "http")]
pub use axum;
/// The version of ractor that this crate uses. Actors that you pass to [`Node::host`] must come from it.
pub use ractor;
pub use tumen_actors::partitions::router::{CallOptions, IdempotencyKey};
pub use tumen_core::assignment;
pub use tumen_core::cluster::placement::snapshot::Mode;
pub use tumen_core::partitions::public_error::CallError;
#[doc = include_str!("names/macro.md")]
pub use tumen_macros::child;
#[doc = include_str!("entity/macro.md")]
#[cfg(feature = "entities")]
pub use tumen_macros::entity;
#[doc = include_str!("error/fallible.md")]
pub use tumen_macros::fallible;
#[doc = include_str!("error/macro.md")]
pub use tumen_macros::typed_error;
#[doc = include_str!("worker/macro.md")]
pub use tumen_macros::worker;

pub use self::builder::Builder;
#[cfg(feature = "entities")]
pub use self::entity::context::EntityContext;
#[cfg(feature = "entities")]
pub use self::entity::effects::{EffectContext, EffectContextOf, EffectId};
#[cfg(feature = "entities")]
pub use self::entity::entity_ref::EntityRef;
#[cfg(feature = "entities")]
pub use self::entity::traits::Entity;
pub use self::error::variants::{Error, Result};
pub use self::message::Message;
pub use self::names::child::Child;
pub use self::names::child_client::ChildClient;
pub use self::names::context::ChildContext;
pub use self::names::ractor_child::{Forward, Ractor, RactorChild};
pub use self::names::schedules::Schedule;
pub use self::names::spec::ChildSpec;
pub use self::node::api::admin::Admin;
pub use self::node::api::name_events::Down;
pub use self::node::api::topics::Topic;
#[cfg(feature = "entities")]
pub use self::node::entities::entity_events::Watched;
pub use self::node::handle::Node;
pub use self::node::topics::topic::TopicEvent;
pub use self::replies::ReplyTo;
pub use self::streams::stream_to::StreamTo;
pub use self::tasks::myself::Myself;
pub use self::topics::group::Group;
pub use self::worker::context::Context;
pub use self::worker::handle::Worker;
pub use self::worker::worker_ref::WorkerRef;

#[cfg(any(doc, doctest))]
tumen_macros::manual!();

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
