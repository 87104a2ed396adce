//! Admission.

pub(crate) mod backlog;
pub mod capacity;
pub(crate) mod gate;
pub mod limits;
pub mod queue_budget;
pub(crate) mod threads;
