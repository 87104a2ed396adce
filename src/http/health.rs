//! Health.

pub(crate) mod cluster_health;
pub(crate) mod console;
pub(crate) mod event_json;
pub(crate) mod events;
pub(crate) mod margin;
pub(crate) mod metrics;
