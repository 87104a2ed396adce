//! Requests.

pub(crate) mod condition;
pub(crate) mod content;
pub(crate) mod error_response;
pub(crate) mod handlers;
pub(crate) mod json_body;
pub(crate) mod parameters;
pub(crate) mod query;
pub(crate) mod responses;
pub(crate) mod spelling;
