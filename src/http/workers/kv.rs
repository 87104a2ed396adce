//! `PUT`, `GET` and `DELETE /kv/{key}`: the stored bytes, without a wrapper.
//!
//! Each value has an entity tag (`ETag`) that no other value of its key ever has. `PUT` and `DELETE` with `If-Match`, and
//! `PUT` with `If-None-Match: *`, change a value only if it is still the one that the client knows. Otherwise the response
//! is 412. `If-Match` accepts `*` or a list of tags. Together with an `Idempotency-Key` it accepts only one tag.
//!
//! Every successful response contains its position in the partition's log (`x-tumen-epoch`, `x-tumen-sequence`). For a write
//! this is its own entry or a later one. For a read it is the last entry that the read saw. A write that is repeated with
//! its `Idempotency-Key` returns the position of the first attempt.

use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, HeaderMap, HeaderName, HeaderValue,
    IF_NONE_MATCH, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::StreamExt;
use tokio::sync::OwnedSemaphorePermit;
use tumen_actors::partitions::router::{CallOptions, IdempotencyKey, key_of_client};
use tumen_core::Epoch;
use tumen_core::partitions::identity::KeyLenError;

use crate::http::app::AppState;
use crate::http::requests::condition::Condition;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::query::{self, percent_decoded};
use crate::http::requests::responses;
use crate::http::server::body_buffer::BodyBuffer;
use crate::message::check_key;
use crate::node::WithPosition;
use crate::worker::Worker;
use crate::worker::kv::{
    CONTENT_TYPE_DEFAULT, CONTENT_TYPE_LEN_MAX, CompareAndSet, Compared, Delete, Get, Kept, Kv, Precondition,
    Put, Stored, VALUE_LEN_MAX, Value,
};

/// Path before the key.
const PREFIX: &str = "/kv/";

/// Headers with the position of a response in the partition's log, and its age.
const EPOCH: HeaderName = HeaderName::from_static("x-tumen-epoch");
const SEQUENCE: HeaderName = HeaderName::from_static("x-tumen-sequence");
const AGE_MS: HeaderName = HeaderName::from_static("x-tumen-age-ms");

/// Header with which the cluster detects that a change is repeated, through any node. It has 1 to 255 bytes. The result of
/// the first attempt is kept for at least an hour. The same key with another change or another body is rejected with 422, as
/// specified by draft-ietf-httpapi-idempotency-key-header.
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Maximum time in which the body of a request must arrive.
const BODY_WITHIN: Duration = Duration::from_secs(30);

pub(crate) async fn put(State(app): State<AppState>, request: Request) -> Result<Response, ErrorResponse> {
    let key = key_in_path(&app, request.uri())?;
    let content_type = requested_content_type(request.headers())?;
    let options = change_options(&app, request.headers())?;
    let condition = Condition::of(request.headers())?;
    let (bytes, permit) = read_body(&app, request.into_body(), VALUE_LEN_MAX, "the value").await?;
    let value = Value { bytes, content_type };
    let (Stored { new, version }, position) = match condition {
        None => split_position(app.node.call_with_position(key.clone(), Put { key, value }, options).await?),
        Some(condition) => match compare_and_set(&app, &key, &condition, Some(value), options).await? {
            (Compared::Stored(stored), position) => (stored, position),
            (Compared::Differs(version), _) => return Err(precondition_failed(version)),
            (Compared::Removed, _) => return Err(no_value()),
        },
    };
    drop(permit);
    let status = if new { StatusCode::CREATED } else { StatusCode::NO_CONTENT };
    Ok((status, position, [(ETAG, entity_tag(version))]).into_response())
}

pub(crate) async fn get(
    State(app): State<AppState>,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, ErrorResponse> {
    let key = key_in_path(&app, &uri)?;
    let (found, position) = match max_age(&uri)? {
        None => {
            let options = app.node.call_options();
            split_position(app.node.call_with_position(key.clone(), Get { key }, options).await?)
        }
        Some(max_age) => {
            let read = app.node.read_replica(key.clone(), Get { key }, max_age).await?;
            let mut position = position_headers(read.epoch, read.sequence);
            let age = u64::try_from(read.age.as_millis()).unwrap_or(u64::MAX);
            position.insert(AGE_MS, HeaderValue::from(age));
            (read.value, position)
        }
    };
    let Some(Kept { value, version }) = found else { return Err(no_value()) };

    let Value { bytes, content_type } = value;
    let content_type =
        HeaderValue::from_str(&content_type).unwrap_or(HeaderValue::from_static(CONTENT_TYPE_DEFAULT));
    let etag = entity_tag(version);
    // These headers keep browsers from running a stored page. Otherwise anyone who may store a value could act in the name
    // of its readers.
    let security_headers = [
        (X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
        (CONTENT_SECURITY_POLICY, HeaderValue::from_static("default-src 'none'; sandbox")),
        (CACHE_CONTROL, HeaderValue::from_static("no-store")),
        (ETAG, etag.clone()),
    ];

    if headers.get_all(IF_NONE_MATCH).iter().any(|known| responses::contains_tag(known, &etag)) {
        return Ok((StatusCode::NOT_MODIFIED, security_headers, position).into_response());
    }
    Ok((security_headers, position, [(CONTENT_TYPE, content_type)], Body::from(bytes)).into_response())
}

pub(crate) async fn delete(
    State(app): State<AppState>,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, ErrorResponse> {
    let key = key_in_path(&app, &uri)?;
    let options = change_options(&app, &headers)?;
    let (existed, position) = match Condition::of(&headers)? {
        None => split_position(app.node.call_with_position(key.clone(), Delete { key }, options).await?),
        Some(Condition::Nothing) => {
            return Err(ErrorResponse::bad_request("DELETE does not support If-None-Match; use If-Match"));
        }
        Some(condition) => match compare_and_set(&app, &key, &condition, None, options).await? {
            (Compared::Differs(version), _) => return Err(precondition_failed(version)),
            (Compared::Stored(_) | Compared::Removed, position) => (true, position),
        },
    };
    if existed { Ok((StatusCode::NO_CONTENT, position).into_response()) } else { Err(no_value()) }
}

/// Splits a reply into its value and the headers with its position.
fn split_position<R>(reply: WithPosition<R>) -> (R, HeaderMap) {
    let WithPosition { value, epoch, sequence } = reply;
    (value, position_headers(epoch, sequence))
}

fn position_headers(epoch: Epoch, sequence: u64) -> HeaderMap {
    let headers = [(EPOCH, HeaderValue::from(epoch.0)), (SEQUENCE, HeaderValue::from(sequence))];
    headers.into_iter().collect()
}

/// Returns the maximum age of the response if any replica may send it: `?read=replica&max_age_ms=200`. Without `max_age_ms`
/// every age is accepted.
fn max_age(uri: &Uri) -> Result<Option<Duration>, ErrorResponse> {
    let replica = match query::text(uri, "read")?.as_deref() {
        None | Some("primary") => false,
        Some("replica") => true,
        Some(_) => return Err(ErrorResponse::bad_request("read must be primary or replica")),
    };
    let max_age = query::parsed(uri, "max_age_ms", "a whole number of milliseconds, such as 200")?;
    let max_age = max_age.map(Duration::from_millis);

    if max_age.is_some() && !replica {
        return Err(ErrorResponse::bad_request(
            "max_age_ms requires read=replica, because the primary always returns the present value",
        ));
    }
    Ok(replica.then(|| max_age.unwrap_or(Duration::MAX)))
}

/// Returns the call options of a change, with its `Idempotency-Key` if it has one.
pub(crate) fn change_options(app: &AppState, headers: &HeaderMap) -> Result<CallOptions, ErrorResponse> {
    let idempotency_key = idempotency_key(headers, |key| IdempotencyKey::new(key))?.map(key_of_client);
    Ok(CallOptions { idempotency_key, ..app.node.call_options() })
}

/// Reads the `Idempotency-Key` of a request with `parse`, if it has one.
pub(crate) fn idempotency_key<K>(
    headers: &HeaderMap,
    parse: fn(&[u8]) -> Result<K, KeyLenError>,
) -> Result<Option<K>, ErrorResponse> {
    let mut keys = headers.get_all(IDEMPOTENCY_KEY).iter();
    let key = keys.next().map(|key| parse(key.as_bytes())).transpose();
    let key = key.map_err(|err| ErrorResponse::bad_request(err.to_string()))?;
    if keys.next().is_some() {
        return Err(ErrorResponse::bad_request("a request can have only one Idempotency-Key"));
    }
    Ok(key)
}

/// Returns the entity tag of a version.
pub(crate) fn entity_tag(version: u64) -> HeaderValue {
    HeaderValue::from_str(&format!("\"{version}\"")).expect("a tag is digits")
}

/// Stores a value, or deletes the present one, if the condition holds. Returns the result and its position in the log.
async fn compare_and_set(
    app: &AppState,
    key: &Bytes,
    condition: &Condition,
    value: Option<Value>,
    options: CallOptions,
) -> Result<(Compared, HeaderMap), ErrorResponse> {
    let (mut expected, mut tries) = match condition {
        Condition::Nothing => (Precondition::Nothing, 1),
        Condition::Anything => (Precondition::Anything, 1),
        // Each attempt would be a different change, and an idempotency key identifies only one.
        Condition::OneOf(versions) if versions.len() > 1 && options.idempotency_key.is_some() => {
            return Err(ErrorResponse::bad_request(
                "with an Idempotency-Key, If-Match accepts only one tag or *",
            ));
        }
        Condition::OneOf(versions) => (Precondition::Version(versions[0]), versions.len()),
    };

    loop {
        let message = CompareAndSet { key: key.clone(), expected, value: value.clone() };
        let (compared, position) =
            split_position(app.node.call_with_position(key.clone(), message, options).await?);
        tries -= 1;
        if let (Compared::Differs(found), Precondition::Version(version)) = (compared, expected)
            && let Some(other) = condition.also_allows(version, found)
            && tries > 0
        {
            expected = Precondition::Version(other);
            continue;
        }
        return Ok((compared, position));
    }
}

fn precondition_failed(version: Option<u64>) -> ErrorResponse {
    let present = version
        .map_or_else(|| "no value".to_owned(), |version| format!("a value with the tag \"{version}\""));
    let message =
        format!("the key has {present}, which is not the expected one; read the key again and retry");
    ErrorResponse::new(StatusCode::PRECONDITION_FAILED, "precondition_failed", message)
}

pub(crate) fn no_value() -> ErrorResponse {
    ErrorResponse::not_found("this key has no value")
}

/// Returns the key, which is the path after the prefix. `%XX` is decoded.
fn key_in_path(app: &AppState, uri: &Uri) -> Result<Bytes, ErrorResponse> {
    if !app.node.hosts(Kv::KIND) {
        return Err(ErrorResponse::not_found("this node does not host kv; add .kv() to its builder"));
    }
    let encoded = uri.path().strip_prefix(PREFIX).unwrap_or_default();
    let key = percent_decoded(encoded.as_bytes());
    let key = key.ok_or_else(|| {
        ErrorResponse::bad_request("the key contains a % without two hexadecimal digits after it")
    })?;
    check_key(&key)?;
    Ok(key)
}

fn requested_content_type(headers: &HeaderMap) -> Result<String, ErrorResponse> {
    let Some(given) = headers.get(CONTENT_TYPE) else { return Ok(CONTENT_TYPE_DEFAULT.to_owned()) };
    match given.to_str() {
        Ok(text) if text.len() <= CONTENT_TYPE_LEN_MAX => Ok(text.to_owned()),
        _ => Err(ErrorResponse::bad_request(format!(
            "the content type must be plain text of at most {CONTENT_TYPE_LEN_MAX} bytes"
        ))),
    }
}

/// Reads the body of a request within limits of length and time. The permit reserves the memory of the body until it is
/// dropped.
pub(crate) async fn read_body(
    app: &AppState,
    body: Body,
    len_max: usize,
    what: &str,
) -> Result<(Bytes, OwnedSemaphorePermit), ErrorResponse> {
    let too_long = || {
        let message = format!("{what} is longer than {len_max} bytes");
        ErrorResponse::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", message)
    };
    // A body with a declared length that is too long is rejected before the client sends it.
    if body.size_hint().lower() > len_max as u64 {
        return Err(too_long());
    }

    let declared_len = body.size_hint().exact().and_then(|len| usize::try_from(len).ok());
    let mut buffer = BodyBuffer::new(&app.bodies, declared_len, len_max)?;
    let reading = async {
        let mut chunks = body.into_data_stream();
        while let Some(chunk) = chunks.next().await {
            let chunk =
                chunk.map_err(|err| ErrorResponse::bad_request(format!("the body cannot be read: {err}")))?;
            if buffer.len() + chunk.len() > len_max {
                return Err(too_long());
            }
            buffer.push(&chunk)?;
        }
        Ok(buffer.finish())
    };

    let timeout_error = || {
        ErrorResponse::new(StatusCode::REQUEST_TIMEOUT, "timeout", "the body did not arrive in time; retry")
    };
    tokio::time::timeout(BODY_WITHIN, reading).await.map_err(|_| timeout_error())?
}
