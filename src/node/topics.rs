//! Topics.

pub(crate) mod subscription;
pub(crate) mod topic;
pub(crate) mod topic_traces;
