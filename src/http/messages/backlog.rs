//! `/cluster/messages`, `/cluster/effects` and `/cluster/projections`: what waits, fails, is delayed or is dead.

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::http::app::AppState;
use crate::http::registry::names::{LIMIT, LIMIT_MAX};
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::query;
use crate::http::shapes::UndeliveredMessages;
use crate::http::workers::calls::segment;
use crate::node::{MessageBacklog, MessageCheck};

#[derive(Default, Deserialize)]
#[serde(default)]
struct ListQuery {
    after: String,
    limit: Option<usize>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct SearchQuery {
    entity: Option<String>,
    after: String,
    limit: Option<usize>,
}

pub(crate) async fn backlog(State(app): State<AppState>) -> Result<Json<MessageBacklog>, ErrorResponse> {
    Ok(Json(app.node.admin().message_backlog().await?))
}

pub(crate) async fn check(State(app): State<AppState>) -> Result<Json<MessageCheck>, ErrorResponse> {
    Ok(Json(app.node.admin().check_messages().await?))
}

pub(crate) async fn failing(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<Json<UndeliveredMessages>, ErrorResponse> {
    let (after, limit) = page(&uri)?;
    Ok(Json(UndeliveredMessages { messages: app.node.admin().failing_messages(&after, limit).await? }))
}

pub(crate) async fn dead(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<Json<UndeliveredMessages>, ErrorResponse> {
    let (after, limit) = page(&uri)?;
    Ok(Json(UndeliveredMessages { messages: app.node.admin().dead_letters(&after, limit).await? }))
}

pub(crate) async fn delayed(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<Json<UndeliveredMessages>, ErrorResponse> {
    let SearchQuery { entity, after, limit } = query::fields(&uri)?;
    let messages = app.node.admin().delayed_messages(entity.as_deref(), &after, checked(limit)?).await?;
    Ok(Json(UndeliveredMessages { messages }))
}

pub(crate) async fn effects(State(app): State<AppState>, uri: Uri) -> Result<Json<Value>, ErrorResponse> {
    let SearchQuery { entity, after, limit } = query::fields(&uri)?;
    let effects = app.node.admin().effects(entity.as_deref(), &after, checked(limit)?).await?;
    Ok(Json(json!({ "effects": effects })))
}

pub(crate) async fn projections(State(app): State<AppState>) -> Result<Json<Value>, ErrorResponse> {
    Ok(Json(json!({ "projections": app.node.admin().projections().await? })))
}

pub(crate) async fn retry(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    app.node.admin().retry_message(&segment(&uri, 2)?).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn retry_afresh(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    app.node.admin().retry_message_afresh(&segment(&uri, 2)?).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn skip(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    app.node.admin().skip_message(&segment(&uri, 2)?).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn discard(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    app.node.admin().drop_message(&segment(&uri, 2)?).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn page(uri: &Uri) -> Result<(String, usize), ErrorResponse> {
    let ListQuery { after, limit } = query::fields(uri)?;
    Ok((after, checked(limit)?))
}

fn checked(limit: Option<usize>) -> Result<usize, ErrorResponse> {
    match limit.unwrap_or(LIMIT) {
        limit @ 1..=LIMIT_MAX => Ok(limit),
        _ => Err(ErrorResponse::bad_request(format!("limit must be a whole number from 1 to {LIMIT_MAX}"))),
    }
}
