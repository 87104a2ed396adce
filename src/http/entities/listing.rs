//! `GET /entities` and `GET /state/entities/{kind}`: numbers, keys and states of the stored entities.

use std::convert::Infallible;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::Uri;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use serde_json::{Value, json};

use super::entity_events::with_event_id;
use crate::collections::READ_LEN_MAX;
use crate::http::app::AppState;
use crate::http::registry::names::{LIMIT, LIMIT_MAX};
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::query;
use crate::http::workers::calls::{json_response, segment};
use crate::json::WriteState;

#[derive(Default, Deserialize)]
#[serde(default)]
struct KeysQuery {
    prefix: String,
    after: String,
    limit: Option<usize>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PrefixQuery {
    prefix: String,
}

pub(crate) async fn kinds(State(app): State<AppState>, uri: Uri) -> Result<Json<Value>, ErrorResponse> {
    let PrefixQuery { prefix } = query::fields(&uri)?;
    let mut kinds = Vec::new();
    for kind in app.node.json().states.keys() {
        let count = app.node.entity_client().count_entities(kind, &prefix).await?;
        kinds.push(json!({ "kind": kind, "count": count }));
    }
    Ok(Json(json!({ "kinds": kinds })))
}

pub(crate) async fn keys(State(app): State<AppState>, uri: Uri) -> Result<Json<Value>, ErrorResponse> {
    let (kind, _) = find_kind(&app, &uri, 1)?;
    let KeysQuery { prefix, after, limit } = query::fields(&uri)?;
    let limit = limit.unwrap_or(LIMIT);
    if !(1..=LIMIT_MAX).contains(&limit) {
        return Err(ErrorResponse::bad_request(format!(
            "limit must be a whole number from 1 to {LIMIT_MAX}"
        )));
    }
    let mut keys = app.node.entity_client().entity_keys(&kind, &prefix, &after, limit + 1).await?;
    let more = keys.len() > limit;
    keys.truncate(limit);
    Ok(Json(json!({ "keys": keys, "more": more })))
}

pub(crate) async fn show(State(app): State<AppState>, uri: Uri) -> Result<Response, ErrorResponse> {
    let (kind, write_state) = find_kind(&app, &uri, 1)?;
    let key = segment(&uri, 2)?;
    let copy = app.node.entity_client().entity_copy(&kind, &key, READ_LEN_MAX).await?;
    let copy = copy.ok_or_else(|| ErrorResponse::not_found(format!("no {kind} is stored under this key")))?;
    let last = app.node.json().events.contains_key(&*kind).then(|| copy.last_event());
    Ok(with_event_id(json_response(write_state(copy)?), last))
}

/// Streams one line for each entity, with its state or the reason why it is skipped. The last line is `{"end": COUNT}` or an
/// error, so a client notices a partial export.
pub(crate) async fn export(State(app): State<AppState>, uri: Uri) -> Result<Response, ErrorResponse> {
    let (kind, write_state) = find_kind(&app, &uri, 2)?;
    let PrefixQuery { prefix } = query::fields(&uri)?;

    let lines = stream::unfold(
        Some((app.node.entity_client().entity_records(&kind, &prefix), 0_u64, 0_u64)),
        move |next| async move {
            let (mut records, count, skipped) = next?;
            let (line, next) = match records.next().await {
                Some(Ok(copy)) => match (json!(copy.record.kind_and_key().1), write_state(copy)) {
                    (key, Ok(state)) => (
                        format!("{{\"key\":{key},\"state\":{}}}", String::from_utf8_lossy(&state)),
                        Some((records, count + 1, skipped)),
                    ),
                    (key, Err(reason)) => (
                        json!({ "key": key, "unreadable": reason.to_string() }).to_string(),
                        Some((records, count, skipped + 1)),
                    ),
                },
                Some(Err(reason)) => (
                    json!(crate::http::shapes::ErrorBody::unchanged(reason.code(), reason.to_string()))
                        .to_string(),
                    None,
                ),
                None if skipped == 0 => (json!({ "end": count }).to_string(), None),
                None => (json!({ "end": count, "skipped": skipped }).to_string(), None),
            };
            Some((Ok::<_, Infallible>(line + "\n"), next))
        },
    );

    Ok(([(CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(lines)).into_response())
}

fn find_kind(app: &AppState, uri: &Uri, nth: usize) -> Result<(String, WriteState), ErrorResponse> {
    let kind = segment(uri, nth)?;
    match app.node.json().states.get(&*kind) {
        Some(write_state) => Ok((kind, *write_state)),
        None => Err(ErrorResponse::not_found(format!(
            "there is no kind of entity {kind:?}; GET /entities lists the kinds"
        ))),
    }
}
