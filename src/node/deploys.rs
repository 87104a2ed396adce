//! This node's part in a deploy.
//!
//! The way of a node with a new version:
//!
//! 1. `readiness` decides when the node may receive requests.
//! 2. The `rollout` check tries the new version's actors. `rollout_blockers` keeps the node unready if they can't start.
//! 3. `changed_methods` keeps queries working while two versions disagree about a method.
//! 4. When the previous node stops, `stop_report` logs what it has dropped.
//! 5. Afterwards, `removed_kinds` lets an operator delete the data of the kinds that the new version no longer has.

#[cfg(feature = "entities")]
pub(crate) mod changed_methods;
#[cfg(feature = "http")]
mod read_only_workers;
pub(crate) mod readiness;
pub(crate) mod removed_kinds;
pub(crate) mod removed_workers;
pub(crate) mod rollout;
pub(crate) mod rollout_blockers;
pub(crate) mod stop_report;
