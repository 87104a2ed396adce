//! Membership.

pub(crate) mod cluster_client;
pub(crate) mod cluster_view;
pub(crate) mod http_discovery;
pub(crate) mod peer_query;
pub(crate) mod peer_query_handler;
pub(crate) mod unavailability;
