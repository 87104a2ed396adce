//! Messages to workers without a reply.

use std::time::Duration;

use bytes::Bytes;
use tumen_actors::partitions::router::Cast;
use tumen_core::{GroupId, PartitionId};

use super::calls::EncodedMessage;
use super::handle::Node;
use super::knowledge::Explained;
use super::room::wait_for_room;
use crate::error::{Error, Result};
use crate::worker::{AnyMessage, Message};

impl Node {
    /// Sends a message to the worker that serves `key`, and does not wait for it. A worker handles this node's casts in order,
    /// and before this node's later calls.
    ///
    /// After `Ok` this node keeps the message in memory until the worker has handled it, also through moves and restarts.
    /// A replicated worker applies it once. If a plain worker's node is lost, the one cast on its way is repeated only if that
    /// does no harm ([`Message::IDEMPOTENT`]). Casts that fail are counted in `tumen_actor_dropped_casts_total`.
    ///
    /// # Errors
    /// The message was not sent. [`Error::Call`] with [`CallError::Overloaded`](crate::CallError::Overloaded): 16,384 casts
    /// or 32 MiB wait for the worker, or 256 MiB for all; [`Node::cast_within`] waits for room. Or the key is invalid, its
    /// partition is lost, or the node is not ready.
    pub fn cast<M: Message>(&self, key: impl AsRef<[u8]>, message: M) -> Result<()> {
        let key = key.as_ref();
        let cast = prepare(self, self.partition_client().partition_of(key)?, key, &message)?;
        drop(message);
        cast()
    }

    /// Like [`Node::cast`], but waits up to `within` for room. If the future is dropped before it completes, nothing was sent.
    ///
    /// # Errors
    /// As [`Node::cast`].
    pub async fn cast_within<M: Message>(
        &self,
        key: impl AsRef<[u8]>,
        message: M,
        within: Duration,
    ) -> Result<()> {
        let key = key.as_ref();
        let cast = prepare(self, self.partition_client().partition_of(key)?, key, &message)?;
        drop(message);
        wait_for_room(within, cast).await
    }

    /// Like [`Node::cast`], for the worker of a partition.
    ///
    /// # Errors
    /// As [`Node::cast`]. [`Error::NotFound`]: the partition does not exist.
    pub fn cast_partition<M: Message>(&self, partition: PartitionId, message: M) -> Result<()> {
        let cast = prepare(self, partition, &[], &message)?;
        drop(message);
        cast()
    }

    /// Like [`Node::cast_within`], for the worker of a partition.
    ///
    /// # Errors
    /// As [`Node::cast_partition`].
    pub async fn cast_partition_within<M: Message>(
        &self,
        partition: PartitionId,
        message: M,
        within: Duration,
    ) -> Result<()> {
        let cast = prepare(self, partition, &[], &message)?;
        drop(message);
        wait_for_room(within, cast).await
    }
}

/// Encodes a message, and returns the function that offers it to the router.
fn prepare<'a>(
    node: &'a Node,
    partition: PartitionId,
    key: &[u8],
    message: &dyn AnyMessage,
) -> Result<impl Fn() -> Result<()> + Send + use<'a>> {
    if partition.group != GroupId::Users {
        return Err(Error::NotFound(format!(
            "the partition {partition} runs none of the application's workers"
        )));
    }
    node.partition_client().check_partition(partition)?;

    let EncodedMessage { id, body, message_type, .. } = EncodedMessage::new(node.message_sender(), message)?;
    let key = if message_type.has_key { Bytes::copy_from_slice(key) } else { Bytes::new() };

    Ok(move || -> Result<()> {
        node.partition_client().check_served(|| Ok(partition))?;
        let cast = Cast {
            partition,
            key: key.clone(),
            message: id,
            body: body.clone(),
            is_idempotent: message_type.is_idempotent,
        };
        node.runtime().router().cast(cast).explained(node.runtime())
    })
}
