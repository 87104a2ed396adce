//! Handlers.

pub(crate) mod activations;
pub(crate) mod batch;
pub(crate) mod concurrency;
pub(crate) mod deadlock;
pub(crate) mod mailboxes;
pub(crate) mod object;
pub(crate) mod run;
pub(crate) mod time_slices;
pub(crate) mod timers;
