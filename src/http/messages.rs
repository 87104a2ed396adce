//! Messages.

pub(crate) mod backlog;
