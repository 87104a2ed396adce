//! Conversions between JSON and the types of the application, for the HTTP interface, which doesn't know these types.

mod text;
pub(crate) mod untyped;

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tumen_core::Kind;
use tumen_core::encoding::{self, Encoding};

#[cfg(feature = "http")]
pub(crate) use self::text::{compact, embedded};
#[cfg(feature = "entities")]
use crate::collections::entity_copy::EntityCopy;
use crate::error::{Error, Result};
use crate::message::{EncodeError, KeyedContent, Message, decode, decode_message, encode_message};
use crate::schema::{self, Schema};

/// The name of a typed error, and a function that returns the schema of its values.
pub type ErrorSchema = Option<(&'static str, fn() -> Value)>;

/// Converts the JSON arguments of a kind of child into the encoding of its start function, or returns the error.
pub(crate) type ReadArgs = fn(&str) -> Result<Bytes, ArgsError>;

/// Converts the state of an entity into JSON.
#[cfg(feature = "entities")]
pub(crate) type WriteState = fn(EntityCopy) -> Result<Vec<u8>>;
#[cfg(not(feature = "entities"))]
pub(crate) type WriteState = std::convert::Infallible;

/// Why a value can't be converted from or into JSON.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JsonError {
    /// The JSON doesn't match the type.
    #[error(transparent)]
    Text(#[from] serde_json::Error),
    /// The encoded value doesn't match the type.
    #[error(transparent)]
    Binary(#[from] encoding::Error),
    /// The JSON was read, but its value can't be sent.
    #[error(transparent)]
    Unsendable(#[from] EncodeError),
    #[error("its type contains itself through options and newtypes alone, so it has no JSON form")]
    EndlessType,
}

/// The application's part of the HTTP API.
#[derive(Default)]
#[cfg_attr(
    not(any(feature = "entities", feature = "http", feature = "testing")),
    expect(dead_code, reason = "only entities have states and events")
)]
pub(crate) struct JsonInterface {
    pub(crate) routes: Vec<JsonRoute>,
    /// By kind of entity.
    pub(crate) states: BTreeMap<&'static str, WriteState>,
    /// By kind of entity.
    pub(crate) events: BTreeMap<&'static str, JsonEvents>,
}

/// The events of a kind of entity that clients can watch.
#[cfg_attr(
    not(all(feature = "entities", feature = "http")),
    expect(dead_code, reason = "only the routes for entities read it")
)]
pub(crate) struct JsonEvents {
    /// Converts a stored event into JSON.
    pub(crate) write: fn(&[u8]) -> Result<String, JsonError>,
    /// Returns their JSON Schema.
    pub(crate) schema: fn() -> Value,
}

impl JsonEvents {
    #[cfg(feature = "entities")]
    pub(crate) fn of<T: Serialize + DeserializeOwned>(write: fn(&[u8]) -> Result<String, JsonError>) -> Self {
        Self { write, schema: || schema::of::<T>().json }
    }
}

/// The receiver of a route's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Receiver {
    Worker,
    #[cfg_attr(
        not(any(feature = "entities", feature = "http")),
        expect(dead_code, reason = "only entities have such routes")
    )]
    EntityHandler,
    EntityQuery,
    Child,
}

/// A message type that clients can send as JSON.
#[cfg_attr(not(feature = "http"), expect(dead_code, reason = "`#[http]` compiles in every build"))]
pub(crate) struct JsonRoute {
    pub(crate) receiver: Receiver,
    pub(crate) kind: &'static str,
    /// Last segment of the path.
    pub(crate) name: &'static str,
    /// See [`Message::name`].
    pub(crate) message_name: &'static str,
    pub(crate) is_idempotent: bool,
    /// See [`Message::CALL_DEADLINE`].
    pub(crate) deadline: Option<Duration>,
    /// True if the message changes nothing.
    pub(crate) is_query: bool,
    /// True if the reply is a stream. Its JSON and its schema are then those of an item.
    pub(crate) is_stream: bool,
    /// True for a query with `#[waits]`.
    pub(crate) waits: bool,
    /// True if a body may have fields that the message doesn't have.
    pub(crate) accepts_extra_fields: bool,
    read_message: fn(&str, &Schema, Encoding) -> Result<Bytes, JsonError>,
    /// Reads the content of an encoded message, for a call with an idempotency key.
    pub(crate) read_content: fn(Receiver, &[u8], Encoding) -> Result<Box<KeyedContent>>,
    pub(crate) write_reply: fn(&[u8], Encoding) -> Result<Vec<u8>, JsonError>,
    schemas: LazyLock<[Schema; 2]>,
    pub(crate) docs: RouteDocs,
}

/// The description of a route whose message is a method.
#[derive(Default)]
#[cfg_attr(not(feature = "http"), expect(dead_code, reason = "`#[http]` compiles in every build"))]
pub(crate) struct RouteDocs {
    /// The method's doc comment.
    pub(crate) text: &'static str,
    /// Names and doc comments of the parameters that have one.
    pub(crate) parameters: &'static [(&'static str, &'static str)],
    pub(crate) error: ErrorSchema,
}

impl JsonRoute {
    pub(crate) fn of<M: Message>(receiver: Receiver, kind: &'static str, name: &'static str) -> Self {
        Self {
            receiver,
            kind,
            name,
            message_name: M::name(),
            is_idempotent: M::IDEMPOTENT,
            deadline: M::CALL_DEADLINE,
            is_query: receiver == Receiver::EntityQuery,
            is_stream: false,
            waits: false,
            accepts_extra_fields: false,
            read_message: convert::<M>,
            read_content: read_content::<M>,
            write_reply: write_reply::<M::Reply>,
            schemas: LazyLock::new(|| [schema::of::<M>(), schema::of::<M::Reply>()]),
            docs: RouteDocs::default(),
        }
    }

    /// Makes the reply a stream of `T`.
    pub(crate) fn stream<M: Message, T: Serialize + DeserializeOwned>(&mut self) {
        self.is_stream = true;
        self.write_reply = write_reply::<T>;
        self.schemas = LazyLock::new(|| [schema::of::<M>(), schema::of::<T>()]);
    }

    /// Converts the JSON of a message into an encoding.
    #[cfg(feature = "http")]
    pub(crate) fn read_message(&self, json: &str, encoding: Encoding) -> Result<Bytes, JsonError> {
        (self.read_message)(json, &self.schemas[0], encoding)
    }

    /// JSON Schemas of the message and of its reply.
    #[cfg(feature = "http")]
    pub(crate) fn schemas(&self) -> [&Value; 2] {
        self.schemas.each_ref().map(|schema| &schema.json)
    }

    /// First segment of the path.
    pub(crate) const fn root(&self) -> &'static str {
        match self.receiver {
            Receiver::Worker => "workers",
            Receiver::EntityHandler | Receiver::EntityQuery => "entities",
            Receiver::Child => "children",
        }
    }

    pub(crate) fn path(&self) -> String {
        format!("/{}/{}/{{key}}/{}", self.root(), self.kind, self.name)
    }
}

impl JsonInterface {
    /// Returns the routes of the queries of a kind of entity.
    #[cfg(all(feature = "entities", feature = "http"))]
    pub(crate) fn queries_of(&self, kind: &str) -> Vec<&JsonRoute> {
        self.routes
            .iter()
            .filter(|route| route.receiver == Receiver::EntityQuery && route.kind == kind)
            .collect()
    }

    /// Checks that each route has a valid path of its own.
    pub(crate) fn check(&self) -> Result<()> {
        for (at, route) in self.routes.iter().enumerate() {
            let path = route.path();
            Kind::new(route.name)
                .map_err(|err| Error::Registration(format!("the route {path} is invalid: {err}")))?;
            if self.routes[..at].iter().any(|other| other.path() == path) {
                return Err(Error::Registration(format!("the route {path} is registered twice")));
            }
        }
        Ok(())
    }
}

/// True if any crate of the program has turned on serde_json's feature `arbitrary_precision`.
pub(crate) fn has_arbitrary_precision() -> bool {
    serde_json::Number::from_u128(u128::MAX).is_some()
}

/// Returns the JSON Schema of a type.
pub(crate) fn schema_of<T: DeserializeOwned>() -> Value {
    schema::of::<T>().json
}

/// See [`ReadArgs`].
pub(crate) fn read_args<T: DeserializeOwned>(json: &str) -> Result<T, JsonError> {
    read_value(json, &schema::of::<T>())
}

fn read_content<M: Message>(
    receiver: Receiver,
    bytes: &[u8],
    encoding: Encoding,
) -> Result<Box<KeyedContent>> {
    let message = decode_message::<M>(bytes, encoding)?;
    match receiver {
        Receiver::Worker | Receiver::Child => KeyedContent::for_worker(&message, encoding),
        Receiver::EntityHandler | Receiver::EntityQuery => KeyedContent::for_entity(&message),
    }
}

fn write_reply<R: Serialize + DeserializeOwned>(
    bytes: &[u8],
    encoding: Encoding,
) -> Result<Vec<u8>, JsonError> {
    let reply: R = decode(bytes, encoding)?;
    // JSON is a little longer than the encoded reply. A buffer that has to grow would copy a large reply once more.
    untyped::to_vec(&reply, bytes.len() + bytes.len() / 8 + 128)
}

fn convert<M: Message>(json: &str, schema: &Schema, encoding: Encoding) -> Result<Bytes, JsonError> {
    Ok(encode_message(&read_value::<M>(json, schema)?, encoding)?)
}

fn read_value<T: DeserializeOwned>(json: &str, schema: &Schema) -> Result<T, JsonError> {
    if schema.is_endless {
        return Err(JsonError::EndlessType);
    }
    Ok(text::read(json)?)
}

/// Returns the JSON under which a value of the configuration or of the metadata is stored.
///
/// # Errors
/// JSON can't represent the value, or its own type would read it as another one, or not at all.
pub(crate) fn store<T: Serialize + DeserializeOwned>(value: &T) -> Result<String, String> {
    let json = serde_json::to_string(value).map_err(|err| err.to_string())?;
    // Writers accept a deeper nesting than readers.
    serde_json::from_str::<Value>(&json).map_err(|err| err.to_string())?;
    if json.contains("null") {
        let checked = encoding::encode(&value).and_then(|encoded| encoding::check_fits_json(&encoded));
        checked.map_err(|err| err.to_string())?;
    }

    let read: T = serde_json::from_str(&json).map_err(|err| format!("it would not read back: {err}"))?;
    // Another text may have the same meaning, because a hash set has no order.
    if serde_json::to_string(&read).ok().as_ref() != Some(&json) {
        encoding::store(value).map_err(|err| format!("it {err}"))?;
    }
    Ok(json)
}

/// Why the arguments of a child can't be written or read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ArgsError {
    /// The error of [`ArgsWriter::put`](crate::__private::ArgsWriter::put) or [`ArgsReader::take`](crate::__private::ArgsReader::take).
    #[error("{0}")]
    Parameter(String),
    #[error(transparent)]
    Encode(#[from] EncodeError),
    #[error(transparent)]
    Json(#[from] JsonError),
}
