//! The decisions of a partition's primary about sent messages and effects. As in `tumen-core`, they use no I/O, clock or
//! randomness, and the same lints enforce that.
//!
//! | File | Decides |
//! |---|---|
//! | `fill` | when a backlog is full |
//! | `budget` | whether the node has memory for another message |
//! | `delayed` | whether an entity may delay another message |
//! | `outbox` | which messages are sent next |
//! | `inbox` | which message an entity handles next, and when a failed one is retried |
//! | `fairness` | which entity's effect gets the next concurrency slot |
//! | `ledger` | the state of each unfinished effect |

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub(crate) mod budget;
pub(crate) mod delayed;
pub(crate) mod fairness;
mod fill;
pub(crate) mod inbox;
pub(crate) mod ledger;
pub mod outbox;
#[cfg(test)]
mod tests;
