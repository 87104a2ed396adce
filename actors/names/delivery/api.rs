//! The methods of [`Names`] that send calls and casts to actors.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tumen_core::call_chain::CallChain;
use tumen_core::names::{ActorAddress, Name};
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::supervision::ActorName;

use super::messenger::{ChildRetry, ChildRoute, LocalChild, Recipient};
use crate::caller::changes;
use crate::calls::body::Body;
use crate::names::Names;
use crate::names::children::aliases;
use crate::names::failure::NameFailure;
use crate::partitions::router::{CallOptions, LocalCall, LocalRequest};
use crate::task::boxed_in_place;
use crate::transport::Deadline;

/// Messages to actors.
impl Names {
    /// Calls the holder of a name on any node. While a child moves or is starting, the call waits. Messages from this
    /// node to one name keep their order.
    ///
    /// # Errors
    /// As [`Self::call_with`].
    pub fn call<'a>(
        &'a self,
        name: &'a Name,
        message: MessageId,
        body: Bytes,
        within: Duration,
    ) -> BoxFuture<'a, Result<Bytes, NameFailure>> {
        self.call_with(name, message, body, CallOptions { within, ..CallOptions::default() })
    }

    /// Like [`Self::call`], with options. If the options declare the message idempotent, it is also retried after an
    /// attempt that may have been handled. Such a message may be handled after later ones.
    ///
    /// # Errors
    /// [`CallError::NoPartition`]: the name is not registered. [`NameFailure::QueueFull`] and [`NameFailure::Overtaken`]:
    /// nothing changed. For the others see [`CallError`].
    pub fn call_with<'a>(
        &'a self,
        name: &'a Name,
        message: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> BoxFuture<'a, Result<Bytes, NameFailure>> {
        let call = self.call_to(name.into(), message, body, options);
        Box::pin(async move { Ok(call.await??) })
    }

    /// As [`Self::call_with`], also for a shard. The receiver's own error stays in the reply, with all its details.
    ///
    /// # Errors
    /// As [`Self::call_with`].
    pub fn call_to<'a>(
        &'a self,
        to: Recipient<'a>,
        message: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> BoxFuture<'a, Result<Reply, NameFailure>> {
        self.call_for(CallChain::EMPTY, to, message, body, options)
    }

    /// Like [`Self::call_to`], with an explicit call chain: the handlers that are waiting for this call.
    ///
    /// # Errors
    /// As [`Self::call_with`].
    pub fn call_for<'a>(
        &'a self,
        callers: CallChain,
        to: Recipient<'a>,
        message: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> BoxFuture<'a, Result<Reply, NameFailure>> {
        let Some(previous) = self.parts.aliases.get(to.name) else {
            return boxed_in_place(|| self.parts.messenger.call(to, message, body, callers, options));
        };
        Box::pin(async move {
            let deadline = Deadline::after(options.within).instant();
            let name = aliases::resolve(self.table(), to.name, &previous, deadline).await;
            let within = deadline.saturating_duration_since(tokio::time::Instant::now());
            self.parts
                .messenger
                .call(Recipient { name, ..to }, message, body, callers, CallOptions { within, ..options })
                .await
        })
    }

    /// Sends a message to the holder of a name without waiting for a reply. `Ok` means that the message is in flight to
    /// the holder's node, or is queued for the next instance without a deadline. Casts and calls from one sender keep
    /// their order. The sender doesn't learn whether the message was handled.
    ///
    /// # Errors
    /// As [`Self::call_with`], if the failure is known immediately. The message was not sent.
    pub fn cast(
        &self,
        name: &Name,
        message: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> Result<(), NameFailure> {
        let Err(body) = self.cast_directly(name.into(), message, body, &options) else { return Ok(()) };
        self.cast_to(name.into(), message, body, options)
    }

    /// The fast path of [`Self::cast_to`]. It applies if the child is running and has capacity, and no earlier message
    /// is queued.
    ///
    /// # Errors
    /// Returns the body in any other case.
    pub fn cast_directly(
        &self,
        to: Recipient<'_>,
        message: MessageId,
        body: Bytes,
        options: &CallOptions,
    ) -> Result<(), Bytes> {
        self.parts.messenger.cast_directly(to, message, body, options)
    }

    /// As [`Self::cast`], also for a shard.
    ///
    /// # Errors
    /// As [`Self::cast`].
    pub fn cast_to(
        &self,
        to: Recipient<'_>,
        message: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> Result<(), NameFailure> {
        if let Some(previous) = self.parts.aliases.get(to.name)
            && self.table().claim(to.name).is_none()
        {
            return self.parts.messenger.cast(Recipient { name: &previous, ..to }, message, body, options);
        }
        self.parts.messenger.cast(to, message, body, options)
    }

    /// Returns the child or shard, unless it is known not to run on this node. `route` keeps the result of the lookup.
    #[inline]
    pub fn local_child<'a>(&self, route: &'a ChildRoute, to: Recipient<'_>) -> Option<LocalChild<'a>> {
        let child = self.parts.messenger.local_child(route, to)?;
        self.parts.aliases.get(to.name).is_none().then_some(child)
    }

    /// Begins a call to a child on this node. `None`: nothing was sent, so use [`Self::call_for`].
    #[inline]
    pub fn call_local(
        &self,
        child: &LocalChild<'_>,
        request: LocalRequest<'_>,
    ) -> Option<LocalCall<'_, ChildRetry>> {
        self.parts.messenger.call_local(child, request)
    }

    /// Continues such a call after its attempt has failed.
    ///
    /// # Errors
    /// As [`Self::call_with`].
    pub async fn recover_local(
        &self,
        attempt: LocalCall<'_, ChildRetry>,
        error: CallError,
        to: Recipient<'_>,
        message: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> Result<Reply, NameFailure> {
        self.parts.messenger.recover_local(attempt, error, to, message, body, options).await
    }

    /// Returns whether a test sheds a call to this child.
    #[cfg(feature = "testing")]
    pub fn explorer_sheds(&self, child: &Name, message: MessageId) -> bool {
        self.parts.messenger.explorer_sheds(child, message)
    }

    /// Sends a cast to a child on this node.
    ///
    /// # Errors
    /// Nothing was sent. Encode the returned body, and use [`Self::cast_to`].
    #[inline]
    pub fn cast_local(
        &self,
        child: &LocalChild<'_>,
        to: Recipient<'_>,
        message: MessageId,
        body: Body,
        options: &CallOptions,
    ) -> Result<(), Body> {
        self.parts.messenger.cast_local(child, to.shard, message, body, options)
    }

    /// Calls one actor on one boot of a node, and never one of a later boot.
    ///
    /// # Errors
    /// [`CallError::Fenced`]: the actor has ended, and nothing changed. For the others see [`CallError`].
    pub fn call_actor<'a>(
        &'a self,
        holder: &'a ActorAddress,
        message: MessageId,
        body: Bytes,
        deadline: Deadline,
    ) -> BoxFuture<'a, Reply> {
        Box::pin(self.parts.messenger.call_actor(holder, message, body, deadline))
    }

    /// Sends a message to one actor on one boot of a node without waiting for a reply.
    ///
    /// # Errors
    /// The message was not sent; see [`CallError`].
    pub fn cast_actor(
        &self,
        holder: &ActorAddress,
        message: MessageId,
        body: Bytes,
        within: Duration,
    ) -> Result<(), CallError> {
        self.parts.messenger.cast_actor(holder, message, body, within).inspect(|()| changes::add())
    }

    /// Lets messages wait for a set of shards that this node is going to declare.
    pub fn expect_set(&self, set: Name) {
        self.parts.messenger.expect_set(set);
    }

    /// Returns the name of the child that receives these messages now. `None`: its set of shards doesn't exist.
    pub fn name_of(&self, to: Recipient<'_>) -> Option<Name> {
        self.parts.messenger.name_of(to)
    }

    /// Returns each receiver of this node's unfinished casts with the number of those casts, in no particular order.
    pub fn waiting_casts(&self) -> Vec<(ActorName, usize)> {
        self.parts.messenger.waiting_casts()
    }

    /// Number of this node's messages that wait for the next holders of their names.
    pub fn queued_messages(&self) -> usize {
        self.parts.messenger.queued_messages()
    }
}
