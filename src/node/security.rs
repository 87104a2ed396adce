//! Security.

pub(crate) mod certificates;
pub(crate) mod secrets;
pub(crate) mod token_role;
