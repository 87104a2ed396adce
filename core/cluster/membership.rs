//! Membership: which nodes belong to the cluster.
//!
//! A node that joins goes through these steps:
//!
//! 1. [`member`], [`labels`] and [`start_marks`] are the node's description of itself.
//! 2. [`greeting`] exchanges the descriptions on each new connection, and rejects a peer that doesn't fit. If every seed rejects
//!    the node, [`seed_rejections`] makes it stop trying. If no node knows the cluster, [`bootstrap`] lets the node create it.
//! 3. [`gossip`] finds the other nodes, and suspects those that don't respond. Only a committed snapshot adds or removes a member.
//! 4. [`local_view`] restricts that snapshot to what the node can confirm.
//! 5. A node that leaves on purpose is recorded in [`departures`]. One that stops responding is first in `silent_members`, unless
//!    [`loopback`] proves that its process has exited.
//!
//! [`sides`] continues and merges the parts of a split cluster, if availability has priority.

pub mod bootstrap;
pub mod departures;
pub mod gossip;
pub mod greeting;
pub mod labels;
pub mod local_view;
pub mod loopback;
pub mod member;
pub mod node_facts;
pub mod seed_rejections;
mod services;
pub mod sides;
pub(crate) mod silent_members;
pub mod start_marks;
