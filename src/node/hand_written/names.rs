//! Calls and casts to the holder of a name.

use std::time::Duration;

use tumen_core::names::Name;

#[cfg(doc)]
use crate::error::Error;
use crate::error::Result;
use crate::message::Message;
use crate::node::handle::Node;

impl Node {
    /// Sends a message to the actor that holds a name, on whichever node the actor runs, and waits for the
    /// reply.
    ///
    /// If a child is moving or restarting, the message waits for the next instance, up to
    /// [`Config::call_deadline`](crate::config::Config). Each node queues up to
    /// [`WAITING_MAX`](crate::names::WAITING_MAX) messages for one name. Calls and casts from one sender to
    /// one name are delivered in the order in which they were sent. A call is sent when its future is first
    /// polled.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Serialize, Deserialize)] struct Add(u64);
    /// # impl Message for Add { type Reply = u64; }
    /// # async fn f(node: Node) -> Result<()> {
    /// let total = node.call_name("carts/7", Add(2)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// After these errors, nothing has changed:
    ///
    /// - [`Error::NotFound`]: the name is not registered.
    /// - [`Error::Name`] with [`NameFailure::QueueFull`](tumen_actors::names::NameFailure::QueueFull): the
    ///   queue for the name has reached its limit.
    /// - [`Error::Name`] with [`NameFailure::Overtaken`](tumen_actors::names::NameFailure::Overtaken): this
    ///   message could not be delivered, but later messages could.
    ///
    /// [`Error::Call`] contains a [`CallError`](crate::CallError), which says whether anything may have
    /// changed. If a call may already have been executed, tumen retries it only if the message is safe to
    /// handle twice ([`Message::IDEMPOTENT`]). Such a retry may arrive after later messages.
    pub async fn call_name<M: Message>(&self, name: impl AsRef<[u8]>, message: M) -> Result<M::Reply> {
        let name = Name::new(name)?;
        self.name_client().call(&name, message, self.call_options()).await
    }

    /// Sends a message to the actor that holds a name, on whichever node the actor runs, without waiting for
    /// a reply. The ordering guarantee is the same as for [`Node::call_name`].
    ///
    /// After `Ok`, the receiver handles the message, however long that takes. If a child moves or restarts first, this
    /// node sends the message to the next instance. If the receiver stops permanently or a node is lost, the message is
    /// dropped and counted in `tumen_actor_dropped_casts_total`. A message that is lost together with its mailbox is
    /// retried only if it is safe to handle twice ([`Message::IDEMPOTENT`]).
    ///
    /// # Errors
    /// The message was not sent. [`Error::NotFound`] means that the name is not registered. [`Error::Call`]
    /// with [`CallError::Overloaded`](crate::CallError::Overloaded), or [`Error::Name`] with
    /// [`NameFailure::QueueFull`](tumen_actors::names::NameFailure::QueueFull), means that the queue is full.
    /// [`Node::cast_name_within`] waits for capacity instead.
    pub fn cast_name<M: Message>(&self, name: impl AsRef<[u8]>, message: M) -> Result<()> {
        self.name_client().cast((&Name::new(name)?).into(), message)
    }

    /// Like [`Node::cast_name`], but waits up to `within` if the queue is full. It does not wait for the handler. If
    /// the future is dropped before it completes, nothing was sent.
    ///
    /// # Errors
    /// As [`Node::cast_name`].
    pub async fn cast_name_within<M: Message>(
        &self,
        name: impl AsRef<[u8]>,
        message: M,
        within: Duration,
    ) -> Result<()> {
        let name = Name::new(name)?;
        self.name_client().cast_within((&name).into(), message, within).await
    }
}
