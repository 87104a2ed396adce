//! `/cluster/effects/hold`: pauses effects or all background work, as after a restore, and resumes them.

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use serde_json::{Value, json};
use tumen_core::cluster::backup::restore::Note;

use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::query;

pub(crate) async fn held(State(app): State<AppState>) -> Json<Value> {
    let restores = app.node.restores();
    Json(json!({
        "held": app.node.admin().are_effects_held(),
        "all": restores.note(Note::WorkHeld).is_some(),
        "projections_released": restores.note(Note::ProjectionsReleased).is_some(),
    }))
}

pub(crate) async fn hold(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    if query::flag(&uri, "all")? {
        app.node.admin().hold_all_work().await?;
    } else {
        app.node.admin().hold_effects().await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn release(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    if query::flag(&uri, "projections")? {
        app.node.admin().release_projections().await?;
    } else {
        app.node.admin().release_effects().await?;
    }
    Ok(StatusCode::NO_CONTENT)
}
