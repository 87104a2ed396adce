//! Workers.

pub(crate) mod calls;
pub(crate) mod kv;
pub(crate) mod streams;
