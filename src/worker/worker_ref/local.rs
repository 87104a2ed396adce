//! The [local way](crate::node::LocalWay) to a plain worker.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tumen_actors::call_chain;
use tumen_actors::partitions::router::{CallOptions, Cast, LocalCall, LocalRequest, Target, WorkerRetry};
use tumen_core::PartitionId;
use tumen_core::encoding::Encoding;
use tumen_core::partitions::request::CallError;

use super::{Address, Destination};
use crate::error::Result;
use crate::message::MessageType;
use crate::node::membership::unavailability::Explained;
use crate::node::{EncodedMessage, LocalMessage, LocalWay, PartitionClient, PreparedLocal, ReplyBody};

impl Destination {
    /// Returns the partition, if a plain worker of this kind serves it on this node.
    #[inline]
    pub(super) fn local_partition(&self, kind: &str) -> Option<PartitionId> {
        self.node.runtime().router().local_partition(&self.route, self.target(false), kind)
    }

    #[inline]
    pub(super) fn cast_local(&self, partition: PartitionId, prepared: PreparedLocal) -> Result<()> {
        let LocalMessage { id, body, message_type, .. } = prepared.map_err(|error| *error)?;
        let runtime = self.node.runtime();
        let key = self.address.key();
        if let Some(key) = key {
            runtime.router().count_key(key, id);
        }
        self.node.partition_client().check_served(|| Ok(partition))?;

        let cast = Cast {
            partition,
            key: key.filter(|_| message_type.has_key).map(Bytes::copy_from_slice).unwrap_or_default(),
            message: id,
            body: Bytes::new(),
            is_idempotent: message_type.is_idempotent,
            cause: call_chain::cause(),
        };
        runtime.router().cast_body(cast, body).explained(runtime)
    }

    #[inline]
    fn target(&self, sends_key: bool) -> Target<'_> {
        match &self.address {
            Address::Key(key) if sends_key => Target::SentKey(key),
            Address::Key(key) => Target::Key(key),
            Address::Partition(partition) => Target::Partition(*partition),
        }
    }

    fn partition(&self) -> Result<PartitionId> {
        match &self.address {
            Address::Key(key) => self.node.partition_client().partition_of(key),
            Address::Partition(partition) => Ok(*partition),
        }
    }
}

impl<'a> LocalWay<'a> for &'a Destination {
    type Retry = WorkerRetry;

    #[inline]
    fn partitions(&self) -> &'a PartitionClient {
        self.node.partition_client()
    }

    #[inline(always)]
    fn begin(
        &self,
        request: LocalRequest<'_>,
        message_type: MessageType,
    ) -> Option<LocalCall<'a, WorkerRetry>> {
        self.partitions().check_not_lost(|| self.partition()).ok()?;
        self.node.runtime().router().call_local(&self.route, self.target(message_type.has_key), request)
    }

    fn send_generally(
        &self,
        message: EncodedMessage,
        options: CallOptions,
    ) -> BoxFuture<'a, Result<ReplyBody>> {
        Box::pin(self.address.call(&self.node, Ok(message), options))
    }

    async fn recover(
        &self,
        attempt: LocalCall<'a, WorkerRetry>,
        error: CallError,
        EncodedMessage { id, body, message_type, .. }: EncodedMessage,
        options: CallOptions,
    ) -> Result<ReplyBody> {
        let target = self.target(message_type.has_key);
        let reply =
            self.node.runtime().router().recover_local(attempt, error, target, id, body, options).await;
        self.partitions().check_cause(&reply, || self.partition())?;
        ReplyBody::new(reply, Encoding::Named, message_type.name)
    }

    #[cfg(feature = "testing")]
    fn explore_reply(&self, message: &LocalMessage) -> Option<CallError> {
        let loss = tumen_actors::supervision::Loss::Reply;
        self.node.runtime().router().explore_local(self.target(false), message.id, loss)
    }
}
