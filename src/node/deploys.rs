//! This node's part in a deploy.
//!
//! The way of a node with a new version:
//!
//! 1. `program_types` finds the names in its types, which the cluster checks before the node joins.
//! 2. `readiness` decides when the node may receive requests.
//! 3. The `rollout` check tries the new version's actors. `rollout_blockers` keeps the node unready if they can't start.
//! 4. `changed_methods` keeps queries working while two versions disagree about a method.
//! 5. When the previous node stops, `stop_report` logs what it has dropped.
//! 6. Afterwards, `removed_kinds` lets an operator delete the data of the kinds that the new version no longer has.

#[cfg(feature = "entities")]
pub(crate) mod changed_methods;
pub(crate) mod program_types;
#[cfg(feature = "http")]
mod read_only_workers;
pub(crate) mod readiness;
pub(crate) mod removed_kinds;
pub(crate) mod removed_workers;
pub(crate) mod rewrites;
pub(crate) mod rollout;
pub(crate) mod rollout_blockers;
pub(crate) mod stop_report;
