//! Routes that read entities.
//!
//! An operator finds a key with `listing` or `indexes`, reads the stored form with `stored_entities`, and follows its changes with
//! `entity_events` or `waiting_queries`. After a deletion, `purge` removes the data from all files.

pub(crate) mod entity_events;
pub(crate) mod indexes;
pub(crate) mod listing;
pub(crate) mod purge;
pub(crate) mod stored_entities;
pub(crate) mod waiting_queries;
