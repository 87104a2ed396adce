//! The spellings and rules of released versions. Only this module knows them.
//!
//! It translates at the edge, where a value is sent, received, stored or loaded. `actors/tests/runtime/layers.rs` names the
//! files that may use it. A new fact gets a tagged field, and no spelling here.

pub(crate) mod cron;
pub(crate) mod declarations;
mod entity_pages;
mod indexes;
pub(crate) mod keyed_calls;
pub(crate) mod kv;
pub(crate) mod message_paths;
pub(crate) mod message_snapshots;
pub(crate) mod questions;
