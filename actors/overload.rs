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
//!
//! # Load shedding
//!
//! | Queue | Logic, in `core/overload/` | Runtime, in `actors/overload/` | Cost for a fast call |
//! |---|---|---|---|
//! | the actor's mailbox | `mailbox.rs` | `backlog.rs` | It reads one flag. A slow handler sets the flag, and 64 fast handlers in a row clear it |
//! | a declared concurrency limit | `limit.rs` | `limits/permits.rs` | It checks whether the method may have a limit |
//! | saturated threads | `slices.rs`, `begun.rs` | `threads.rs` | It reads one flag, which the control threads set |
//!
//! **Estimating the work ahead of a call.** The estimated cost of a method is the mean duration of its last 64
//! handlers, excluding the longest (`durations.rs`). Slow casts also count as work ahead. For casts the estimate is
//! more cautious, because thousands of queued casts multiply any error: after 8 slow casts in a row, the cost is the
//! duration of the fastest of them (`cast_pace.rs`). A worker's cast queue
//! (`actors/partitions/router/casts/cast_queue.rs`) and a child's mailbox
//! (`actors/names/children/child/actor/batches.rs`) add up the costs of the waiting casts. If a caller drops a call,
//! it sends the call's id to the receiver's node (`actors/caller.rs`).
//!
//! **Waiting for a permit or a thread** happens inside `SupervisedInstance::run` (`actors/overload/gate.rs`), so
//! leases and stops also apply to a waiting handler.
//!
//! **Saturated threads.** While the threads are saturated, the node times each poll of a handler. If a method's polls
//! need 50 µs or more, they queue for a time slice of about 4 ms. Handlers, timers and queries take turns in this way.
//! Tasks, effects and HTTP routes don't. A simulated node has no time slices.
//!
//! The node can shed a call only before the handler's first poll, but the handler may also have to queue for its later
//! polls. So the node counts the handlers that are waiting for later polls, and measures their work and their share of
//! the threads. From these figures it predicts how long a new call would take. It starts to shed calls once such waits
//! have lasted for half of the new call's timeout.
//!
//! **Nested calls.** If all holders of a limit's permits made nested calls that need a permit too, they would
//! deadlock. So the call chain counts the waiting handlers that hold a permit. This *depth* allows a nested call to
//! exceed a full limit, on any node. An actor that is waiting for a permit inherits the greatest depth among the calls
//! in its mailbox.
//!
//! **Waits inside a handler**, such as for an undeclared connection pool, are invisible to these queues. The only
//! protection against them is `last_resort.rs`. A node starts to watch a method once one of its handlers has finished
//! far beyond its deadline, unless saturated threads explain the delay (`actors/overload/limits/last_resorts.rs`).
//!
//! **Waits in network buffers.** A request on the data lane carries the sender's timestamp. The receiver works out how
//! long the request has waited in buffers, and subtracts that time from the request's timeout
//! (`core/cluster/transport/delays.rs`).
//!
//! `tests/slow/shedding.rs` compares all these rules with doing no load shedding at all.

pub mod backlog;
pub mod capacity;
pub mod gate;
pub mod limits;
pub mod queue_budget;
pub mod threads;
