//! Commands for sent messages. `backlog` lists, retries and drops them, and `message_check` verifies that none was lost.

pub(crate) mod backlog;
pub(crate) mod message_check;
