//! Entities: one durable actor per key, which is created on its first call.
//!
//! ```no_run
//! use std::collections::BTreeMap;
//! use std::time::Duration;
//! use tumen::prelude::*;
//!
//! #[derive(Default, Serialize, Deserialize)]
//! struct Cart { items: BTreeMap<String, u32> }
//!
//! #[tumen::entity("cart")]
//! impl Cart {
//!     fn add(&mut self, cx: &mut EntityContext<Self>, item: String) -> Result<u32> {
//!         cx.schedule_once("abandoned", Duration::from_secs(900)).expire()?;
//!         let count = self.items.entry(item).or_default();
//!         *count += 1;
//!         Ok(*count) // state, schedule and reply are replicated together
//!     }
//!
//!     fn expire(&mut self, cx: &mut EntityContext<Self>) { cx.delete() }
//! }
//!
//! # async fn shop() -> Result<()> {
//! let node = Node::builder("shop", "node-1").register::<Cart>().start().await?;
//! let count = node.entity::<Cart>("user:1001").add("tea".into()).await?;
//! # Ok(())
//! # }
//! ```
//!
//! [`#[tumen::entity]`](macro@crate::entity) documents the methods, hooks and calls of an entity. The macro implements
//! [`Entity`], [`EntityHandler`] and [`EntityQuery`]. You can also implement these traits by hand, and register the
//! entity with [`Builder::entity`](crate::Builder::entity).
//!
#![doc = include_str!("entity/rules.md")]

mod address;
mod handlers;
pub(crate) mod indexes;
mod kept_decoded;
mod registration_error;
mod rewrite;
mod state;
pub(crate) mod traits;

// rustdoc lists methods in the order of these modules.
pub(crate) mod context;
pub(crate) mod methods;

pub(crate) mod effects;
pub(crate) mod events;
mod schedules;
pub(crate) mod waits;

pub(crate) mod entity_ref;
mod listing;
mod sending;

#[cfg(feature = "http")]
pub(crate) use crate::node::entities::entity_events::Watched;
#[cfg(feature = "http")]
pub(crate) use address::check_understood;
pub(crate) use context::EntityContext;
pub use effects::CancelledEffects;
pub use effects::projections::{Change, Projected};
pub(crate) use entity_ref::EntityRef;
pub use events::EntityEvents;
pub use handlers::EntityHandlers;
pub(crate) use handlers::register;
pub use listing::Entities;
pub use methods::EntityMethods;
#[cfg(feature = "http")]
pub(crate) use schedules::name_of as schedule_name;
pub use sending::{MessageFor, Returned};
pub(crate) use traits::Entity;
pub use traits::{EntityAsyncQuery, EntityHandler, EntityQuery};
pub use tumen_core::entities::watches::events::{EventId, EventIdError};
pub use tumen_core::entities::{KEY_LEN_MAX, REMINDERS_MAX, STATE_LEN_MAX};
