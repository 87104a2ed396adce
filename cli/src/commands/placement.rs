//! Commands that move work.
//!
//! An operator previews the load with `load_balance` and `child_balance`, and then moves one `partition`, or empties a node with `draining`.

pub(crate) mod child_balance;
pub(crate) mod draining;
pub(crate) mod load_balance;
pub(crate) mod partition;
