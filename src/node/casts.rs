//! Messages to names without a reply, and the wait for room.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tumen_actors::names::NameFailure;
use tumen_core::backoff::Backoff;
use tumen_core::names::Name;
use tumen_core::partitions::request::{CallError, MessageId};

use super::calls::{EncodedMessage, with_idempotence};
use super::handle::Node;
use super::names::call_error;
use crate::error::{Error, Result};
use crate::worker::Message;

/// Pauses of a sender without room. The receiver has a full mailbox to work on meanwhile.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(32));

impl Node {
    /// Sends a message to the holder of a name, on whichever node it runs, and does not wait for a reply. The order is the same
    /// as for [`Node::call_name`].
    ///
    /// After `Ok` the holder handles the message, however long that takes. If a child moves or restarts first, this node sends
    /// it to the next instance. It is dropped if the holder ends for good or a node is lost, and counted in
    /// `tumen_actor_dropped_casts_total`. A message that is lost with its mailbox is repeated only if a second execution does no
    /// harm ([`Message::IDEMPOTENT`]).
    ///
    /// # Errors
    /// The message was not sent. [`Error::NotFound`]: the name is not registered. [`Error::Call`] with
    /// [`CallError::Overloaded`], or [`Error::Name`] with [`NameFailure::QueueFull`]: there is no room;
    /// [`Node::cast_name_within`] waits for it.
    pub fn cast_name<M: Message>(&self, name: impl AsRef<[u8]>, message: M) -> Result<()> {
        self.cast_named(&Name::new(name)?, message)
    }

    /// Like [`Node::cast_name`], but waits up to `within` for room. It does not wait for the handler. If the future is dropped
    /// before it completes, nothing was sent.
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
        self.cast_named_within(&name, message, within).await
    }

    pub(crate) fn cast_named<M: Message>(&self, name: &Name, message: M) -> Result<()> {
        let EncodedMessage { id, body, .. } = EncodedMessage::new(self, &message)?;
        drop(message);
        self.cast_encoded::<M>(name, id, body)
    }

    pub(crate) async fn cast_named_within<M: Message>(
        &self,
        name: &Name,
        message: M,
        within: Duration,
    ) -> Result<()> {
        let EncodedMessage { id, body, .. } = EncodedMessage::new(self, &message)?;
        drop(message);
        wait_for_room(within, || self.cast_encoded::<M>(name, id, body.clone())).await
    }

    fn cast_encoded<M: Message>(&self, name: &Name, id: MessageId, body: Bytes) -> Result<()> {
        self.partition_client().check_not_restoring()?;
        self.names().cast(name, id, body, with_idempotence::<M>(self.call_options())).map_err(call_error)
    }
}

/// Repeats a cast while it finds no room, for at most `within`.
pub(crate) async fn wait_for_room(within: Duration, cast: impl Fn() -> Result<()>) -> Result<()> {
    // A loop of casts would otherwise keep its thread from the tasks that carry them.
    tokio::task::coop::consume_budget().await;
    let begun = Instant::now();
    let mut pause = PAUSES.first;
    loop {
        match cast() {
            Err(Error::Call(CallError::Overloaded) | Error::Name(NameFailure::QueueFull(_)))
                if begun.elapsed() < within => {}
            result => return result,
        }
        tokio::time::sleep(pause.min(within.saturating_sub(begun.elapsed()))).await;
        pause = PAUSES.next(pause);
    }
}
