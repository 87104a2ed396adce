//! Backups.

pub(crate) mod cuts;
