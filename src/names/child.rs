//! Children and their handlers.

use std::future::Future;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tumen_core::supervision::Supervision;

use super::arguments::{ArgsReader, ArgsWriter, WHOLE};
use super::child_handlers::ChildHandlers;
use super::context::ChildContext;
use crate::error::Result;
use crate::message::Message;
use crate::schema::names::ParameterType;
use crate::tasks::{AsChild, Handles};

/// A kind (type) of child. A child is a supervised actor, which the cluster places and restarts. The cluster
/// runs one instance for each name under which you start the child.
///
/// When an instance exits, its in-memory state is lost. The next instance begins with [`Child::start`], the
/// same arguments, and the state that was last [saved](ChildContext::save).
///
/// ```
/// # use tumen::prelude::*;
/// # #[derive(Serialize, Deserialize)]
/// # struct Charge { cents: u64 }
/// # impl Message for Charge { type Reply = u64; }
/// struct Billing {
///     currency: String,
///     total: u64,
/// }
///
/// impl Child for Billing {
///     const KIND: &'static str = "billing";
///     type Args = String;
///
///     async fn start(currency: String, cx: &mut ChildContext<Self>) -> Result<Self> {
///         println!("{} runs on {} under the fence {}", cx.name(), cx.node(), cx.fencing_token());
///         Ok(Self { currency, total: 0 })
///     }
/// }
///
/// impl Receive<Charge> for Billing {
///     async fn receive(&mut self, charge: Charge, _: &mut ChildContext<Self>) -> Result<u64> {
///         self.total += charge.cents;
///         Ok(self.total)
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a child",
    label = "not a child",
    note = "put #[tumen::child(\"kind\")] on its `impl` block, or write `impl Child for {Self}` with its `KIND`, `Args` and `start`"
)]
pub trait Child: Sized + Send + 'static {
    /// Name of the kind, such as `billing`. It must be unique in the cluster, and consists of 1 to 128
    /// letters, digits and `._-@:`. Call [`Builder::child`](crate::Builder::child) on each node that should
    /// run children of this kind.
    const KIND: &'static str;

    /// The start arguments. Every instance receives the same arguments. They are encoded like messages, and may have at
    /// most [`VALUE_LEN_MAX`](super::VALUE_LEN_MAX) bytes.
    type Args: Serialize + DeserializeOwned + Send + 'static;

    /// The backoff between restarts, and the timeouts for the start, the handlers and the stop.
    const SUPERVISION: Supervision = Supervision::new();

    /// Registers the messages that are methods. Only for the macro.
    #[doc(hidden)]
    fn register_child_methods(handlers: ChildHandlers<Self>) -> ChildHandlers<Self> {
        handlers
    }

    /// `true` if [`Self::Args`] are the parameters of `start`, each with a name. Only for the macro.
    #[doc(hidden)]
    const HAS_PARAMETERS: bool = false;

    /// Returns those parameters. Only for the macro.
    #[doc(hidden)]
    fn child_parameters() -> Vec<ParameterType> {
        Vec::new()
    }

    /// Writes each argument under the name of its parameter. Only for the macro.
    #[doc(hidden)]
    fn write_child_args(args: &Self::Args, writer: &mut ArgsWriter) -> Result<(), String> {
        writer.put(WHOLE, args)
    }

    /// Reads them. Only for the macro.
    #[doc(hidden)]
    fn read_child_args(reader: &mut ArgsReader<'_>) -> Result<Self::Args, String> {
        reader.take(WHOLE, None)
    }

    /// Returns the work that the last handler has left after its reply. Only for [`Ractor`](super::Ractor).
    #[doc(hidden)]
    fn remaining_child_work<'a>(&'a mut self, cx: &'a mut ChildContext<Self>) -> Option<BoxFuture<'a, ()>> {
        let _ = cx;
        None
    }

    /// Starts an instance. By default it has to finish within [`START_WITHIN`](super::START_WITHIN). Other children can start
    /// at the same time.
    ///
    /// # Errors
    /// Return [`Error::ignore`](crate::Error::ignore) if the child should not run. Its name is then released. Any other
    /// error, or a panic, counts as a failed start. If a child's first start fails, every other node that has
    /// registered the kind tries once, and then the caller receives the error. A failed restart is handled like any
    /// other crash of the child.
    fn start(args: Self::Args, cx: &mut ChildContext<Self>) -> impl Future<Output = Result<Self>> + Send;

    /// Called when the child moves gracefully to another node, because a move was requested or because this node is
    /// stopping. The next instance gets the returned bytes from [`ChildContext::handed`]. A value of more than
    /// [`HANDOVER_LEN_MAX`](super::HANDOVER_LEN_MAX) bytes is dropped, and the health check reports that.
    /// [`Child::on_stop`] is called afterwards. By default, each of the two hooks must finish within
    /// [`STOP_WITHIN`](super::STOP_WITHIN).
    ///
    /// The method is not called if the child crashed or its node died. The next instance then receives nothing.
    ///
    /// Data of up to 16 KiB is stored with the child's name. Larger data stays in the memory of the previous node until
    /// the next node has fetched it. If the previous node exits first, the child starts without the data, and the health
    /// check reports `actor_state_dropped` for 10 minutes.
    fn on_handover(&mut self, cx: &mut ChildContext<Self>) -> impl Future<Output = Option<Bytes>> + Send {
        let _ = cx;
        async { None }
    }

    /// Called when the child stops gracefully: it has asked to stop, it was terminated, it is moving, or its node is
    /// stopping. The method is not called if the child crashed or its process died.
    fn on_stop(&mut self, cx: &mut ChildContext<Self>) -> impl Future<Output = ()> + Send {
        let _ = cx;
        async {}
    }
}

/// A child's handler for messages of one type. A child handles one message at a time, so `&mut self` needs no
/// lock.
///
/// See [`Child`] for an example.
#[diagnostic::on_unimplemented(
    message = "the child `{Self}` has no handler for this message",
    label = "no handler",
    note = "write `impl Receive<{M}> for {Self}`"
)]
pub trait Receive<M: Message>: Child {
    /// Handles the message or rejects it.
    ///
    /// # Errors
    /// Return [`Error::rejected`](crate::Error::rejected) to tell the caller that nothing changed. The caller
    /// receives the reason, and the child keeps running.
    ///
    /// If the handler panics, the caller receives [`CallError::WorkerFailed`](crate::CallError::WorkerFailed), and the
    /// child crashes. The child's [`Restart`](super::Restart) policy decides whether it is restarted.
    fn receive(
        &mut self,
        message: M,
        cx: &mut ChildContext<Self>,
    ) -> impl Future<Output = Result<M::Reply>> + Send;
}

impl<M: Message, C: Receive<M>> Handles<M, AsChild> for C {}
