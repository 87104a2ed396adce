//! Backup.

pub(crate) mod archive;
pub(crate) mod create;
pub(crate) mod missing;
pub(crate) mod restore;
pub(crate) mod state;
