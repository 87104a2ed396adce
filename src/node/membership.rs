//! What this node knows about its cluster, and its requests to other members.
//!
//! An operator's query takes these steps: `cluster_view` lists the members, and `cluster_client` sends each one a
//! `peer_query`, to which its `peer_query_handler` responds. If this node can't serve, `unavailability` explains why.
//!
//! `http_discovery` finds the cluster ports of other nodes before this node has joined.

pub(crate) mod cluster_client;
pub(crate) mod cluster_view;
#[cfg(feature = "http")]
pub(crate) mod http_discovery;
pub(crate) mod peer_query;
pub(crate) mod peer_query_handler;
pub(crate) mod unavailability;
