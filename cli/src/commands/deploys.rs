//! Deploys.

pub(crate) mod upgrade;
