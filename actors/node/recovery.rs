//! Recovery.

pub(crate) mod operator_recovery;
pub(crate) mod power_cuts;
pub(crate) mod recovering;
pub(crate) mod store_rollback;
