//! Decides who may use a route.
//!
//! The way of a request: the `guard` checks its origin and its token against the `role` that the route needs. `access` asks the
//! application's own hook about calls, events and lookups. `audit_layer` logs each request that changes the cluster.

pub(crate) mod access;
pub(crate) mod audit_layer;
pub(crate) mod guard;
pub(crate) mod role;
