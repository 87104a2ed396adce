//! Recovery.

pub(crate) mod losses;
pub(crate) mod lost_majority;
pub(crate) mod set_aside;
