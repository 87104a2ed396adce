//! Commands for security. `certs` creates a certificate authority, and then a certificate for each node. `token` prints the
//! generated HTTP token.

pub(crate) mod certs;
pub(crate) mod token;
