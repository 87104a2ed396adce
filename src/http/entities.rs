//! Routes that read entities.
//!
//! An operator finds a key with `listing` or `indexes`, reads the stored form with `stored_entities`, and follows its changes with
//! `entity_events` or `waiting_queries`. After a deletion, `purge` removes the data from all files.
//!
//! `calls` calls an entity. `absent` stands in for `calls` and `routes` in a program without the feature `entities`.

#[cfg(not(feature = "entities"))]
mod absent;
#[cfg(feature = "entities")]
mod calls;
#[cfg(feature = "entities")]
pub(crate) mod entity_events;
#[cfg(feature = "entities")]
pub(crate) mod indexes;
#[cfg(feature = "entities")]
pub(crate) mod listing;
pub(crate) mod purge;
#[cfg(feature = "entities")]
mod routes;
#[cfg(feature = "entities")]
pub(crate) mod stored_entities;
#[cfg(feature = "entities")]
pub(crate) mod waiting_queries;

#[cfg(not(feature = "entities"))]
pub(crate) use self::absent::{call, routes};
#[cfg(feature = "entities")]
pub(crate) use self::{calls::call, routes::routes};
