//! The reports that a node writes or reads itself. `http::shapes` exports them with the other JSON types.

pub(crate) mod balance;
#[cfg(feature = "http")]
pub(crate) mod cluster;
#[cfg(feature = "http")]
pub(crate) mod error;
pub(crate) mod events;
#[cfg(feature = "http")]
pub(crate) mod gaps;
pub(crate) mod health;
pub(crate) mod limits;
pub(crate) mod losses;
pub(crate) mod purge;
pub(crate) mod set_aside;
pub(crate) mod storage;
pub(crate) mod top;
pub(crate) mod views;
