//! Workers and their handlers.

use std::future::Future;

use tumen_core::supervision::Supervision;

use super::context::Context;
use super::handlers::WorkerHandlers;
use crate::error::Result;
use crate::message::Message;
use crate::tasks::{AsWorker, Handles};

/// A kind (type) of worker. The primary of each partition runs one worker of each kind.
///
/// [`Handle`] defines the messages that the worker handles. A worker's state is lost when the worker exits,
/// and a partition that moves starts with a new worker. If the state must survive, also implement
/// [`Replicated`](super::Replicated).
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a worker",
    label = "not a worker",
    note = "put #[tumen::worker(\"kind\")] on its `impl` block, or write `impl Worker for {Self}` with its `KIND`"
)]
pub trait Worker: Sized + Send + 'static {
    /// Name of the kind, such as `carts`. It must be unique in the cluster, and consists of 1 to 128 letters,
    /// digits and `._-@:`.
    const KIND: &'static str;

    /// The backoff between restarts, and the timeouts for starts, handlers and stops. A failed worker restarts without
    /// affecting other workers, and tumen never stops restarting it.
    const SUPERVISION: Supervision = Supervision::new();

    /// Set this to `true` to send all casts from other nodes in batches of up to 1,024, which is many times faster for
    /// methods that are `async` or have a context. The casts of other methods are batched anyway. If the
    /// worker's node or the connection is lost, the whole batch counts as dropped, instead of a single cast.
    /// `#[tumen::worker("kind", stream_casts)]` sets it. A replicated worker doesn't need it, because its casts are
    /// already batched and none is lost.
    const STREAM_CASTS: bool = false;

    /// `false` if the worker has neither `on_start` nor `on_promote`. Only for the macro.
    #[doc(hidden)]
    const HAS_START: bool = true;

    /// Registers the messages that are methods. Only for the macro.
    #[doc(hidden)]
    fn register_worker_methods(handlers: WorkerHandlers<Self>) -> WorkerHandlers<Self> {
        handlers
    }

    /// Called before the first message, and before [`Replicated::on_promote`](super::Replicated::on_promote). Set timers
    /// here.
    ///
    /// # Errors
    /// The worker cannot serve yet. tumen starts a new instance, with increasing backoff. After 4 s of failures, calls
    /// to the worker return [`Error::NotRunning`](crate::Error::NotRunning). The partition's other kinds of worker keep
    /// serving in the meantime.
    fn on_start(&mut self, cx: &mut Context<Self>) -> impl Future<Output = Result<()>> + Send {
        let _ = cx;
        async { Ok(()) }
    }

    /// Called when the worker stops gracefully, because its partition is moving or its node is stopping. The method is
    /// not called if the worker crashed, for example because it panicked or its handler exceeded a limit, or if its
    /// process died. It is cancelled after the stop timeout in [`Self::SUPERVISION`].
    fn on_stop(&mut self, cx: &mut Context<Self>) -> impl Future<Output = ()> + Send {
        let _ = cx;
        async {}
    }
}

/// A worker's handler for messages of one type. A worker runs one handler at a time, so `&mut self` needs no
/// lock.
///
/// ```
/// # use tumen::prelude::*;
/// # #[derive(Serialize, Deserialize)]
/// # struct Add { n: u32 }
/// # impl Message for Add { type Reply = u32; }
/// #[derive(Default)]
/// struct Counter(u32);
///
/// impl Worker for Counter {
///     const KIND: &'static str = "counter";
/// }
///
/// impl Handle<Add> for Counter {
///     async fn handle(&mut self, add: Add, _: &mut Context<Self>) -> Result<u32> {
///         self.0 = self.0.checked_add(add.n).ok_or_else(|| Error::rejected("the counter is full"))?;
///         Ok(self.0)
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "the worker `{Self}` has no handler for this message",
    label = "no handler",
    note = "write `impl Handle<{M}> for {Self}`"
)]
pub trait Handle<M: Message>: Worker {
    /// Handles the message or rejects it.
    ///
    /// # Errors
    /// Return [`Error::rejected`](crate::Error::rejected) to tell the caller that nothing changed. The caller
    /// receives the reason.
    ///
    /// If a nested call from the handler fails, the caller receives that error as text, and tumen doesn't retry the
    /// message. If the handler panics, the caller receives [`CallError::WorkerFailed`](crate::CallError::WorkerFailed),
    /// and the worker crashes and is restarted.
    fn handle(&mut self, message: M, cx: &mut Context<Self>)
    -> impl Future<Output = Result<M::Reply>> + Send;
}

impl<M: Message, W: Handle<M>> Handles<M, AsWorker> for W {}
