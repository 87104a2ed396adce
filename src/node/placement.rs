//! Placement.

pub(crate) mod draining;
pub(crate) mod load_balancer;
pub(crate) mod load_survey;
