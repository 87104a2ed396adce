//! Lists, queues and ordered maps inside an entity. Each item is stored separately, so the cost of a change doesn't
//! depend on the size of the collection.
//!
//! ```
//! use tumen::collections::{List, Map};
//! use tumen::prelude::*;
//!
//! #[derive(Default, Serialize, Deserialize)]
//! struct Room { topic: String, lines: List<String>, members: Map<String, u32> }
//!
//! #[tumen::entity("room")]
//! impl Room {
//!     async fn say(&mut self, name: String, text: String) -> Result<()> {
//!         let said = self.members.get(&name).await?.unwrap_or(0);
//!         self.members.insert(&name, &(said + 1)).await?;
//!         self.lines.push(&text)
//!     }
//!
//!     async fn latest(&self) -> Result<Vec<String>> {
//!         self.lines.range(self.lines.len().saturating_sub(50)..).await
//!     }
//! }
//! ```
//!
//! A collection is part of its handler's transaction: the handler reads its own writes, and an error rolls them back. A
//! collection may be anywhere in the entity's state, and is deleted when the state no longer contains it. You can't
//! move a collection into a message, a reply, an item or another entity. Outside of an entity, such as in a unit test,
//! a collection keeps its items in memory.
//!
//! You can change an existing field into a collection. A [`List`] or a [`Queue`] can read a stored `Vec` or `VecDeque`,
//! and a [`Map`] can read a stored `BTreeMap` or `HashMap`. The next handler that succeeds stores the items separately.

pub(crate) mod binding;
pub(crate) mod entity_copy;
pub(crate) mod handle;
mod items;
pub(crate) mod key;
mod list;
mod map;
mod queue;
mod sequence;
pub(crate) mod unknown;

pub use key::{AsKey, Key};
pub use list::List;
pub use map::Map;
pub use queue::Queue;

/// Maximum length of an encoded item, in bytes.
pub const ITEM_LEN_MAX: usize = 2 << 20;
/// Maximum length of an encoded key of a [`Map`], in bytes.
pub const KEY_LEN_MAX: usize = 1024;
/// Maximum length of the items that one read returns, in bytes.
pub const READ_LEN_MAX: usize = 16 << 20;
