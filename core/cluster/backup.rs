//! Backups, as the cluster sees them. A restore begins by committing the record in [`restore`]. Every node pauses the application
//! while that record exists, so an interrupted restore stays paused. The requests that copy data are in [`crate::backup`].

pub mod restore;
