//! Decides who may use a route.
//!
//! A request passes these checks: the `guard` checks its origin and its token against the `role` that the route needs.
//! `access` consults the application's own hook about calls, events and lookups. `audit_layer` logs each request that
//! changes the cluster.

pub(crate) mod access;
pub(crate) mod audience;
pub(crate) mod audit_layer;
pub(crate) mod guard;
pub(crate) mod role;
