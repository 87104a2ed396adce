//! `/cluster/limits` and `/cluster/shedding`: an operator's settings for overload.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::Uri;
use serde::Deserialize;

use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::json_body;
use crate::http::workers::calls::segment;
use crate::limits::LimitSettings;

/// Body of `PUT /cluster/limits/{name}`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Resize {
    concurrent: u32,
    per_tenant: Option<u32>,
}

/// Body of `PUT /cluster/shedding`. A misspelt `kind` must not mean the whole cluster.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SetShedding {
    enabled: bool,
    kind: Option<String>,
}

pub(crate) async fn list(State(app): State<AppState>) -> Json<LimitSettings> {
    Json(app.node.admin().limits())
}

pub(crate) async fn resize(
    State(app): State<AppState>,
    uri: Uri,
    body: Body,
) -> Result<Json<LimitSettings>, ErrorResponse> {
    let name = segment(&uri, 2)?;
    let Resize { concurrent, per_tenant } =
        json_body::read_order(&app, body).await?.parse(r#"{"concurrent":40,"per_tenant":10}"#)?;
    app.node.admin().resize_limit(&name, concurrent, per_tenant).await?;
    Ok(Json(app.node.admin().limits()))
}

pub(crate) async fn reset(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<Json<LimitSettings>, ErrorResponse> {
    app.node.admin().reset_limit(&segment(&uri, 2)?).await?;
    Ok(Json(app.node.admin().limits()))
}

pub(crate) async fn set_shedding(
    State(app): State<AppState>,
    body: Body,
) -> Result<Json<LimitSettings>, ErrorResponse> {
    let SetShedding { enabled, kind } =
        json_body::read_order(&app, body).await?.parse(r#"{"enabled":false,"kind":"report"}"#)?;
    app.node.admin().set_shedding(kind.as_deref(), enabled).await?;
    Ok(Json(app.node.admin().limits()))
}
