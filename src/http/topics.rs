//! Topics.

pub(crate) mod routes;
