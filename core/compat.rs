//! The encodings and rules of released versions. Only this module knows them.
//!
//! It translates at the edge, where a value is sent, received, stored or loaded. `actors/tests/runtime/layers.rs` lists
//! the files that may use it. A new fact gets a tagged field, and no special encoding here.

pub(crate) mod arguments;
pub mod call_header;
pub mod doubt;
pub(crate) mod effect_progress;
pub mod failure;
pub(crate) mod format_switch;
pub(crate) mod formats;
mod greeting_modes;
pub(crate) mod kind_ids;
pub(crate) mod lease;
mod message_forms;
pub(crate) mod names;
mod programs;
pub(crate) mod services;
pub(crate) mod shard_sets;
pub mod spec;
