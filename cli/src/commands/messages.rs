//! Messages.

pub(crate) mod backlog;
pub(crate) mod message_check;
