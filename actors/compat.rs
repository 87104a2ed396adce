//! The spellings and rules of released versions. Only this module knows them.
//!
//! It translates at the edge, where a value is sent, received, stored or loaded. `actors/tests/runtime/layers.rs` names the
//! files that may use it. A new fact gets a tagged field, and no spelling here.

pub(crate) mod encoding;
pub(crate) mod indexes;
pub(crate) mod message_snapshots;
mod movable_ids;
mod numbering;
mod store_copy;
