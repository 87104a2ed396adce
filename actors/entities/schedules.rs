//! Schedules.

pub(crate) mod due;
pub(crate) mod stored;
