//! The files of a tumen node, on a real or a simulated disk. This crate has no actors and no network.
//!
//! | Module | Content |
//! |---|---|
//! | [`store`] | the data directory, and checksummed records in redb files |
//! | [`table`] | the rows of one replica, in memory and in sorted files |
//! | [`journal`] | the logs of all replicas |
//! | [`migrations`] | the files and records of earlier formats |
//!
//! Log lines name a target below `tumen_actors`, because users' log filters select them by it.

pub mod journal;
pub mod migrations;
pub mod store;
pub mod table;
