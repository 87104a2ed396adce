//! What this node reports to operators.
//!
//! The way of `tumen doctor`: it reads `cluster_health` and the `margin` from one node, which collects the `node_views` of all others.
//! `top`, `top_limits`, `load`, `storage` and `round_trips` provide the figures for `tumen top`, the dashboard and the metrics.
//! `events` numbers each `cluster_event` for its subscribers.

pub(crate) mod cluster_event;
pub(crate) mod cluster_health;
mod event_json;
pub(crate) mod events;
pub(crate) mod load;
pub(crate) mod margin;
pub(crate) mod node_views;
pub(crate) mod round_trips;
pub(crate) mod storage;
pub(crate) mod top;
pub(crate) mod top_limits;
