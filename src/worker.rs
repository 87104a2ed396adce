//! The messages, workers and handlers that your application defines.
//!
//! ```text
//!  node.call(key, Add { .. }) ─▶ bytes ─▶ the partition's primary ─▶ WorkerHandlers<Carts> ─▶ Handle<Add>::handle
//!        Result<u32>          ◀─ bytes ◀────────────────────────────────────────┘ one message at a time
//! ```
//!
//! [`#[tumen::worker]`](macro@crate::worker) generates them from methods. If you write them by hand, they are plain
//! serde types and `async fn`s.
//!
//! # Hand-written messages
//! You can implement `Worker`, `Replicated`, `Handle` and `Query` yourself, for example for a generic worker. Hand-written
//! messages work alongside methods, and you can turn them into methods in a rolling deploy.
//!
//! ```
//! use tumen::prelude::*;
//!
//! #[derive(Default)]
//! struct Hits(u64);
//! impl Worker for Hits { const KIND: &'static str = "hits"; }
//!
//! #[derive(Serialize, Deserialize)]
//! struct Hit;
//! impl Message for Hit { type Reply = u64; }
//!
//! impl Handle<Hit> for Hits {
//!     async fn handle(&mut self, _: Hit, _: &mut Context<Self>) -> Result<u64> {
//!         self.0 += 1;
//!         Ok(self.0)
//!     }
//! }
//!
//! let builder = Node::builder("shop", "node-1").worker::<Hits>(|w| w.handles::<Hit>());
//! ```
//!
//! | With methods | By hand |
//! |---|---|
//! | `.register::<W>()` | `.worker::<W>(..)` or `.replicated::<W>(..)`, with `handles` and `queries`. Both also register any methods |
//! | `#[http]` | `handles_http`, `queries_http` |
//! | calls | `node.call(key, message)`, `call_with`, `call_partition`, `cast`, `read_replica` |
//! | `#[idempotent]` | `const IDEMPOTENT: bool = true` in `impl Message` |
//! | `cx.key()` | The same, but it also needs `const WITH_KEY: bool = true` in `impl Message`, on all sending nodes |
//!
//! # Nested calls
//! A failover can make the handler of an entity or a replicated worker run again for the same call. The calls that it
//! makes to other entities and replicated workers still take effect once, because tumen derives an idempotency key for
//! each. The second run gets the stored replies. This also holds for a client's retry with an idempotency key, and for the
//! retries of an entity's sent messages and schedules.
//!
//! - tumen recognises a call by its receiver, its method, and the number of such calls before it. So two equal calls in
//!   one handler are still two calls.
//! - **Compute the parameters only from the request and the state.** If the second run sends other content, such as a
//!   timestamp, that call fails with an unknown `changed`, and doesn't run. The content is compared as for a client's key.
//! - **A retry after an error must repeat the calls that have taken effect**, unless that error was [`Error::undone`](crate::Error::undone).
//!   Otherwise it fails with an error that lists those calls. An entity then commits nothing, whereas a replicated worker keeps
//!   what it has committed. Calls with a key from `once_for` aren't checked.
//! - A derived key is kept until a minute after the outer call's deadline. If the client has sent an idempotency key, it
//!   is kept as long as that one.
//! - The keys of a sent message or a schedule are kept until it has succeeded, or its dead letter is dropped. In a retry after
//!   an error, only the calls that have failed or changed nothing run again.
//! - Jobs, children, plain workers, spawned tasks and `on_activate` derive no keys. In a scheduled run, make a key from
//!   `run.id()`, which is kept until the next run is due.
//!
//! # Errors of a handler that calls others
//! If a handler debits one account and then fails, nothing undoes the debit. A handler's error therefore reports "nothing
//! changed" only if tumen knows that nothing changed. This applies equally to workers, entities, children and your own
//! HTTP routes.
//!
//! - **tumen sees** the calls that a handler makes, and anything that the handler casts, publishes, saves or starts. A
//!   call that failed without changing anything doesn't count as a change. Neither does a read, which means a query, a
//!   lookup, or a `&self` method that has no context and isn't `async`.
//! - **tumen doesn't see** what you do in your database, or the calls that a task from `tokio::spawn` makes. So any
//!   `async` method may have changed something without tumen's knowledge. A method without `async` must only compute.
//! - **By returning a rejection, your handler declares** that it has changed nothing that tumen can't see. This includes
//!   passing on another handler's rejection with `?`. If the handler has already changed your database, return
//!   `Error::failed` instead, for example with `.map_err(Error::failed)?`.
//!
//! The caller receives the following:
//!
//! | The handler returns | If tumen has seen no change | If tumen has seen a change |
//! |---|---|---|
//! | a rejection | `rejected`, with 422 or the typed error's status. `changed()` is `Some(false)` | The same, but `changed()` is `None` |
//! | a transient error from tumen, such as `overloaded` or `node_full` | That code and its status. `changed()` is `None` if the method is `async` | `worker_failed`, 500 |
//! | a permanent error from tumen, such as `not_found` | `rejected`, 422. `changed()` is `None` if the method is `async` | The same, and `changed()` is always `None` |
//! | the timeout of a call that may have run | | `worker_failed`, 500 |
//!
//! If a handler passes on an error from tumen, that error becomes the *cause* of an `Error::Handler`. In Rust, the cause
//! is `error.source()`, and has the type `ErrorCause`. In JSON, it is the field `cause`:
//!
//! ```json
//! {"error": {"code": "worker_failed", "message": "the handler may have changed something before it failed: …", "changed": null,
//!            "cause": {"code": "overloaded", "message": "overloaded: a queue is full, or too long for the deadline", "actor": "account/bob"}}}
//! ```
//!
//! - An error describes all attempts of its call. For example, if the first attempt gets no response and a plain worker
//!   rejects the second attempt, the call fails with `worker_failed`, because the first attempt may have changed
//!   something. For the same reason, a rejection after a failover may have a `changed()` of `None`.
//! - A hand-written handler counts as `async` once one of its calls has failed.
//! - A returned message and a child's failed start don't record what their code changed in other actors, so `changed()` is
//!   `None` for them.
//! - A variant of your typed error doesn't record that either. In a handler or a route of the builder, `changed()` follows
//!   from the calls that tumen has seen there, and anywhere else it is `None`. It is also `None` if a task has received
//!   an equal variant with that doubt while the `async` method was running. An effect's result keeps its doubt only as an `Error`.
//! - A retry with an idempotency key gets the stored error without its cause.
//!
//! # Retries with an idempotency key
//! - **tumen rejects a retry whose content differs**, because the stored reply would not be the right response to it. The
//!   comparison ignores the order of entries in maps and sets. It also ignores a field that only one of the two messages
//!   has, as can happen after a deploy. Two HTTP requests with the same JSON body always match.
//! - **A handler's own error is stored like any other reply.** In contrast, if tumen rejects the call, for example under
//!   overload, the handler hasn't run, and a retry runs it.
//! - **If your handler passes on an error such as `overloaded`, a retry with the same key runs the handler again.**
//!   However, if the handler had already changed another actor without an idempotency key, for example by a cast, the retry
//!   gets the stored error, so that nothing happens twice.
//! - **The retry also runs the handler again if it passes on the timeout of its last call**, provided that all its changing
//!   calls had derived keys.
//! - **That second run repeats everything that tumen can't see**, as well as calls to `#[idempotent]` methods and starts
//!   of children. So make your database writes idempotent, using an id in the message.
//!
//! # Messages within one node
//! If a child, a shard or a plain worker runs on the sender's node, tumen passes a message without encoding it, provided
//! that:
//!
//! - Each parameter of the method is *plain*: a number, `bool`, `char`, `String`, `Vec<u8>`, `Bytes`, or an `Option` of
//!   one of these. No parameter has a serde attribute. Your own structs and enums are always encoded, because their serde
//!   implementations may change them.
//! - You call or cast through a reference from `node.child`, `node.spawn_child`, `node.get_or_spawn_child`, `node.shard`,
//!   `node.worker` or `node.worker_of`. `cast_within` and the methods for hand-written messages such as `node.call_name`
//!   are encoded.
//! - The node records no traces.
//!
//! To make such messages fast:
//!
//! - **Keep a reference if you send many messages.** It remembers the way to its actor, and finds the actor again after a
//!   restart or a move.
//! - **Leave out `async` if a method doesn't need it.** Such a method runs faster.
//! - A method receives a copy of its parameters if it returns a `Result`, has a context or is `#[idempotent]`, because
//!   tumen may have to send the message again. `Bytes` is the cheapest type to copy.
//! - A `Bytes` of more than 4 KiB in a message or a reply shares its buffer with its sender. If it is a slice of a much
//!   larger buffer, that buffer stays in memory, although the limits of queues count only the slice.
//!
//! # Casts to workers
//! | Casts to | Are sent | If the worker's node or the connection is lost |
//! |---|---|---|
//! | a replicated worker | up to 256 at a time | The sender retries the casts, and the worker applies each cast once |
//! | a plain worker on the sender's node | directly into the worker's mailbox | The casts are lost with that node, and no metric counts them |
//! | an `#[idempotent]` method of a plain worker on another node | up to 1,024 at a time | The sender retries the casts in order, so the worker may see 1, 2, 3, 1, 2, 3 |
//! | any other method of a plain worker on another node, if the worker is declared with `#[tumen::worker("kind", stream_casts)]` (`Worker::STREAM_CASTS`) | up to 1,024 at a time | The sender counts the casts that were in flight as dropped. The worker may have handled any number of them |
//! | any other method that has neither `async` nor a context | in *runs* of up to 1,024 | A broken connection loses nothing. If the worker's process dies, or is unreachable for 60 s, the sender counts the run as dropped. The worker may have handled any part of it |
//! | any other method | one at a time | The sender counts the one cast that was in flight as dropped |
//!
//! A method without `async` and a context changes only its worker's state, which a dead process has lost anyway. If such a
//! method blocks on outside I/O, give it a context, so that only one cast is ever in doubt. After a pause of 0.1 s or a
//! failure, a run has one cast, and its length doubles with each response. So a burst to a dead node loses at most one
//! cast.
//!
//! A replicated worker remembers the outcome of each node's last batch of casts for 10 minutes. So a sender that was
//! disconnected resumes after the last cast that ran. If the sender reconnects after more than 10 minutes, it counts that
//! batch as dropped with the reason `interrupted`, even though the casts ran.
//!
//! # Dropped casts
//! The metric `tumen_actor_dropped_casts_total` counts dropped casts at senders and receivers, so sum it over all nodes.
//! After an arbiter's takeover, the sum can be too high.
//!
//! | `reason` | Cause |
//! |---|---|
//! | `receiver_ended` | The receiver exited, and no new instance replaced it. A hosted actor may still have handled some of the casts that are counted |
//! | `node_lost` | The receiver's node was lost, or was unreachable for 60 s. The cast may have been handled |
//! | `sender_stopped` | The cast was still queued on the sender's node at the end of that node's shutdown. Or a moving child tried to return the unhandled cast, but the sender's node had already exited |
//! | `rejected` | The receiver can't decode the message, or the handler returned an error |
//! | `handler_failed` | The handler panicked, or exceeded its time limit |
//! | `interrupted` | The handler was killed, or its node lost its lease |
//! | `overtaken` | A child moved, and its previous instance returned the unhandled cast more than 2 s later. Newer casts had already gone to the next instance, so this cast would have arrived out of order |

mod all_partitions;
mod any_state;
pub(crate) mod backup;
pub(crate) mod context;
pub(crate) mod handle;
mod handlers;
pub(crate) mod kv;
mod merge;
mod outside_changes;
mod replicated;
mod replies;
mod state_machine;
mod unknown;
mod whole_state;
pub(crate) mod worker_ref;

pub use crate::stored_state::StoredState;
pub use all_partitions::CallOfAll;
pub use backup::Backup;
pub(crate) use context::Context;
pub use handle::Handle;
pub(crate) use handle::Worker;
pub use handlers::WorkerHandlers;
pub(crate) use handlers::{WorkerKindResult, worker_kind};
pub use merge::Merge;
pub use replicated::{Query, Replicated};
pub(crate) use state_machine::replicated_kind;
pub use tumen_actors::calls::WorkerInfo;

#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
