//! Routes for a node that hasn't joined a cluster. `seeds` shows why it found no other node, and `bootstrap` lets an operator create or
//! rejoin a cluster.

pub(crate) mod bootstrap;
pub(crate) mod seeds;
