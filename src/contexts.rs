//! Methods that the contexts of workers, children and entities have in common.

mod monitors;
pub(crate) mod timers;
