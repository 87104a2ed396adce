//! Effects: side effects outside the cluster, which a handler starts and the partition's primary retries.
//!
//! An effect goes through these steps:
//!
//! 1. A handler adds the effect to `scope/effects`. It is logged as a durable message, together with the handler's
//!    state.
//! 2. `queue` requests a permit from the node, and [the ledger](tumen_core::entities::effects::Ledger) picks the next
//!    effect.
//! 3. `runner` logs that the attempt begins, and waits until a write quorum has that entry.
//! 4. `attempt` runs the application's code, with its time limit.
//! 5. `outcome` decides what the log records: a delay before the next attempt, a result for the entity, or a dead
//!    letter.
//!
//! A running attempt outlives a graceful move of its partition. `detachable` keeps the attempt running on its
//! node, and `detached` receives its reports on the next primary.

pub(crate) mod attempt;
pub(crate) mod detachable;
pub(crate) mod detached;
#[cfg(feature = "testing")]
mod explored;
pub(crate) mod outcome;
pub(crate) mod queue;
pub(crate) mod runner;
