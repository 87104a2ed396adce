//! Entities.

pub(crate) mod effects;
pub(crate) mod entity;
pub(crate) mod entity_find;
pub(crate) mod entity_watch;
pub(crate) mod indexes;
pub(crate) mod projections;
pub(crate) mod purge;
