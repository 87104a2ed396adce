//! Continues a cluster that has lost more than it can tolerate.
//!
//! For `tumen cluster recover`, `operator_recovery` receives the command, and `recovering` starts a new generation from
//! this node's data. Nodes of the previous generation that return are moved into the new one.
//!
//! `store_rollback` detects data directories that went back in time, and `power_cuts` records possible losses after a
//! power failure.

pub(crate) mod operator_recovery;
pub(crate) mod power_cuts;
pub(crate) mod recovering;
pub(crate) mod store_rollback;
