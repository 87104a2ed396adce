//! Recovery.

pub mod accepted_losses;
pub mod lost_majority;
pub mod power_cuts;
pub mod store_rollback;
