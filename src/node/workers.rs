//! Calls and casts to the workers of partitions.
//!
//! The way of a call:
//!
//! 1. `calls` encodes the message, under the id that `message_names` chooses, and `deadlines` sets its timeout.
//! 2. `partition_client` sends the request to the partition's primary, and converts a failure into an error of the API.
//!
//! A cast that finds the mailbox full waits in `cast_backpressure`. `partition` describes one partition to the user.

pub(crate) mod calls;
pub(crate) mod cast_backpressure;
pub(crate) mod deadlines;
pub(crate) mod local;
pub(crate) mod message_names;
pub(crate) mod partition;
pub(crate) mod partition_client;
