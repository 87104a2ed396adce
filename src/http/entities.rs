//! Entities.

pub(crate) mod entity_events;
pub(crate) mod indexes;
pub(crate) mod listing;
pub(crate) mod purge;
pub(crate) mod stored_entities;
pub(crate) mod waiting_queries;
