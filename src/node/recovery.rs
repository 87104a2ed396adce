//! Data that a node has quarantined because it had no durable replacement. `set_aside` requests each node's list, and
//! reads or removes an entry on an operator's request.

pub(crate) mod set_aside;
