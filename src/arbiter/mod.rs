//! An arbiter is an external tie-breaker. It lets a cluster continue without an operator after the cluster has lost the
//! majority of its voters.
//!
//! The arbiter is one record in a store outside the cluster. The leader renews the record, and no node serves for
//! longer than a time *window* after the last renewal. A node that sees no renewal for longer than this window takes
//! over. As a result, **the cluster pauses while its arbiter is down**.
//!
//! The setting [`arbiter`](crate::config::Config::arbiter) chooses a Kubernetes Lease or a row in Postgres.
//! [`Builder::own_arbiter`](crate::Builder::own_arbiter) takes any store that can compare and swap:
//!
//! ```
//! use tokio::sync::Mutex;
//! use tumen::arbiter::{Answer, Arbiter, Record};
//!
//! /// Stands for a server that all nodes reach.
//! #[derive(Default)]
//! struct Store(Mutex<Option<String>>);
//!
//! impl Arbiter for Store {
//!     fn read(&self) -> Answer<'_, Option<Record>> {
//!         Box::pin(async { Ok(self.0.lock().await.as_ref().map(|text| Record::new(text, text))) })
//!     }
//!
//!     fn compare_and_swap<'a>(&'a self, expected: Option<&'a str>, text: &'a str) -> Answer<'a, bool> {
//!         Box::pin(async move {
//!             let mut stored = self.0.lock().await;
//!             if stored.as_deref() != expected {
//!                 return Ok(false);
//!             }
//!             *stored = Some(text.to_owned());
//!             Ok(true)
//!         })
//!     }
//! }
//!
//! let builder = tumen::Node::builder("shop", "node-1").env().own_arbiter(Store::default());
//! ```
//!
//! If you implement [`Arbiter::copy_store`], your store also preserves the children when all nodes stop, as the
//! built-in stores do.
//!
#![doc = include_str!("copy.md")]

mod error;
#[cfg(feature = "kubernetes")]
mod kubernetes;
#[cfg(feature = "postgres")]
mod postgres;
mod url;

pub use tumen_actors::cluster::arbiter::{Answer, Arbiter, CopyStore, Record};
pub use url::ArbiterUrl;
