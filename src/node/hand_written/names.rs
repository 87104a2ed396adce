//! Calls and casts to the holder of a name.

use std::time::Duration;

use tumen_core::names::Name;

#[cfg(doc)]
use crate::error::Error;
use crate::error::Result;
use crate::message::Message;
use crate::node::handle::Node;

impl Node {
    /// Sends a message to the holder of a name, on whichever node it runs, and waits for the reply.
    ///
    /// While a child moves or restarts, the message waits for the next instance, within
    /// [`Config::call_deadline`](crate::config::Config). On each node, up to [`WAITING_MAX`](crate::names::WAITING_MAX)
    /// messages can wait for one name. Calls and casts of one sender to one name are delivered in the order in which they
    /// were sent. A call is sent when its future is first polled.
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
    /// [`Error::NotFound`]: the name is not registered. [`Error::Name`] with
    /// [`NameFailure::QueueFull`](tumen_actors::names::NameFailure::QueueFull): the queue of the name has reached its limit.
    /// [`Error::Name`] with [`NameFailure::Overtaken`](tumen_actors::names::NameFailure::Overtaken): the message could not be
    /// delivered, but later ones could. In these cases nothing changed. [`Error::Call`] contains a
    /// [`CallError`](crate::CallError), which says whether anything may have changed. A call that may have been carried out is
    /// repeated only if a second execution does no harm ([`Message::IDEMPOTENT`]). Such a repetition may arrive after later
    /// messages.
    pub async fn call_name<M: Message>(&self, name: impl AsRef<[u8]>, message: M) -> Result<M::Reply> {
        let name = Name::new(name)?;
        self.name_client().call(&name, message, self.call_options()).await
    }

    /// Sends a message to the holder of a name, on whichever node it runs, and does not wait for a reply. The order is the same
    /// as for [`Node::call_name`].
    ///
    /// After `Ok`, the receiver handles the message, however long that takes. If a child moves or restarts first, this
    /// node sends the message to the next instance. If the receiver stops permanently or a node is lost, the message is
    /// dropped and counted in `tumen_actor_dropped_casts_total`. A message that is lost together with its mailbox is
    /// retried only if it is safe to handle twice ([`Message::IDEMPOTENT`]).
    ///
    /// # Errors
    /// The message was not sent. [`Error::NotFound`]: the name is not registered. [`Error::Call`] with
    /// [`CallError::Overloaded`](crate::CallError::Overloaded), or [`Error::Name`] with
    /// [`NameFailure::QueueFull`](tumen_actors::names::NameFailure::QueueFull): there is no room; [`Node::cast_name_within`]
    /// waits for it.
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
