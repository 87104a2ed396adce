//! Recovery.

pub(crate) mod data;
pub(crate) mod recover;
pub(crate) mod set_aside;
