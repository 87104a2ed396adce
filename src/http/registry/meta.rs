//! `GET`, `PUT` and `DELETE /meta/{key}`: the metadata of the cluster, as JSON. Its keys are separate from the names in the
//! registry.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::Response;
use serde::Serialize;
use serde_json::value::RawValue;
use tumen_core::names::registry::directory::VALUE_LEN_MAX;
use tumen_core::names::{self, Name};

use super::names::{list_query, name_in_path};
use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::json_body;
use crate::http::requests::responses::tagged_by_content;
use crate::json;
use crate::node::membership::unavailability;
use crate::text::text_of;

/// [`shapes::Meta`](crate::http::shapes::Meta), with the value's numbers as they are stored.
#[derive(Serialize)]
pub(crate) struct ExactMeta {
    key: String,
    number: u64,
    value: Box<RawValue>,
}

/// See [`shapes::AllMeta`](crate::http::shapes::AllMeta).
#[derive(Serialize)]
struct AllMeta {
    meta: Vec<ExactMeta>,
    count: usize,
    more: bool,
}

pub(crate) async fn list(
    State(app): State<AppState>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ErrorResponse> {
    let (prefix, limit) = list_query(&uri)?;
    let found = app.node.names().select_meta(&prefix, limit + 1);
    if found.is_empty() {
        unavailability::check_all_names(app.node.runtime())?;
    }

    let more = found.len() > limit;
    let meta: Vec<_> = found.iter().take(limit).map(|(key, meta)| meta_shape(&app, key, meta)).collect();
    Ok(tagged_by_content(&headers, &AllMeta { count: meta.len(), meta, more }))
}

pub(crate) async fn show(State(app): State<AppState>, uri: Uri) -> Result<Json<ExactMeta>, ErrorResponse> {
    let key = name_in_path(&uri)?;
    let Some(meta) = app.node.names().meta(&key) else {
        unavailability::check_name(app.node.runtime(), &key)?;
        return Err(no_metadata(&key));
    };
    Ok(Json(meta_shape(&app, &key, &meta)))
}

pub(crate) async fn put(
    State(app): State<AppState>,
    uri: Uri,
    body: Body,
) -> Result<Json<ExactMeta>, ErrorResponse> {
    let key = name_in_path(&uri)?;
    let (body, _permit) = json_body::read(&app, body, VALUE_LEN_MAX, "the metadata").await?;
    let value = json::compact(&body).map_err(|err| {
        ErrorResponse::bad_request(format!("metadata must be JSON, such as \"text\" or 7: {err}"))
    })?;
    let number = app.node.put_meta(key.as_bytes(), &value).await?.0;
    Ok(Json(ExactMeta { key: text_of(key.as_bytes()), number, value }))
}

pub(crate) async fn delete(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    let key = name_in_path(&uri)?;
    if app.node.delete_meta(key.as_bytes()).await? {
        Ok(StatusCode::NO_CONTENT)
    } else {
        Err(no_metadata(&key))
    }
}

fn meta_shape(app: &AppState, key: &Name, names::Meta { number, value }: &names::Meta) -> ExactMeta {
    // A value that was not stored over HTTP may contain other bytes than JSON.
    let number = number.0 + app.node.runtime().lease_guard().restore_pause().number_floor();
    ExactMeta { key: text_of(key.as_bytes()), number, value: json::embedded(value) }
}

fn no_metadata(key: &Name) -> ErrorResponse {
    ErrorResponse::not_found(format!("there is no metadata under {key}"))
}
