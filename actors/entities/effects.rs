//! Effects: work outside the cluster, which a handler starts and the partition's primary retries.
//!
//! The way of an effect:
//!
//! 1. A handler adds it to `scope/effects`. It is logged as a letter with the handler's state.
//! 2. `queue` asks the node for a permit, and [the ledger](tumen_core::entities::effects::Ledger) picks the next effect.
//! 3. `runner` logs that the attempt begins, and waits until a write quorum has that entry.
//! 4. `attempt` runs the application's code, with its time limit.
//! 5. `outcome` decides what the log records: a pause before the next attempt, a result for the entity, or a dead letter.
//!
//! An attempt that finishes in place outlives a move. `detachable` keeps it running on its node, and `detached` takes its
//! reports on the next primary.

pub(crate) mod attempt;
pub(crate) mod detachable;
pub(crate) mod detached;
#[cfg(feature = "testing")]
mod explored;
pub(crate) mod outcome;
pub(crate) mod queue;
pub(crate) mod runner;
