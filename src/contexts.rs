//! Methods that the contexts of workers, children and entities have in common.

mod callers;
mod monitors;
pub(crate) mod timers;
