//! The active entities of a partition, and the execution of their handlers. `host` calls these modules in the order
//! below.
//!
//! A call goes through these steps:
//!
//! 1. `activations` finds the entity, or activates it.
//! 2. If the entity is busy, the call waits in `mailboxes`, where `deadlock` looks for cycles. `time_slices` decides
//!    when calls, sent messages and timers get their turns.
//! 3. `concurrency` limits the number of handlers in progress, and `batch` collects the handlers that start together.
//! 4. `run` loads the `object`, runs the handler, and returns the next record.
//! 5. `batch` logs the results together. After a failure, `timers` restores the timers with which the handler began.
//! 6. The `tasks` that a handler has spawned begin only then.

pub(crate) mod activations;
pub(crate) mod batch;
pub(crate) mod concurrency;
pub(crate) mod deadlock;
pub(crate) mod mailboxes;
pub(crate) mod object;
pub(crate) mod run;
pub(crate) mod tasks;
pub(crate) mod time_slices;
pub(crate) mod timers;
