//! Projections.

pub(crate) mod cursors;
pub(crate) mod reader;
pub(crate) mod rebuild;
pub(crate) mod writes;
