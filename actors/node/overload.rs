//! What a node shares with the others about its overload. The limits themselves are in [`crate::overload`].

pub(crate) mod capacity_waits;
