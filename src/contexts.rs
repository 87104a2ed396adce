//! Methods that the contexts of workers, children and entities have in common.

// rustdoc lists methods in the order of these modules.
pub(crate) mod timers;

mod monitors;

mod callers;
mod hand_written;
