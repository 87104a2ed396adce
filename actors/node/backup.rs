//! Backup.

pub(crate) mod restores;
