//! Arbiter.

pub(crate) mod arbitration;
pub(crate) mod cluster_copy;
pub(crate) mod outage;
pub(crate) mod record;
