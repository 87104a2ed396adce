//! Recovery.

pub(crate) mod set_aside;
