//! Commands for security. `certs` creates a certificate authority, and then a certificate for each node.

pub(crate) mod certs;
