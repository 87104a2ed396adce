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
//! An index is written in the same transaction as its entity, so a [`Lookup`] that starts after a reply sees that
//! change. [`IndexValues`] lists what an index function may return, and [`Match`] lists what a lookup may search for.
//! [`Lookup::query`] also runs a query on each entity that it finds. If you don't use the entity macro, declare an
//! [`Index`] by hand.
//!
//! # The function
//!
//! The index function may take the entity's key as a second parameter, `key: &str`. Its result must depend only on the
//! key and the stored state. It must not depend on the clock, or on fields with `#[serde(skip)]`, which have their
//! default values. If the function panics, or exceeds [`VALUES_MAX`] or [`VALUE_LEN_MAX`], the write fails and changes
//! nothing.
//!
//! # Deploys
//!
//! The cluster builds an index in the background if the index is new, or if the function's body, its return type or the
//! entity's `STATE_VERSION` has changed. Until all nodes have the index and the build is complete, lookups fail with
//! [`Error::IndexNotReady`](crate::Error::IndexNotReady).
//!
//! To keep lookups working during a change, add the new index alongside the old one. If your edit doesn't change any
//! indexed value, declare that with `#[index(was(fn …))]`, which contains the previous method.
//!
//! tumen can't see changes outside the function's body, such as a change to a helper function or to a field's default.
//! Declare such changes with `#[index(version = 2)]`. Otherwise tumen can detect them only by checking a sample, which
//! can miss rare values.
//!
#![doc = include_str!("index/rules.md")]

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
#[cfg(feature = "http")]
pub(crate) use asking::{EncodedQuery, FoundRow, Replies};
pub use cursor::Cursor;
pub use declaration::{Index, Values};
#[cfg(feature = "http")]
pub(crate) use json::JsonLookup;
pub use lookup::{Found, Lookup, PAGE_LEN_DEFAULT, Page};
pub use matching::{Equals, Match, Prefix};
pub use query::{Queried, QueryLookup, QueryPage};
pub use tumen_core::entities::indexes::requests::PAGE_LEN_MAX;
pub use tumen_core::entities::indexes::{INDEXES_MAX, VALUE_LEN_MAX, VALUES_MAX};
pub(crate) use tumen_core::entities::indexes::{IndexInfo, PartType};
#[doc = include_str!("index/enum.md")]
pub use tumen_macros::IndexEnum;
