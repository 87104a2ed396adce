//! Routes for monitoring.
//!
//! An alert from the `metrics` leads an operator to `cluster_health` for the reasons, and to `margin` before stopping a node. `events`
//! streams what happens. The `console` is the dashboard that shows all of these.

pub(crate) mod cluster_health;
pub(crate) mod console;
pub(crate) mod events;
pub(crate) mod margin;
pub(crate) mod metrics;
