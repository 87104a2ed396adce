//! Security.

pub(crate) mod access;
pub(crate) mod audit_layer;
pub(crate) mod guard;
pub(crate) mod role;
