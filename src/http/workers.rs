//! Calls over HTTP.
//!
//! `calls` reads `POST /workers/{kind}/{key}/{message}`, and the same for entities and children. It converts the JSON, makes the call, and
//! returns the reply. `streams` sends a streamed reply as server-sent events. `kv` serves the built-in key-value worker.

pub(crate) mod calls;
pub(crate) mod kv;
pub(crate) mod streams;
pub(crate) mod watchers;
