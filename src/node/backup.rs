//! Backup.

pub(crate) mod consistent_snapshots;
pub(crate) mod entity_export;
pub(crate) mod restores;
pub(crate) mod worker_state;
