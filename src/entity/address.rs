//! Requests to one entity. Nothing here knows the types of entity and message, so users compile it once.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tumen_actors::partitions::router::{CallOptions, Target};
use tumen_core::encoding::Encoding;
use tumen_core::entities::handlers::condition::Condition;
use tumen_core::entities::requests::{CALL, Envelope, QUERY};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::{MessageId, Reply};
use tumen_core::wire::stable_hash;

use crate::error::{Error, Result};
use crate::message::{KeyedContent, NamedMessage, named_body};
use crate::node::{Node, Payload, ReplicaRead, ReplyBody, call_instead, is_unknown_type, with_message_name};

/// The key of an entity, and the node through which to reach it.
#[derive(Clone)]
pub(super) struct EntityAddress {
    pub(super) node: Node,
    /// UTF-8. A short key is inline, which saves each call a cache miss.
    key: SmallVec<u8, 24>,
    pub(super) condition: Condition,
    /// Time for which its calls wait.
    pub(super) within: Duration,
}

/// A request that is not sent yet.
pub(super) struct Request {
    envelope: Bytes,
    keyed: Option<Box<KeyedContent>>,
    /// The content of a query with an idempotency key. The key counts only where the query is a handler.
    keyed_query: Option<Box<KeyedContent>>,
}

/// The box keeps the future of a call small.
type Prepared = Result<Request, Box<Error>>;

impl EntityAddress {
    #[inline]
    pub(super) fn new(node: &Node, key: &str, condition: Condition) -> Self {
        Self { node: node.clone(), key: key.as_bytes().into(), condition, within: node.call_options().within }
    }

    #[inline]
    pub(super) fn key(&self) -> &str {
        std::str::from_utf8(&self.key).unwrap_or_default()
    }

    #[inline]
    pub(super) fn options(&self) -> CallOptions {
        CallOptions { within: self.within, ..CallOptions::default() }
    }

    /// Encodes a `CALL` or a `QUERY`.
    pub(super) fn prepare(
        &self,
        kind: &str,
        request: MessageId,
        message: &dyn NamedMessage,
        has_idempotency_key: bool,
    ) -> Prepared {
        let envelope = self.envelope(kind, message)?;
        let mut content = has_idempotency_key.then(|| KeyedContent::for_entity(message)).transpose()?;
        let keyed = if request == CALL { content.take() } else { None };
        Ok(Request { envelope, keyed, keyed_query: content })
    }

    #[inline]
    pub(super) fn envelope(&self, kind: &str, message: &dyn NamedMessage) -> Result<Bytes> {
        let key = self.key();
        self.node.entity_client().check_entity(kind, key)?;
        let name = message.message_type().name;
        let id = self.node.message_sender().message_id(name, Encoding::Named);

        let body = named_body(&|buffer| {
            Envelope::begin(kind, key, id, buffer);
            self.condition.write(buffer);
            message.write_named(buffer)
        });
        let mut body =
            body.map_err(|err| Error::invalid(format!("the message {name:?} cannot be encoded: {err}")))?;
        self.node.message_sender().outgoing().charge_body(&mut body, || stable_hash(key.as_bytes()))?;
        Ok(body)
    }

    /// Sends a request to the primary.
    #[inline]
    #[expect(clippy::manual_async_fn, reason = "an `async fn` would store its arguments twice")]
    pub(super) fn send(
        &self,
        request: MessageId,
        message_name: &'static str,
        prepared: Prepared,
        mut options: CallOptions,
    ) -> impl Future<Output = Result<ReplyBody>> + Send {
        async move {
            let node = &self.node;
            let key = &*self.key;
            let Request { envelope, keyed, keyed_query } = prepared.map_err(|error| *error)?;
            node.partition_client().check_served(|| node.partition_client().partition_of(key))?;
            node.partition_client().inherit(&mut options)?;

            let query = (request == QUERY).then(|| envelope.clone());
            let first = || CallOptions {
                idempotency_key: if request == CALL { options.idempotency_key } else { None },
                ..options
            };
            let mut reply = match keyed {
                Some(keyed) => {
                    let payload = Payload { id: request, body: envelope, encoding: Encoding::Named };
                    node.message_sender().call_keyed(Target::Key(key), payload, keyed, first(), None).await.0
                }
                None => node.runtime().router().call(key, request, envelope, first()).await,
            };

            if let Some(query) = query
                && reply.as_ref().is_err_and(is_unknown_type)
            {
                reply = call_instead(node, query, keyed_query, options, None).await.unwrap_or(reply);
            }

            check_understood(self.condition, &reply)?;
            node.partition_client().check_cause(&reply, || node.partition_client().partition_of(key))?;
            ReplyBody::new(reply, Encoding::Named, message_name)
        }
    }

    /// Sends a query to a replica that is at most `max_age` old.
    pub(super) async fn read_replica(
        &self,
        message_name: &'static str,
        prepared: Prepared,
        max_age: Duration,
    ) -> Result<ReplicaRead<ReplyBody>> {
        let node = &self.node;
        node.partition_client().check_not_restoring()?;
        let Request { envelope, .. } = prepared.map_err(|error| *error)?;

        let read = node
            .runtime()
            .replica_reads()
            .read(&self.key, QUERY, envelope.clone(), max_age, self.within)
            .await;

        let above_floor = |epoch| node.runtime().lease_guard().restore_pause().above_floor(epoch);
        if read.as_ref().is_err_and(is_unknown_type) {
            let position = Mutex::default();
            if let Some(reply) = call_instead(node, envelope, None, self.options(), Some(&position)).await {
                let value = ReplyBody::new(reply, Encoding::Named, message_name)?;
                let LogPosition { epoch, sequence } = position.into_inner();
                return Ok(ReplicaRead { value, epoch: above_floor(epoch), sequence, age: Duration::ZERO });
            }
        }

        let read = read.map_err(|failure| with_message_name(failure, message_name))?;
        let value = ReplyBody::new(Ok(read.body), Encoding::Named, message_name)?;
        Ok(ReplicaRead {
            value,
            epoch: above_floor(read.position.epoch),
            sequence: read.position.sequence,
            age: read.age,
        })
    }
}

/// Explains the rejection by a primary that may not know conditions.
#[inline]
pub(crate) fn check_understood(condition: Condition, reply: &Reply) -> Result<()> {
    match reply {
        Err(err)
            if condition == Condition::IfExists
                && RejectReason::of(err) == Some(RejectReason::UnreadableMessage) =>
        {
            Err(Error::runtime_rejection(format!(
                "a call that must not create its entity needs a primary with tumen 0.1.7 or later that can read the message; \
                 retry after the deploy ({err})"
            )))
        }
        _ => Ok(()),
    }
}
