//! Deploys.

pub(crate) mod changed_methods;
pub(crate) mod readiness;
pub(crate) mod rollout;
pub(crate) mod rollout_blockers;
pub(crate) mod stop_report;
