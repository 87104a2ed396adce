//! Indexes: find entities by the values of their states.
//!
//! ```no_run
//! use tumen::prelude::*;
//!
//! #[derive(Default, Serialize, Deserialize)]
//! struct Invoice { customer: String, due_at: u64, is_open: bool }
//!
//! #[tumen::entity("invoice")]
//! impl Invoice {
//!     #[index]
//!     fn due(&self) -> Option<u64> { self.is_open.then_some(self.due_at) }
//!
//!     #[index]
//!     fn customer(&self) -> (&str, u64) { (&self.customer, self.due_at) }
//! }
//!
//! # async fn report(node: &Node, now: u64) -> Result<()> {
//! let invoices = node.find::<Invoice>();
//! for overdue in invoices.by_due(..now).limit(50).await? {
//!     println!("{} was due at {}", overdue.key, overdue.value);
//! }
//! let newest = invoices.by_customer(("ann", ..)).descending().limit(10).await?;
//! # Ok(())
//! # }
//! ```
//!
//! An index is written in the same transaction as its entity, so a [`Lookup`] that begins after a reply sees that change. [`IndexValues`]
//! lists what a function may return, and [`Match`] what a lookup may ask for. [`Lookup::query`] also returns a reply of each entity.
//! Entities without the macro declare an [`Index`].
//!
//! # The function
//!
//! It may take the entity's key as a second parameter, `key: &str`. It must depend on that and the stored state alone: not on the clock,
//! and not on fields with `#[serde(skip)]`, which have their defaults. A write
//! fails and changes nothing if the function panics, or exceeds [`VALUES_MAX`] or [`VALUE_LEN_MAX`].
//!
//! # Deploys
//!
//! The cluster builds an index in the background if it is new, or if its body, its return type or its entity's `STATE_VERSION` has changed.
//! Until all nodes have it and the build has ended, lookups fail with [`Error::IndexNotReady`](crate::Error::IndexNotReady).
//!
//! To keep lookups working, add the changed index beside the old one. Declare an edit that changes no value with
//! `#[index(was(fn …))]`, which has the former method.
//!
//! tumen can't see changes outside the body, such as those of a helper or of a field's default. Announce them with `#[index(version = 2)]`.
//! Otherwise only a sample protects lookups, which can miss rare values.

mod admin;
mod asking;
mod cursor;
mod declaration;
mod json;
mod lookup;
pub(crate) mod matching;
pub(crate) mod query;
pub(crate) mod variants;

pub use crate::index_values::{IndexPart, IndexValue, IndexValues};
pub use admin::{FailedEntity, IndexCheck, IndexStatus};
pub use asking::REPLIES_LEN_MAX;
pub(crate) use asking::{EncodedQuery, FoundRow, Replies};
pub use cursor::Cursor;
pub use declaration::{Index, Values};
pub(crate) use json::JsonLookup;
pub use lookup::{Found, Lookup, PAGE_LEN_DEFAULT, Page};
pub use matching::{Equals, Match, Prefix};
pub use query::{Queried, QueryLookup, QueryPage};
pub use tumen_core::entities::indexes::requests::PAGE_LEN_MAX;
pub use tumen_core::entities::indexes::{INDEXES_MAX, VALUE_LEN_MAX, VALUES_MAX};
pub(crate) use tumen_core::entities::indexes::{IndexInfo, PartType};
#[doc = include_str!("index/enum.md")]
pub use tumen_macros::IndexEnum;
