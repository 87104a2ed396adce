//! Reads the JSON bodies of tumen's routes. It accepts a byte-order mark, and rejects a field that looks like a
//! misspelling of a real one, because a request that ignores `dryRun` doesn't do what its client meant. Other unknown
//! fields pass: they may come from another version.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use axum::body::Body;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use tokio::sync::OwnedSemaphorePermit;

use super::error_response::ErrorResponse;
use super::spelling::{Spelling, use_instead};
use crate::http::app::{AppState, JSON_LEN_MAX};
use crate::http::workers::kv;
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
        check_fields(&self.schema, json)?;
        Ok(serde_json::from_slice(json)?)
    }
}

/// Why a body is rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidBody {
    #[error("there is no field {name:?}; {advice}")]
    Misspelt { name: String, advice: String },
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

/// Looks for misspelt fields. It passes JSON of another form than the schema's, because the parser has the better message.
fn check_fields(schema: &Value, json: &[u8]) -> Result<(), InvalidBody> {
    if let Some(real) = schema["properties"].as_object() {
        return check_object(real, json);
    }
    if let Some(forms) = schema["anyOf"].as_array() {
        return forms.iter().try_for_each(|form| check_fields(form, json));
    }
    if schema["items"].is_object() {
        let items: Vec<&RawValue> = serde_json::from_slice(json).unwrap_or_default();
        return items.iter().try_for_each(|item| check_fields(&schema["items"], item.get().as_bytes()));
    }
    Ok(())
}

fn check_object(real: &Map<String, Value>, json: &[u8]) -> Result<(), InvalidBody> {
    let given = fields_of(json);
    for (name, value) in &given {
        if let Some(schema) = real.get(name) {
            check_fields(schema, value.get().as_bytes())
                .map_err(|err| InvalidBody::Within { field: name.clone(), reason: Box::new(err) })?;
            continue;
        }

        let Some(spelling) = Spelling::of(name) else { continue };
        // If the body also has `restart`, the client means something else by `restarts`.
        let is_meant = |it: &&String| {
            spelling.is_variant_of(it) || spelling.resembles(it) && !given.contains_key(it.as_str())
        };
        if let Some(meant) = real.keys().find(is_meant) {
            return Err(InvalidBody::Misspelt { name: name.clone(), advice: use_instead(meant) });
        }
    }
    Ok(())
}

/// Returns the fields of an object, and none for anything else.
pub(crate) fn fields_of(json: &[u8]) -> BTreeMap<String, &RawValue> {
    serde_json::from_slice(json).unwrap_or_default()
}
