//! Decides which work a node takes under load. [`tumen_core::overload`] has the rules for calls.
//!
//! | File | Limits |
//! |---|---|
//! | `queue_budget` | the memory of all waiting messages |
//! | `capacity` | the writes of a node whose disk or memory is nearly full |
//! | `backlog` | the calls that wait for one actor |
//! | `limits` | the handlers that run under a concurrency limit |
//! | `threads` | the CPU-bound handlers, while the threads are saturated |
//! | `gate` | lets one handler wait for its permit and its thread |

pub(crate) mod backlog;
pub mod capacity;
pub(crate) mod gate;
pub mod limits;
pub mod queue_budget;
pub(crate) mod threads;
