//! Messages to workers without a reply.

use std::time::Duration;

use bytes::Bytes;
use tumen_actors::call_chain;
use tumen_actors::partitions::router::Cast;
use tumen_core::{GroupId, PartitionId};

use crate::error::{Error, Result};
use crate::message::{AnyMessage, Message};
use crate::node::handle::Node;
use crate::node::membership::unavailability::Explained;
use crate::node::workers::calls::EncodedMessage;
use crate::node::workers::cast_backpressure::wait_for_room;

impl Node {
    /// Sends a message to the worker that serves `key`, and does not wait for it. A worker handles this node's casts in order,
    /// and before this node's later calls.
    ///
    /// After `Ok`, this node keeps the message in memory until the worker has handled it, even through moves and
    /// restarts. A replicated worker applies the message once.
    ///
    /// If a plain worker's node is lost, casts that were in flight are retried only if they are safe to handle twice
    /// ([`Message::IDEMPOTENT`]). Other casts are sent to another node one at a time, unless the kind
    /// [streams](crate::Worker::STREAM_CASTS) its casts. Failed casts are counted in `tumen_actor_dropped_casts_total`.
    ///
    /// # Errors
    /// The message was not sent. [`Error::Call`] with [`CallError::Overloaded`](crate::CallError::Overloaded): 16,384
    /// casts or 32 MiB are queued for the worker, or the node's memory budget for queues is used up.
    /// [`Node::cast_within`] waits for capacity instead. Other errors mean that the key is invalid, its partition is
    /// lost, or the node is not ready.
    #[expect(clippy::needless_pass_by_value, reason = "a cast takes its message as a call does")]
    pub fn cast<M: Message>(&self, key: impl AsRef<[u8]>, message: M) -> Result<()> {
        cast_by_key(self, key.as_ref(), &message)
    }

    /// Like [`Node::cast`], but waits up to `within` if the queue is full. If the future is dropped before it
    /// completes, nothing was sent.
    ///
    /// # Errors
    /// As [`Node::cast`]. In a handler, the cast also fails if the receiver can't drain its queue because it waits for
    /// this handler. The error names the actors of that cycle.
    pub async fn cast_within<M: Message>(
        &self,
        key: impl AsRef<[u8]>,
        message: M,
        within: Duration,
    ) -> Result<()> {
        let cast = prepare_for_key(self, key.as_ref(), &message)?;
        drop(message);
        offer_within(self, cast, within).await
    }

    /// Like [`Node::cast`], for the worker of a partition.
    ///
    /// # Errors
    /// As [`Node::cast`]. [`Error::NotFound`]: the partition does not exist.
    #[expect(clippy::needless_pass_by_value, reason = "a cast takes its message as a call does")]
    pub fn cast_partition<M: Message>(&self, partition: PartitionId, message: M) -> Result<()> {
        cast_to_partition(self, partition, &message)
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
        let cast = prepare_for_partition(self, partition, &message)?;
        drop(message);
        offer_within(self, cast, within).await
    }
}

fn cast_by_key(node: &Node, key: &[u8], message: &dyn AnyMessage) -> Result<()> {
    cast_by_route(node, node.partition_client().partition_of(key)?, key, message)
}

/// Sends a cast for a valid key whose partition is known. All steps are inlined here, because each copy of a cast between
/// them would stall the processor.
pub(crate) fn cast_by_route(
    node: &Node,
    partition: PartitionId,
    key: &[u8],
    message: &dyn AnyMessage,
) -> Result<()> {
    offer(node, prepare(node, partition, key, message)?)
}

fn cast_to_partition(node: &Node, partition: PartitionId, message: &dyn AnyMessage) -> Result<()> {
    offer(node, prepare_for_partition(node, partition, message)?)
}

async fn offer_within(node: &Node, cast: Cast, within: Duration) -> Result<()> {
    let runtime = node.runtime();
    let begin_wait = || runtime.wait_for_capacity(&runtime.router().label_of_receiver(&cast)?);
    wait_for_room(within, || offer(node, cast.clone()), begin_wait).await
}

fn prepare_for_key(node: &Node, key: &[u8], message: &dyn AnyMessage) -> Result<Cast> {
    prepare(node, node.partition_client().partition_of(key)?, key, message)
}

fn prepare_for_partition(node: &Node, partition: PartitionId, message: &dyn AnyMessage) -> Result<Cast> {
    if partition.group != GroupId::Users {
        return Err(Error::NotFound(format!(
            "the partition {partition} runs none of the application's workers"
        )));
    }
    node.partition_client().check_partition(partition)?;
    prepare(node, partition, &[], message)
}

/// Encodes a message.
#[inline(always)]
fn prepare(node: &Node, partition: PartitionId, key: &[u8], message: &dyn AnyMessage) -> Result<Cast> {
    let EncodedMessage { id, body, message_type, .. } = EncodedMessage::new(node.message_sender(), message)?;
    if !key.is_empty() {
        node.runtime().router().count_key(key, id);
    }
    let key = if message_type.has_key { Bytes::copy_from_slice(key) } else { Bytes::new() };
    Ok(Cast {
        partition,
        key,
        message: id,
        body,
        is_idempotent: message_type.is_idempotent,
        cause: call_chain::cause(),
    })
}

#[inline(always)]
fn offer(node: &Node, cast: Cast) -> Result<()> {
    node.partition_client().check_served(|| Ok(cast.partition))?;
    node.runtime().router().cast(cast).explained(node.runtime())
}
