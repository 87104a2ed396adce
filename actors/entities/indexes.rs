//! Indexes.

pub(crate) mod changes;
pub(crate) mod comparison;
pub(crate) mod index;
pub(crate) mod rounds;
pub(crate) mod sample;
pub(crate) mod upkeep;
