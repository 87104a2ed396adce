//! Stores messages from outside a handler, and lists and changes those that fail or are dead.

pub(crate) mod effect_id;
pub(crate) mod effects;
mod projections;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tumen_actors::partitions::router::{CallOptions, Target};
use tumen_core::encoding::Encoding;
use tumen_core::entities::handlers::condition;
use tumen_core::entities::messages::requests::{
    BACKLOG, Backlog, DROP_DELAYED, LIST, LIST_DELAYED, List, Listed, MessageCommand, ORDER, Posted, SEND,
    Search,
};
use tumen_core::entities::messages::{DurableMessage, Number};
use tumen_core::entities::split_id;
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::MessageId;
use tumen_core::{PartitionId, UnixMillis};

pub use self::effects::PendingEffect;
pub use self::projections::ProjectionStatus;
use crate::error::{Error, Result, TypedError};
use crate::json::untyped;
use crate::message::{KeyedContent, decode, encode};
use crate::node::entities::entity_records::EntityClient;
use crate::node::workers::message_names::{MessageSender, Payload, is_unknown_type};
use crate::node::workers::partition_client::PartitionClient;

/// Number of partitions to which requests are sent concurrently.
pub(crate) const CONCURRENCY: usize = 64;
/// Length of the messages in a list without its last one, in bytes.
const LIST_LEN: usize = 4 << 20;
/// Depth of a listed message. A deeper one would keep readers of JSON from parsing the whole list.
const DEPTH_MAX: usize = 64;

/// The durable messages in a cluster that have been sent but not handled yet. The partitions are counted at
/// slightly different times, so a message in flight may be counted twice or not at all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MessageBacklog {
    /// Number of messages that are in flight or waiting for their handler.
    pub waiting: u64,
    /// Total size of the waiting messages, in bytes.
    pub waiting_bytes: u64,
    /// Age of the oldest waiting message, in milliseconds.
    pub oldest_ms: u64,
    /// Number of messages and effects that have failed and are being retried.
    pub failing: u64,
    /// Number of backlogs that are full, and therefore reject further messages.
    pub full: u64,
    /// Number of messages whose delay hasn't expired yet.
    pub delayed: u64,
    /// Number of dead letters.
    pub dead: u64,
    /// `true` if messages have been sent in this cluster.
    pub is_used: bool,
}

/// A message that has failed, is delayed, or is a dead letter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UndeliveredMessage {
    /// The message's id, which operator commands take. A message gets a new id when it becomes a dead letter.
    pub id: String,
    /// The receiver, as `kind/key`.
    pub to: String,
    /// The sender. `None` if the message was sent from outside a handler.
    pub from: Option<String>,
    /// Name of the message's type.
    pub name: String,
    /// A timestamp in milliseconds since 1970: when the message began to wait, when it became a dead letter,
    /// or when its delay expires.
    pub since_unix_ms: u64,
    /// The receiver's last error.
    pub error: String,
    /// If the message is being returned to its sender, the reason why `from` rejected it.
    pub returned: Option<String>,
    /// The message's fields. `null` if they can't be represented as JSON.
    pub message: serde_json::Value,
}

/// The part of a node that posts and lists sent messages.
pub(crate) struct MessageClient {
    partitions: PartitionClient,
    entities: EntityClient,
    sender: Arc<MessageSender>,
}

impl MessageClient {
    pub(crate) const fn new(
        partitions: PartitionClient,
        entities: EntityClient,
        sender: Arc<MessageSender>,
    ) -> Self {
        Self { partitions, entities, sender }
    }

    /// Stores a message in the inbox of its receiver, whose key the caller has checked.
    pub(crate) async fn post(
        &self,
        posted: &Posted<'_>,
        keyed: Option<Box<KeyedContent>>,
        options: CallOptions,
    ) -> Result<()> {
        let key = split_id(posted.to).unwrap_or_default().1.as_bytes();
        let body = encode(posted, Encoding::Positional)
            .map_err(|err| Error::runtime_rejection(format!("the message {err}")))?;
        self.partitions.check_served(|| self.partitions.partition_of(key))?;

        let reply = match keyed {
            None => self.partitions.runtime().router().call(key, SEND, body, options).await,
            Some(keyed) => {
                self.sender
                    .call_keyed(
                        Target::Key(key),
                        Payload { id: SEND, body, encoding: Encoding::Named },
                        keyed,
                        options,
                        None,
                    )
                    .await
                    .0
            }
        };

        self.partitions.check_cause(&reply, || self.partitions.partition_of(key))?;
        match reply {
            Err(err) if is_unknown_type(&err) => Err(Error::runtime_rejection(
                "the entity's primary runs a version of tumen without sent messages; nothing changed; retry after the deploy",
            )),
            reply => Ok(reply.map(drop)?),
        }
    }

    /// Number of messages that wait in an entity's inbox.
    #[cfg(feature = "http")]
    pub(crate) async fn backlog_of(&self, kind: &str, key: &str) -> Result<u64> {
        let count = self.ask_about_messages(
            self.partitions.partition_of(key.as_bytes())?,
            BACKLOG,
            format!("{kind}/{key}").into(),
        );
        Ok(count.await?.unwrap_or(0))
    }

    /// The backlog of each partition.
    pub(crate) async fn backlogs(&self) -> Result<Vec<Backlog>> {
        let ask = |partition| async move {
            Ok(self
                .ask_about_messages::<Backlog>(partition, BACKLOG, Bytes::new())
                .await?
                .unwrap_or_default())
        };
        stream::iter(self.entities.partitions_with_entities()?)
            .map(ask)
            .buffered(CONCURRENCY)
            .try_collect()
            .await
    }

    /// Sends each partition its request, and returns the replies of those that answer.
    pub(crate) async fn ask_each<R: DeserializeOwned>(
        &self,
        request: MessageId,
        bodies: BTreeMap<u32, Bytes>,
    ) -> BTreeMap<u32, R> {
        let ask = |(index, body)| async move {
            let partition = PartitionId::user(index);
            let reply = self.ask_about_messages::<R>(partition, request, body).await;
            let reply =
                reply.inspect_err(|error| tracing::debug!(%partition, %error, "messages not counted"));
            Some((index, reply.ok()??))
        };
        let replies: Vec<_> = stream::iter(bodies).map(ask).buffer_unordered(CONCURRENCY).collect().await;
        replies.into_iter().flatten().collect()
    }

    /// `None`: the primary has a program without entities.
    async fn ask_about_messages<R: DeserializeOwned>(
        &self,
        partition: PartitionId,
        request: MessageId,
        body: Bytes,
    ) -> Result<Option<R>> {
        self.partitions.check_served(|| Ok(partition))?;
        match self
            .partitions
            .runtime()
            .router()
            .call_partition(partition, request, body, self.partitions.call_options())
            .await
        {
            Err(err) if is_unknown_type(&err) => Ok(None),
            reply => decode(&reply?, Encoding::Positional).map(Some).map_err(Error::runtime_rejection),
        }
    }

    pub(crate) async fn list_stored_messages(
        &self,
        are_dead: bool,
        after: &str,
        limit: usize,
    ) -> Result<Vec<UndeliveredMessage>> {
        let after = (!after.is_empty()).then(|| parse_id(after)).transpose()?;
        let mut found = Vec::new();
        let mut len = 0;

        for (index, backlog) in
            (0..).zip(self.backlogs().await?).skip(after.map_or(0, |(first, _)| first as usize))
        {
            let mut after = after.filter(|(first, _)| *first == index).map(|(_, number)| number);
            while (if are_dead { backlog.dead } else { backlog.failing }) > 0
                && found.len() < limit
                && len < LIST_LEN
            {
                let list =
                    List { are_dead, after, limit: u32::try_from(limit - found.len()).unwrap_or(u32::MAX) };
                let body = encode(&list, Encoding::Positional).map_err(Error::runtime_rejection)?;
                let page: Vec<Listed> =
                    self.ask_about_messages(PartitionId::user(index), LIST, body).await?.unwrap_or_default();

                let Some(last) = page.last() else { break };
                after = Some(last.number);
                len += page.iter().map(|listed| listed.sent_message.len()).sum::<usize>();
                found.extend(page.iter().filter_map(|listed| undelivered(index, listed)));
            }
        }
        Ok(found)
    }

    pub(crate) async fn list_delayed(
        &self,
        entity: Option<&str>,
        after: &str,
        limit: usize,
    ) -> Result<Vec<UndeliveredMessage>> {
        entity.map(key_of).transpose()?;
        let after = (!after.is_empty()).then(|| parse_delayed_id(after)).transpose()?;
        let mut found = Vec::new();
        let mut len = 0;

        for (index, backlog) in
            (0..).zip(self.backlogs().await?).skip(after.map_or(0, |(first, _)| first as usize))
        {
            let mut after = after.filter(|(first, _)| *first == index).map(|(_, place)| place);
            while backlog.delayed > 0 && found.len() < limit && len < LIST_LEN {
                let page: Vec<Listed> =
                    self.search(index, LIST_DELAYED, entity, after, limit - found.len()).await?;
                if page.is_empty() {
                    break;
                }
                for listed in page {
                    let message = undelivered(index, &listed)
                        .ok_or_else(|| Error::runtime_rejection("a delayed message cannot be read"))?;
                    let due = message.since_unix_ms;
                    after = Some((UnixMillis(due), listed.number));
                    len += listed.sent_message.len();
                    found.push(UndeliveredMessage { id: format!("{}-{due:x}", message.id), ..message });
                }
            }
        }
        Ok(found)
    }

    /// Sends a [`Search`] to the partition with this index.
    async fn search<R: DeserializeOwned>(
        &self,
        index: u32,
        request: MessageId,
        entity: Option<&str>,
        after: Option<(UnixMillis, Number)>,
        limit: usize,
    ) -> Result<Vec<R>> {
        let search = Search {
            entity: entity.map(String::from),
            after,
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
        };
        let body = encode(&search, Encoding::Positional).map_err(Error::runtime_rejection)?;
        self.ask_about_messages(PartitionId::user(index), request, body).await?.ok_or_else(needs_release)
    }

    pub(crate) async fn send_message_command(&self, id: &str, order: MessageCommand) -> Result<()> {
        let (index, request, body) = match parse_delayed_id(id) {
            Ok((index, place)) if order == MessageCommand::Discard => {
                (index, DROP_DELAYED, encode(&place, Encoding::Positional))
            }
            _ => {
                let (index, number) = parse_id(id)?;
                (index, ORDER, encode(&(number, order), Encoding::Positional))
            }
        };
        let body = body.map_err(Error::runtime_rejection)?;

        let partition = *self
            .entities
            .partitions_with_entities()?
            .get(index as usize)
            .ok_or_else(|| no_such_message(id))?;
        self.partitions.check_served(|| Ok(partition))?;
        match self
            .partitions
            .runtime()
            .router()
            .call_partition(partition, request, body, self.partitions.call_options())
            .await
        {
            Err(err) if RejectReason::of(&err) == Some(RejectReason::NoSuchMessage) => {
                Err(no_such_message(id))
            }
            Err(err) if is_unknown_type(&err) => Err(needs_release()),
            reply => Ok(reply.map(drop)?),
        }
    }
}

fn undelivered(
    partition: u32,
    Listed { number, sent_message: message }: &Listed,
) -> Option<UndeliveredMessage> {
    let message = DurableMessage::decode(message)?;
    let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    Some(UndeliveredMessage {
        id: format!("{partition}-{number}"),
        to: message.to.to_owned(),
        from: text(message.from),
        name: message.name.to_owned(),
        since_unix_ms: message.since.0,
        error: TypedError::readable(&message.read_cause()),
        returned: text(&TypedError::readable(&message.read_rejection())),
        message: parameters_of(&message),
    })
}

/// The fields of a letter's message. `null` if they can't be represented as JSON.
pub(crate) fn parameters_of(message: &DurableMessage<'_>) -> serde_json::Value {
    let json = untyped::to_json(condition::strip(message.body));
    json.ok().filter(|json| depth(json) <= DEPTH_MAX).unwrap_or_default()
}

fn depth(json: &serde_json::Value) -> usize {
    match json {
        serde_json::Value::Array(all) => 1 + all.iter().map(depth).max().unwrap_or(0),
        serde_json::Value::Object(all) => 1 + all.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

fn parse_id(id: &str) -> Result<(u32, Number)> {
    let parse = |(partition, number): (&str, &str)| {
        Some((partition.parse().ok()?, Number(u128::from_str_radix(number, 16).ok()?)))
    };
    id.split_once('-').and_then(parse).ok_or_else(|| no_such_message(id))
}

/// The last part of a delayed message's id is its due time, by which it is stored.
fn parse_delayed_id(id: &str) -> Result<(u32, (UnixMillis, Number))> {
    let parse = |(plain, due): (&str, &str)| {
        let (index, number) = parse_id(plain).ok()?;
        Some((index, (UnixMillis(u64::from_str_radix(due, 16).ok()?), number)))
    };
    id.rsplit_once('-').and_then(parse).ok_or_else(|| no_such_message(id))
}

fn key_of(entity: &str) -> Result<&str> {
    let wrong =
        || Error::invalid(format!("{entity:?} is not an entity; write its kind and key as in cart/7"));
    split_id(entity).map(|(_, key)| key).ok_or_else(wrong)
}

pub(crate) fn needs_release() -> Error {
    Error::runtime_rejection(
        "this needs tumen 0.1.7 or later on all nodes; nothing changed; retry after the upgrade",
    )
}

fn no_such_message(id: &str) -> Error {
    Error::NotFound(format!(
        "there is no message with the id {id:?}, or this command does not apply to it; nothing was changed; list the messages again"
    ))
}
