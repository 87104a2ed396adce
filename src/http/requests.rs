//! How all routes read requests and write responses.
//!
//! The way of a request:
//!
//! 1. `parameters` rejects a parameter that the route doesn't have, and `query` parses the others.
//! 2. `content` rejects partial or compressed bodies. `json_body` parses the body, and rejects a field that looks misspelt
//!    (`spelling`). `condition` reads `If-Match`.
//! 3. One of the `handlers` runs. `responses` converts its result into JSON, and `error_response` converts its error.

pub(crate) mod condition;
pub(crate) mod content;
pub(crate) mod error_response;
pub(crate) mod handlers;
pub(crate) mod json_body;
pub(crate) mod parameters;
pub(crate) mod query;
pub(crate) mod responses;
pub(crate) mod spelling;
