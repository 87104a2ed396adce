//! Deploys.

pub mod format;
pub mod kinds;
pub mod programs;
pub mod release;
pub mod requirements;
