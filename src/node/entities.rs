//! Reads entities from any node, without knowing their types.
//!
//! The way of a reader that waits for an entity's next event: `entity_events` reads the stored events, and then registers a wait in
//! `wait_channels`, which keeps one request open for each partition. `waiting_queries` uses the same channels.
//!
//! `entity_records` reads and deletes stored entities, `index_client` looks them up by a field, and `purge` removes deleted data from files.
//! Every node has replicas to purge, so only `purge` and `leftovers`, which finds the messages of deleted entities, exist without the
//! feature `entities`. `parts` creates the others. `deletion` deletes an entity with its messages, for an operator.

#[cfg(all(feature = "entities", feature = "http"))]
pub(crate) mod deletion;
#[cfg(feature = "entities")]
pub(crate) mod entity_events;
#[cfg(feature = "entities")]
pub(crate) mod entity_records;
#[cfg(feature = "entities")]
pub(crate) mod index_client;
mod leftovers;
#[cfg(feature = "entities")]
pub(crate) mod parts;
pub(crate) mod purge;
#[cfg(feature = "entities")]
pub(crate) mod wait_channels;
#[cfg(feature = "entities")]
pub(crate) mod waiting_queries;
