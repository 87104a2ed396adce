//! Requests that concern only the process of the answering node: `/log-level` reads and changes the log filter, and
//! `POST /reload` reads the files with secrets again.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;

use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::json_body;
use crate::http::shapes;
use crate::logs::{self, Filter, LogError};

pub(crate) async fn log_level() -> Result<Json<shapes::LogLevel>, ErrorResponse> {
    respond(logs::filter())
}

pub(crate) async fn set_log_level(
    State(app): State<AppState>,
    body: Body,
) -> Result<Json<shapes::LogLevel>, ErrorResponse> {
    let request: shapes::SetLogLevel =
        json_body::read_order(&app, body).await?.parse(r#"{"filter":"debug"}"#)?;
    respond(logs::set_filter(&request.filter))
}

pub(crate) async fn reset_log_level() -> Result<Json<shapes::LogLevel>, ErrorResponse> {
    respond(logs::reset_filter())
}

fn respond(filter: Result<Filter, LogError>) -> Result<Json<shapes::LogLevel>, ErrorResponse> {
    match filter {
        Ok(Filter { filter, started_with }) => Ok(Json(shapes::LogLevel { filter, started_with })),
        Err(reason @ LogError::NotOurs) => {
            Err(ErrorResponse::new(StatusCode::NOT_IMPLEMENTED, "log_not_ours", reason.to_string()))
        }
        Err(reason @ LogError::Filter(_)) => Err(ErrorResponse::bad_request(reason.to_string())),
    }
}

pub(crate) async fn reload(State(app): State<AppState>) -> Result<Json<shapes::Reloaded>, ErrorResponse> {
    let done = app.node.admin().reload_secrets().await?;
    let cookies = done.cookies;
    let http_tokens = done.http_tokens;
    let changed = done.changed;
    Ok(Json(shapes::Reloaded { cookies, http_tokens, changed }))
}
