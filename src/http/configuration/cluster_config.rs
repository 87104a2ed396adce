//! `/config/{key}`: the cluster-wide configuration. `GET` returns the JSON as it was stored, with its version as the entity
//! tag. `PUT` and `DELETE` with `If-Match`, and `PUT` with `If-None-Match: *`, change a value only if it is still the one
//! that the client knows.
//!
//! `GET /config?prefix=P` lists the keys that begin with the prefix. With `watch=true` it streams each change of them.
//! `GET /config` alone returns the configuration of the answering node, with the effective settings of the cluster.

use std::convert::Infallible;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Request, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, HeaderMap, HeaderValue, IF_NONE_MATCH};
use axum::http::{StatusCode, Uri};
use axum::response::sse::Event;
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use serde::Serialize;
use serde_json::value::RawValue;
use tumen_actors::node::ConfigFailure;
use tumen_core::ConfigVersion;
use tumen_core::cluster::configuration::{
    ExpectedVersion, Invalid, Json as JsonText, Refused, VALUE_LEN_MAX, Written,
};

use super::settings;
use crate::error::{self, Error};
use crate::http::app::AppState;
use crate::http::health::events::{event_stream, reserve_slot};
use crate::http::requests::condition::Condition;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::json_body;
use crate::http::requests::query;
use crate::http::requests::responses::{contains_tag, tagged_by_content};
use crate::http::shapes::{self, ConfigNews};
use crate::http::workers::kv;
use crate::node::membership::unavailability;
use crate::node::{ConfigEvent, ConfigValue, Subscription};

/// Path before the key.
const PREFIX: &str = "/config/";

/// [`shapes::ConfigEntry`], with the value's numbers as they are stored.
#[derive(Serialize)]
struct ExactEntry {
    key: String,
    version: u64,
    value: Box<RawValue>,
}

/// See [`shapes::ConfigEntries`].
#[derive(Serialize)]
struct ExactEntries {
    values: Vec<ExactEntry>,
    count: usize,
    version: u64,
}

/// See [`ConfigNews::ConfigUpdated`].
#[derive(Serialize)]
struct ExactUpdate {
    event: &'static str,
    version: u64,
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Box<RawValue>>,
}

/// Handles `GET /config`, `GET /config?prefix=P`, and `GET /config?prefix=P&watch=true`.
pub(crate) async fn get_all(
    State(app): State<AppState>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ErrorResponse> {
    match requested_keys(&uri)? {
        None => Ok(tagged_by_content(&headers, &settings::effective_config(&app.node))),
        Some((prefix, false)) => Ok(tagged_by_content(&headers, &entries(&app, &prefix)?)),
        Some((prefix, true)) => watch(app, prefix, &headers),
    }
}

pub(crate) async fn get(
    State(app): State<AppState>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ErrorResponse> {
    let Some(found) = app.node.cluster_config().known_value(&key(&uri)?) else {
        unavailability::check_configuration(app.node.runtime())?;
        return Err(kv::no_value());
    };

    let etag = kv::entity_tag(found.version().0);
    let cache_headers = [(ETAG, etag.clone()), (CACHE_CONTROL, HeaderValue::from_static("no-cache"))];
    if headers.get_all(IF_NONE_MATCH).iter().any(|known| contains_tag(known, &etag)) {
        return Ok((StatusCode::NOT_MODIFIED, cache_headers).into_response());
    }
    let json = HeaderValue::from_static("application/json");
    Ok((cache_headers, [(CONTENT_TYPE, json)], found.json().to_owned()).into_response())
}

pub(crate) async fn put(State(app): State<AppState>, request: Request) -> Result<Response, ErrorResponse> {
    let key = key(request.uri())?;
    let condition = Condition::of(request.headers())?;
    let (body, _permit) = json_body::read(&app, request.into_body(), VALUE_LEN_MAX, "the value").await?;
    let value = parse_json(&body).map_err(|err| Error::from(ConfigFailure::from(err)))?;
    let written = match condition {
        None => app.node.config_client().write(&key, ExpectedVersion::Anything, Some(value)).await?,
        Some(condition) => compare_and_set(&app, &key, &condition, Some(value)).await?,
    };
    Ok(written_response(key, written))
}

pub(crate) async fn delete(
    State(app): State<AppState>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ErrorResponse> {
    let key = key(&uri)?;
    let written = match Condition::of(&headers)? {
        None => app.node.config_client().write(&key, ExpectedVersion::Anything, None).await?,
        Some(Condition::Nothing) => {
            return Err(ErrorResponse::bad_request("DELETE does not support If-None-Match; use If-Match"));
        }
        Some(condition) => compare_and_set(&app, &key, &condition, None).await?,
    };
    if written.changed { Ok(written_response(key, written)) } else { Err(kv::no_value()) }
}

fn written_response(key: String, written: Written) -> Response {
    let version = written.version.0;
    ([(ETAG, kv::entity_tag(version))], Json(shapes::ConfigWritten { key, version })).into_response()
}

/// Reads the body as JSON and keeps its text.
fn parse_json(body: &[u8]) -> Result<JsonText, Invalid> {
    let wrong = Invalid::ValueJson;
    serde_json::from_slice::<serde_json::Value>(body).map_err(|err| wrong(err.to_string()))?;
    let text = std::str::from_utf8(body).map_err(|err| wrong(err.to_string()))?;
    JsonText::new(text.trim())
}

/// Stores a value, or deletes the present one, if the condition holds.
async fn compare_and_set(
    app: &AppState,
    key: &str,
    condition: &Condition,
    value: Option<JsonText>,
) -> error::Result<Written> {
    let (mut expected, mut tries) = match condition {
        Condition::Nothing => (ExpectedVersion::Nothing, 1),
        Condition::Anything => (ExpectedVersion::Something, 1),
        Condition::OneOf(versions) => (ExpectedVersion::Version(ConfigVersion(versions[0])), versions.len()),
    };
    loop {
        let written = app.node.config_client().write(key, expected, value.clone()).await;
        tries -= 1;
        if let Err(Error::ClusterConfig(ConfigFailure::Refused(Refused::Differs { found }))) = &written
            && let ExpectedVersion::Version(version) = expected
            && let Some(other) = condition.also_allows(version.0, found.map(|found| found.0))
            && tries > 0
        {
            expected = ExpectedVersion::Version(ConfigVersion(other));
            continue;
        }
        return written;
    }
}

/// Returns the key, which is the path after the prefix. `%XX` is decoded.
fn key(uri: &Uri) -> Result<String, ErrorResponse> {
    let encoded = uri.path().strip_prefix(PREFIX).unwrap_or_default();
    let bytes = query::percent_decoded(encoded.as_bytes()).ok_or_else(|| {
        ErrorResponse::bad_request("the key contains a % without two hexadecimal digits after it")
    })?;
    String::from_utf8(bytes.to_vec()).map_err(|_| ErrorResponse::bad_request("the key must be UTF-8 text"))
}

/// Returns the prefix of the requested keys, and whether to watch them. `None` if the query does not ask for keys.
fn requested_keys(uri: &Uri) -> Result<Option<(String, bool)>, ErrorResponse> {
    let prefix = query::text(uri, "prefix")?;
    let watches = query::flag(uri, "watch")?;
    Ok(if watches { Some((prefix.unwrap_or_default(), true)) } else { prefix.map(|prefix| (prefix, false)) })
}

fn entry_shape(key: String, value: &ConfigValue) -> ExactEntry {
    ExactEntry { key, version: value.version().0, value: json(value) }
}

fn json(value: &ConfigValue) -> Box<RawValue> {
    crate::json::embedded(value.json().as_bytes())
}

fn watch(app: AppState, prefix: String, headers: &HeaderMap) -> Result<Response, ErrorResponse> {
    let slot = reserve_slot(&app)?;
    let cluster = app.node.snapshot().map(|snapshot| snapshot.cluster.to_string()).unwrap_or_default();
    let changes = match last_event_version(headers, &cluster) {
        Some(last_version) => app.node.config_client().watch_after(prefix, last_version),
        None => app.node.cluster_config().watch(prefix),
    };
    let stopping = app.stopping;
    let cluster = Arc::<str>::from(cluster);
    // The slot becomes free when the stream is dropped.
    let events = stream::unfold((changes, slot), move |(mut changes, slot): (Subscription<_>, _)| {
        let stopping = stopping.clone();
        let cluster = Arc::clone(&cluster);
        async move {
            let event = stopping.run_until_cancelled(changes.next()).await??;
            Some((Ok::<_, Infallible>(sse_event(&cluster, event)), (changes, slot)))
        }
    });
    Ok(event_stream(events))
}

/// Returns the last change that a reconnecting client received. Numbers from another cluster are ignored.
fn last_event_version(headers: &HeaderMap, cluster: &str) -> Option<ConfigVersion> {
    let (of, number) = headers.get("last-event-id")?.to_str().ok()?.split_once('-')?;
    if of != cluster {
        return None;
    }
    number.parse().ok().map(ConfigVersion)
}

fn sse_event(cluster: &str, event: ConfigEvent) -> Event {
    let (sse, event, data) = match event {
        ConfigEvent::Updated { version, key, value } => {
            let sse = Event::default().id(format!("{cluster}-{version}"));
            let event = "config_updated";
            let update = ExactUpdate { event, version: version.0, key, value: value.as_ref().map(json) };
            (sse, event, serde_json::to_string(&update))
        }
        ConfigEvent::Missed { count } => {
            let missed = ConfigNews::Missed { count };
            (Event::default(), missed.name(), serde_json::to_string(&missed))
        }
    };
    sse.event(event).data(data.expect("an event consists of text, numbers and JSON"))
}

/// Handles `GET /config/`, which lists all keys.
pub(crate) async fn list(State(app): State<AppState>, headers: HeaderMap) -> Result<Response, ErrorResponse> {
    Ok(tagged_by_content(&headers, &entries(&app, "")?))
}

fn entries(app: &AppState, prefix: &str) -> error::Result<ExactEntries> {
    let version = app.node.cluster_config().version().0;
    let values: Vec<_> = app
        .node
        .cluster_config()
        .known_values(prefix)
        .into_iter()
        .map(|(key, value)| entry_shape(key, &value))
        .collect();
    if values.is_empty() {
        unavailability::check_configuration(app.node.runtime())?;
    }
    Ok(ExactEntries { count: values.len(), values, version })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_json_is_taken_as_it_stands() {
        assert_eq!(
            parse_json(b" {\"b\": 1, \"a\": [true]}\n").unwrap().as_str(),
            "{\"b\": 1, \"a\": [true]}"
        );
        for wrong in [&b""[..], b"true false", b"{", b"\xff", b"tru", b"NaN"] {
            assert!(matches!(parse_json(wrong), Err(Invalid::ValueJson(_))), "{wrong:?}");
        }
        let long = format!("\"{}\"", "x".repeat(VALUE_LEN_MAX));
        assert_eq!(parse_json(long.as_bytes()), Err(Invalid::ValueLen(long.len())));
    }

    #[test]
    fn keys_and_queries_are_read_as_they_are_meant() {
        let uri = |text: &str| text.parse::<Uri>().unwrap();
        assert_eq!(key(&uri("/config/limits/a%20b")).unwrap(), "limits/a b");
        assert!(key(&uri("/config/%FF")).is_err() && key(&uri("/config/%2")).is_err());
        let wanted = |text| requested_keys(&uri(text)).ok();
        assert_eq!(wanted("/config"), Some(None));
        assert_eq!(wanted("/config?prefix="), Some(Some((String::new(), false))));
        assert_eq!(wanted("/config?prefix=a%2Fb&watch=true"), Some(Some(("a/b".into(), true))));
        assert_eq!(wanted("/config?watch=true"), Some(Some((String::new(), true))));
        assert_eq!(wanted("/config?watch"), None);
    }
}
