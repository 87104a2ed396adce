//! Watches: the stored events of an entity, and the waits of their readers.

pub mod events;
pub mod waits;
