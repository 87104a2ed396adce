//! The encodings and rules of released versions. No other module knows about them.
//!
//! Values are translated at the edge, where they are sent, received, stored or loaded. `actors/tests/runtime/layers.rs`
//! lists the files that may use this module. To send new information, add a tagged field instead of a new encoding
//! here.

pub(crate) mod encoding;
pub(crate) mod indexes;
mod kind_ids;
pub(crate) mod message_snapshots;
mod movable_ids;
mod store_copy;
