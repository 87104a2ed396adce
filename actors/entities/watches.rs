//! Watches.

pub(crate) mod events;
pub(crate) mod long_polls;
pub(crate) mod waits;
