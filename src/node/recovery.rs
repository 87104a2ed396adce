//! Data that a node has quarantined because it had no durable replacement. `set_aside` asks each node for its list, and reads or removes
//! an entry on an operator's request.

pub(crate) mod set_aside;
