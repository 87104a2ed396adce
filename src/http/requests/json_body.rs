//! Reads the JSON bodies of tumen's routes. It accepts a byte-order mark, and rejects a field that looks like a
//! misspelling of a real one, because a request that ignores `dryRun` doesn't do what its client meant. Other unknown
//! fields pass: they may come from another version. The application's routes accept those only if they are empty.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use axum::body::Body;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use tokio::sync::OwnedSemaphorePermit;
use tumen_core::encoding::Encoding;

use super::error_response::ErrorResponse;
use super::spelling::{Spelling, use_instead};
use crate::http::app::{AppState, JSON_LEN_MAX};
use crate::http::workers::kv;
use crate::json::JsonRoute;
use crate::{audit, json, text};

/// Reads the body of an order, whose fields the audit line shows.
pub(crate) async fn read_order(app: &AppState, body: Body) -> Result<CommandBody, ErrorResponse> {
    let (json, permit) = read(app, body, JSON_LEN_MAX, "the request").await?;
    audit::record_body(&json);
    Ok(CommandBody { json, _permit: permit })
}

/// As [`kv::read_body`], but returns UTF-8 without a byte-order mark if the body begins with one.
pub(crate) async fn read(
    app: &AppState,
    body: Body,
    len_max: usize,
    what: &str,
) -> Result<(Bytes, OwnedSemaphorePermit), ErrorResponse> {
    let (bytes, permit) = kv::read_body(app, body, len_max, what).await?;
    let json = without_mark(bytes).map_err(|err| ErrorResponse::bad_request(format!("{what} {err}")))?;
    Ok((json, permit))
}

pub(crate) fn without_mark(bytes: Bytes) -> Result<Bytes, text::TextError> {
    // JSON begins with an ASCII character, and no byte-order mark does.
    if bytes.first().is_none_or(u8::is_ascii) {
        return Ok(bytes);
    }
    Ok(text::decode(&bytes)?.into_owned().into())
}

/// The body of an order.
pub(crate) struct CommandBody {
    pub(crate) json: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl CommandBody {
    /// An error suggests the example.
    pub(crate) fn parse<T: DeserializeOwned>(&self, example: &str) -> Result<T, ErrorResponse> {
        Parser::new().parse(&self.json).map_err(|err| err.suggest(example))
    }
}

/// Parses JSON as a type, from which it takes the real names of the fields at every depth.
pub(crate) struct Parser<T> {
    schema: Value,
    output: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> Parser<T> {
    pub(crate) fn new() -> Self {
        Self { schema: json::schema_of::<T>(), output: PhantomData }
    }

    pub(crate) fn parse(&self, json: &[u8]) -> Result<T, InvalidBody> {
        check_fields(&self.schema, json, Unknown::Any)?;
        Ok(serde_json::from_slice(json)?)
    }
}

/// Why a body is rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidBody {
    #[error("there is no field {name:?}; {advice}")]
    Misspelt { name: String, advice: String },
    #[error("there is no field {0:?}, so its value would be ignored")]
    Ignored(String),
    #[error("in {field}, {reason}")]
    Within { field: String, reason: Box<Self> },
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}

impl InvalidBody {
    fn suggest(&self, example: &str) -> ErrorResponse {
        ErrorResponse::bad_request(format!("the body is invalid ({self}); send for example {example}"))
    }
}

/// The unknown fields that pass, unless they look misspelt.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unknown {
    Any,
    Empty,
}

/// Converts the JSON of a message into its encoding with field names, unless it has a field that would be ignored. The node
/// that runs the handler can't check that, because the conversion drops such fields.
pub(crate) fn read_message(route: &JsonRoute, json: &str) -> Result<Bytes, String> {
    let body = route.read_message(json, Encoding::Named).map_err(|err| err.to_string())?;
    if !route.accepts_extra_fields {
        check_fields(route.schemas()[0], json.as_bytes(), Unknown::Empty).map_err(|err| err.to_string())?;
    }
    Ok(body)
}

/// Looks for unknown fields. It passes JSON of another form than the schema's, because the parser has the better message.
fn check_fields(schema: &Value, json: &[u8], unknown: Unknown) -> Result<(), InvalidBody> {
    let check = |schema: &Value, value: &RawValue| check_fields(schema, value.get().as_bytes(), unknown);
    if let Some(real) = schema["properties"].as_object() {
        return check_object(real, json, unknown);
    }
    if !has_fields(schema) {
        return Ok(());
    }
    if let Some(forms) = schema["anyOf"].as_array() {
        // The name of one variant isn't an unknown field of the others.
        let given = fields_of(json);
        let is_other_variant = |form: &&Value| {
            unknown == Unknown::Empty
                && form["required"][0].as_str().is_some_and(|name| !given.contains_key(name))
        };
        return forms
            .iter()
            .filter(|form| !is_other_variant(form))
            .try_for_each(|form| check_fields(form, json, unknown));
    }
    if let Some(values) = schema.get("additionalProperties") {
        return fields_of(json).into_values().try_for_each(|value| check(values, value));
    }

    let items: Vec<&RawValue> = serde_json::from_slice(json).unwrap_or_default();
    let schema_at = |at: usize| schema.get("items").unwrap_or(&schema["prefixItems"][at]);
    items.into_iter().enumerate().try_for_each(|(at, item)| check(schema_at(at), item))
}

/// Returns whether a schema describes a struct or a variant at any depth.
fn has_fields(schema: &Value) -> bool {
    match schema {
        Value::Object(parts) => parts.contains_key("properties") || parts.values().any(has_fields),
        Value::Array(parts) => parts.iter().any(has_fields),
        _ => false,
    }
}

/// Returns whether JSON is `null`, `false`, zero, an empty text or list, or an object without fields.
fn is_empty(json: &RawValue) -> bool {
    let json = json.get();
    let is_empty_container = json.starts_with(['[', '{']) && json[1..json.len() - 1].trim().is_empty();
    matches!(json, "null" | "false" | "\"\"") || is_empty_container || json.parse() == Ok(0.0_f64)
}

fn check_object(real: &Map<String, Value>, json: &[u8], unknown: Unknown) -> Result<(), InvalidBody> {
    let given = fields_of(json);
    for (name, value) in &given {
        if let Some(schema) = real.get(name) {
            check_fields(schema, value.get().as_bytes(), unknown)
                .map_err(|err| InvalidBody::Within { field: name.clone(), reason: Box::new(err) })?;
            continue;
        }

        let spelling = Spelling::of(name);
        // If the body also has `restart`, the client means something else by `restarts`.
        let is_meant = |it: &&String| {
            spelling.as_ref().is_some_and(|spelling| {
                spelling.is_variant_of(it) || spelling.resembles(it) && !given.contains_key(it.as_str())
            })
        };
        if let Some(meant) = real.keys().find(is_meant) {
            return Err(InvalidBody::Misspelt { name: name.clone(), advice: use_instead(meant) });
        }
        if unknown == Unknown::Empty && !is_empty(value) {
            return Err(InvalidBody::Ignored(name.clone()));
        }
    }
    Ok(())
}

/// Returns the fields of an object, and none for anything else.
pub(crate) fn fields_of(json: &[u8]) -> BTreeMap<String, &RawValue> {
    serde_json::from_slice(json).unwrap_or_default()
}
