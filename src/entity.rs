//! Entities: one durable actor for each key, which exists as soon as it is called.
//!
//! ```no_run
//! use std::collections::BTreeMap;
//! use std::time::Duration;
//! use tumen::prelude::*;
//!
//! #[derive(Default, Serialize, Deserialize)]
//! struct Cart { items: BTreeMap<String, u32> }
//!
//! impl Entity for Cart {
//!     const KIND: &'static str = "cart";
//!
//!     async fn on_reminder(&mut self, _name: &str, cx: &mut EntityContext<Self>) -> Result<()> {
//!         cx.delete();
//!         Ok(())
//!     }
//! }
//!
//! #[derive(Serialize, Deserialize)]
//! struct Add { item: String }
//! impl Message for Add { type Reply = u32; }
//!
//! impl EntityHandler<Add> for Cart {
//!     async fn handle(&mut self, add: Add, cx: &mut EntityContext<Self>) -> Result<u32> {
//!         cx.remind("abandoned", Duration::from_secs(900))?;
//!         let count = self.items.entry(add.item).or_default();
//!         *count += 1;
//!         Ok(*count) // state, reminder and reply are replicated together
//!     }
//! }
//!
//! # async fn shop() -> Result<()> {
//! let node = Node::builder("shop", "node-1").entity::<Cart>(|e| e.handles::<Add>()).start().await?;
//! let count = node.entity::<Cart>("user:1001").call(Add { item: "tea".into() }).await?;
//! # Ok(())
//! # }
//! ```

mod context;
mod entity_ref;
mod handlers;
mod listing;
pub(crate) mod methods;
mod state;
mod traits;

pub use context::EntityContext;
pub use entity_ref::EntityRef;
pub use handlers::EntityHandlers;
pub(crate) use handlers::register;
pub use listing::Entities;
pub use methods::EntityMethods;
pub use traits::{Entity, EntityAsyncQuery, EntityHandler, EntityQuery};
pub use tumen_core::entities::{KEY_LEN_MAX, REMINDERS_MAX, STATE_LEN_MAX};
