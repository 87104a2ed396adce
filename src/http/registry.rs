//! Registry.

pub(crate) mod meta;
pub(crate) mod name_events;
pub(crate) mod names;
