//! Sent messages, effects and projections, as seen from outside a handler.
//!
//! `client` stores a message in the inbox of its receiver. For operators, it queries each partition for the work that
//! is waiting, failing or dead.

pub(crate) mod client;
