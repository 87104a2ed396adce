//! Entities.

pub(crate) mod entity_events;
pub(crate) mod entity_records;
pub(crate) mod index_client;
pub(crate) mod purge;
pub(crate) mod wait_channels;
pub(crate) mod waiting_queries;
