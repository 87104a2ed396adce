//! Health.

pub(crate) mod cluster_health;
pub(crate) mod doctor;
pub(crate) mod margin;
pub(crate) mod ready;
pub(crate) mod top;
pub(crate) mod watch;
