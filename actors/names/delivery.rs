//! Delivery.

pub mod mailbox;
pub(crate) mod messenger;
pub(crate) mod queue;
