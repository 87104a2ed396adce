//! What a call asks of an entity before its handler runs.

pub mod condition;
