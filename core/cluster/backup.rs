//! Backup.

pub mod restore;
