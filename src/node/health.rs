//! Health.

pub(crate) mod cluster_event;
pub(crate) mod cluster_health;
pub(crate) mod events;
pub(crate) mod load;
pub(crate) mod margin;
pub(crate) mod node_views;
pub(crate) mod round_trips;
pub(crate) mod storage;
pub(crate) mod top;
pub(crate) mod top_limits;
