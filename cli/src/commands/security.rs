//! Security.

pub(crate) mod certs;
