//! Reads and writes the cluster's data for backups and restores.
//!
//! The way of a backup and its restore:
//!
//! 1. `consistent_snapshots` makes all partitions copy their data at one moment, and reads those copies.
//! 2. `worker_state` and `entity_export` read the state of workers and entities without knowing their types.
//! 3. `restores` pauses the application while `worker_state` writes the records back, and resumes it afterwards.
//!
//! `one_entity` restores a single entity, and accounts for its messages.

#[cfg(feature = "http")]
pub(crate) mod consistent_snapshots;
#[cfg(any(feature = "entities", feature = "http"))]
pub(crate) mod entity_export;
pub(crate) mod kinds;
#[cfg(all(feature = "entities", feature = "http"))]
pub(crate) mod one_entity;
#[cfg(feature = "http")]
pub(crate) mod parts;
#[cfg(feature = "http")]
pub(crate) mod restored_messages;
#[cfg(feature = "http")]
pub(crate) mod restorer;
pub(crate) mod restores;
#[cfg(feature = "http")]
pub(crate) mod worker_state;
