//! Watches, and queries that wait.
//!
//! An event reaches its reader in these steps:
//!
//! 1. A handler emits it. `events` stores it in the handler's log entry, and deletes the oldest ones.
//! 2. The reader's node has registered a wait. `waits` keeps it in the primary's memory.
//! 3. After each logged change of the entity, `waits` reads the new events, or runs the waiting query again.
//! 4. Once a write quorum has the entry, the result is sent as the response to the one request that the reader's node
//!    keeps open.
//!
//! Beyond the limits of subscriptions, each reader keeps its own request open, and `long_polls` responds to it.

pub(crate) mod events;
pub(crate) mod long_polls;
pub(crate) mod waits;
