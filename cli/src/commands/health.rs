//! Commands for monitoring.
//!
//! An operator starts with `status` or `cluster_health`, asks `doctor` for the cause, and follows the recovery with `watch` or `top`. Deploy scripts
//! use `margin` before they stop a node, and `ready` after they have started it.

pub(crate) mod cluster_health;
pub(crate) mod doctor;
pub(crate) mod margin;
pub(crate) mod ready;
pub(crate) mod status;
pub(crate) mod top;
pub(crate) mod watch;
