//! Routes for topics and groups. `routes` lists them, and publishes a message.

pub(crate) mod routes;
