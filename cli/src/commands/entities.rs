//! Commands for entities.
//!
//! An operator finds a key with `entity_find`, reads or calls it with `entity`, and follows it with `entity_watch`. `effects` lists its
//! unfinished effects, and `purge` removes deleted data. `indexes` and `projections` add their lines to `tumen status`.

pub(crate) mod effects;
pub(crate) mod entity;
pub(crate) mod entity_find;
pub(crate) mod entity_watch;
pub(crate) mod indexes;
pub(crate) mod projections;
pub(crate) mod purge;
