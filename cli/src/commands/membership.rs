//! Commands for the cluster as a whole. `nodes` lists the members, `cluster` parses `tumen cluster`, and `bootstrap` handles a node that may not create or rejoin a
//! cluster without an operator.

pub(crate) mod bootstrap;
pub(crate) mod cluster;
pub(crate) mod nodes;
