//! Sent messages.

pub(crate) mod dead_letters;
pub(crate) mod delayed;
pub(crate) mod inbox;
pub(crate) mod outbox;
pub(crate) mod replicated;
pub(crate) mod retries;
pub(crate) mod store;
