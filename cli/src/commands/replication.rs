//! Replication.

pub(crate) mod storage;
pub(crate) mod transfers;
