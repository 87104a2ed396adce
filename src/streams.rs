//! Replies that are streams. A method of an entity, a worker or a child takes a [`StreamTo`], and its call returns a
//! [`ReplyStream`] on any node.
//!
//! ```no_run
//! use tumen::StreamTo;
//! use tumen::prelude::*;
//!
//! #[derive(Default)]
//! struct Build;
//!
//! #[tumen::child("build")]
//! impl Build {
//!     fn steps(&mut self, cx: &mut ChildContext<Self>, out: StreamTo<u32>) -> Result<()> {
//!         cx.spawn(&out.name(), async move {
//!             for step in 1..=3 {
//!                 out.send(step).await?;
//!             }
//!             out.finish()
//!         })
//!     }
//! }
//!
//! async fn follow(node: Node) -> Result<()> {
//!     let mut steps = node.child::<Build>("7").steps().await?;
//!     while let Some(step) = steps.next().await {
//!         println!("{}", step?);
//!     }
//!     Ok(())
//! }
//! ```
//!
//! The call's deadline applies only until the stream opens. A cast, a durable message, a schedule and `cx.myself()` can't
//! invoke a streaming method.
//!
//! # How a stream ends
//! If a stream ends before you call `finish`, the stream is aborted. The reader gets `Error::StreamCut` as its last item,
//! and the sender's `StreamTo` closes.
//!
//! | Cause | When the stream is aborted |
//! |---|---|
//! | The `StreamTo` is dropped | immediately |
//! | The task named `out.name()` fails or panics. The actor and its other streams keep running | immediately |
//! | The actor moves, restarts or stops | when the stop begins, before `on_stop` |
//! | The reader drops its stream, or the reader's node stops | immediately |
//! | The sender's or the reader's node crashes or is unreachable | within 5 s |
//! | The sender's node has no lease | within 5 s |
//! | The caller stopped waiting before the stream opened | within 5 s |
//! | The sender's or the reader's node is connected, but too busy to respond | after 30 s |
//!
//! If the sending task may wait a long time for its next item, let the task also wait for `out.closed()`. Otherwise the
//! task delays the actor's stop.
//!
//! # Entities
//! In an entity, a streaming method must take `&mut self`. The stream opens only if the handler succeeds and its change is
//! stored. An open stream keeps the entity in memory.
//!
//! - **Sending an item to an open stream is not part of the handler's transaction.** The item is sent
//!   immediately, even if the handler fails afterwards. If readers must see only stored changes, emit an event instead.
//! - **A rollback aborts the streams in the entity's fields.** If a handler changes the state and then fails, the rollback
//!   replaces the entity's struct. Streams that the entity's tasks hold are not affected.
//! - **A retry with the same idempotency key doesn't open a new stream**, because the handler doesn't run again. A stream
//!   has only one reader, and a second reader gets `Error::StreamCut`.
//!
//! # Over HTTP
//! With `#[http]`, the method's `POST` route responds with server-sent events. If the handler returns an error, the client
//! gets an ordinary error response instead. `/openapi.json` contains the schemas of an item and of the two final events.
//!
//! ```text
//! $ curl --oauth2-bearer "$(tumen token)" -N 127.0.0.1:8080/children/build/7/tail -H 'content-type: application/json' -d '{"from": 9}'
//! : open
//! id: 0
//!
//! data: "step 9"
//! id: 1
//!
//! event: end
//! data: {}
//! id: closed
//! ```
//!
//! The stream is complete only if its last event is `end`. After an error, the last event is `failed`, which has an error
//! body such as `{"error": {"code": "stream_cut", …}}`. In that body, `changed` is always `null`, even for a rejection,
//! because the handler that opened the stream has succeeded.
//!
//! Some clients automatically send their request again when the connection closes. A stream can't be resumed, so **a
//! request with `Last-Event-ID` never runs the handler**:
//!
//! | Value of `Last-Event-ID` | Response |
//! |---|---|
//! | a number | A stream that contains only the event `failed`, with the code `stream_cut` |
//! | `closed` | 204, which stops an `EventSource` from reconnecting |
//!
//! If a request has the header `Cache-Control: no-cache`, which `EventSource` libraries send, the id 0 arrives in an empty
//! event named `start`.
//!
//! A client that has received nothing at all has no id, so its retry counts as a new call. If the handler of an entity or
//! a replicated worker must not run twice even in that case, send an `Idempotency-Key`.
//!
//! # Limits
//! | What is limited | Limit | What happens beyond the limit |
//! |---|---|---|
//! | one item | 1 MiB | The stream ends with an error. `broadcast` returns the error instead |
//! | each of a stream's two buffers on a node | 64 KiB. All streams share 64 MiB, so with many streams a buffer shrinks to as little as 1 KiB. A buffer always accepts at least one item | `send` waits |
//! | the buffers of all streams on a node | 256 MiB | The node aborts the streams whose readers have been stalled the longest |
//!
//! While `send` waits, it also keeps its own item in memory, outside the stream's buffers.

pub(crate) mod opening;
mod reply_stream;
pub(crate) mod stream_to;

pub use self::reply_stream::ReplyStream;
pub(crate) use stream_to::StreamTo;
