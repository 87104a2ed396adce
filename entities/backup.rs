//! How entities take part in a backup.
//!
//! An entity gets into a backup, and back out of it, in these steps:
//!
//! 1. `tumen_actors::partitions::backup` pauses the partition for a moment, and keeps a copy of its table.
//! 2. The backup reads that copy page by page, through `partition/exports`.
//! 3. A restore sends the parts back, and `host/restores` logs them as replacements for the stored entities.
