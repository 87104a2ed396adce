//! Topics and subscriptions.
//!
//! The way of a message: `topic` encodes and publishes it, and decodes it on each subscriber's node. `topic_traces` carries the
//! publisher's trace along. `subscription` is the stream of the cluster's own updates, such as new snapshots.

pub(crate) mod subscription;
pub(crate) mod topic;
pub(crate) mod topic_traces;
