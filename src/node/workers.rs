//! Workers.

pub(crate) mod calls;
pub(crate) mod cast_backpressure;
pub(crate) mod deadlines;
pub(crate) mod message_names;
pub(crate) mod partition;
pub(crate) mod partition_client;
