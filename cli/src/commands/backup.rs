//! Commands for backups.
//!
//! The way of a backup: `create` reads the cluster's data and writes it as an `archive`. `missing` reports what it couldn't read. Later,
//! `restore` verifies the archive and writes it into a cluster. `state` exports and imports only the key-value data.

pub(crate) mod archive;
pub(crate) mod create;
pub(crate) mod missing;
pub(crate) mod restore;
mod safety_copy;
pub(crate) mod state;
