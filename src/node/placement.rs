//! Changes of placement that an operator or the load requests.
//!
//! The way of a move by load: `load_survey` collects the work of each node's actors, and the `load_balancer` on the leader requests the
//! moves. `draining` sends an operator's drains and weights to the leader.

pub(crate) mod draining;
pub(crate) mod load_balancer;
pub(crate) mod load_survey;
