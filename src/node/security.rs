//! The secrets of a node.
//!
//! A rotation takes these steps: `secrets` reads the cookies, tokens and certificates again from their files.
//! `certificates` triggers that when a certificate file changes, and warns before it expires. `token_role` decides what
//! each HTTP token may do.

pub(crate) mod certificates;
pub(crate) mod secrets;
pub(crate) mod token_role;
