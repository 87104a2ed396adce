//! Calls of workers by key and by partition, and reads from any replica. Such a read may return slightly older data. It needs
//! no primary, so it works even while no writes are possible.

use std::time::Duration;

use parking_lot::Mutex;
use tumen_actors::partitions::router::CallOptions;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::{Epoch, PartitionId};

use crate::error::Result;
use crate::message::{Message, check_key};
use crate::node::handle::Node;
use crate::node::workers::calls::{EncodedMessage, WithPosition};
use crate::node::workers::message_names::with_message_name;

/// A reply from a replica, with its log position and its age.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaRead<R> {
    /// The reply.
    pub value: R,
    /// Epoch of the last change that the reply reflects. Together with [`Self::sequence`] it orders the replies of one
    /// partition.
    pub epoch: Epoch,
    /// Sequence number of that change in the partition's log.
    pub sequence: u64,
    /// Maximum age of the reply. The reply is known to have been up to date this long ago, and may still be
    /// up to date.
    pub age: Duration,
}

/// # Hand-written messages
///
/// These methods take a type that implements [`Message`]. To call the methods of an actor that a macro defines, use
/// [`Self::entity`], [`Self::worker`] or [`Self::child`].
impl Node {
    /// Sends a message to the worker that serves `key`, on whichever node it runs, and waits for the reply.
    ///
    /// The type of the message determines the kind of worker. Until
    /// [`Config::call_deadline`](crate::config::Config) has passed, the node retries the call if the previous
    /// attempt was certainly not executed, or if the message is safe to handle twice
    /// ([`Message::IDEMPOTENT`]).
    ///
    /// # Errors
    /// [`Error::Call`](crate::Error::Call) contains a [`CallError`](crate::CallError), which says what to do next.
    /// [`Error::changed`](crate::Error::changed) returns whether anything may have changed.
    /// [`Error::Key`](crate::Error::Key): the key is empty or longer than 64 KiB.
    pub fn call<M: Message>(
        &self,
        key: impl AsRef<[u8]>,
        message: M,
    ) -> impl Future<Output = Result<M::Reply>> {
        self.call_with(key, message, self.call_options())
    }

    /// Like [`Node::call`], but with a deadline and a retry policy for this call.
    ///
    /// # Errors
    /// As [`Node::call`].
    #[inline(always)]
    pub fn call_with<M: Message>(
        &self,
        key: impl AsRef<[u8]>,
        message: M,
        options: CallOptions,
    ) -> impl Future<Output = Result<M::Reply>> {
        self.worker_client().call_with(key, message, options)
    }

    /// Sends a message to the worker of a partition. Use it for requests that concern all keys of the partition.
    ///
    /// # Errors
    /// As [`Node::call`]. [`Error::NotFound`](crate::Error::NotFound): the partition does not exist.
    pub async fn call_partition<M: Message>(&self, partition: PartitionId, message: M) -> Result<M::Reply> {
        Ok(self.worker_client().call_partition(partition, message, self.call_options()).await?.value)
    }

    /// Like [`Node::call_with`], but also returns the position of the reply in the partition's log. A replica
    /// that has reached this position has the written data. If the call is a retry with the same idempotency
    /// key as an earlier call, the position is that of the first execution.
    ///
    /// # Errors
    /// As [`Node::call`].
    pub async fn call_with_position<M: Message>(
        &self,
        key: impl AsRef<[u8]>,
        message: M,
        options: CallOptions,
    ) -> Result<WithPosition<M::Reply>> {
        let key = key.as_ref();
        check_key(key)?;
        let encoded = EncodedMessage::of(self.message_sender(), &message, &options)?;
        drop(message);
        self.partition_client().check_served(|| self.partition_client().partition_of(key))?;
        let position = Mutex::new(LogPosition::ZERO);
        let target = encoded.target(key);
        let reply = encoded.send(self.message_sender(), target, options, &position).await;
        self.partition_client().check_cause(&reply.body, || self.partition_client().partition_of(key))?;
        let LogPosition { epoch, sequence } = *position.lock();
        let epoch = self.runtime().lease_guard().restore_pause().above_floor(epoch);
        Ok(WithPosition { value: reply.decode::<M>()?, epoch, sequence })
    }

    /// Like [`Node::call_with_position`], but for the worker of a partition. See [`Node::call_partition`].
    ///
    /// # Errors
    /// As [`Node::call`]. [`Error::NotFound`](crate::Error::NotFound): the partition does not exist.
    pub async fn call_partition_with_position<M: Message>(
        &self,
        partition: PartitionId,
        message: M,
        options: CallOptions,
    ) -> Result<WithPosition<M::Reply>> {
        self.worker_client().call_partition(partition, message, options).await
    }

    /// Reads from a replica of the key's partition whose data is at most `max_age` old. A replica on this
    /// node is preferred. The message must be registered with the worker's
    /// [`queries`](crate::worker::WorkerHandlers::queries).
    ///
    /// The reply is a value that was committed, but a newer value may have replaced it. A replica's age grows
    /// for as long as the replica receives nothing from its primary. With a large `max_age`, replicas keep
    /// serving reads, even on both sides of a network partition.
    ///
    /// While a replica is writing its whole state to disk, its reply can be older than the replica reports.
    ///
    /// # Errors
    /// [`CallError::NotReady`](crate::CallError::NotReady): no replica is recent enough. For the other
    /// errors, see [`Node::call`].
    pub async fn read_replica<M: Message>(
        &self,
        key: impl AsRef<[u8]>,
        message: M,
        max_age: Duration,
    ) -> Result<ReplicaRead<M::Reply>> {
        let key = key.as_ref();
        check_key(key)?;
        self.partition_client().check_not_restoring()?;
        let encoded = EncodedMessage::new(self.message_sender(), &message)?;
        let within = self.config().call_deadline;
        let encoding = encoded.encoding();
        let reply = self.runtime().replica_reads().read(key, encoded.id, encoded.body, max_age, within).await;
        let reply = reply.map_err(|failure| with_message_name(failure, M::name()))?;
        let epoch = self.runtime().lease_guard().restore_pause().above_floor(reply.position.epoch);
        let sequence = reply.position.sequence;
        let age = reply.age;
        Ok(ReplicaRead {
            value: EncodedMessage::reply(encoding, Ok(reply.body)).decode::<M>()?,
            epoch,
            sequence,
            age,
        })
    }
}
