//! Routes that move work. An operator previews the moves with `balance`, and empties a node or changes its weight with `draining`.

pub(crate) mod balance;
pub(crate) mod draining;
