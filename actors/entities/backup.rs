//! The entities' share of a backup.
//!
//! The way of an entity into a backup and back:
//!
//! 1. `crate::partitions::backup` pauses the partition for a moment, and keeps a copy of its table.
//! 2. The backup reads that copy page by page, through `partition/exports`.
//! 3. A restore sends the parts back, and `host/restores` logs them in place of the stored ones.
