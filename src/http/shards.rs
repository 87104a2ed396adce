//! `/cluster/shards`: lists, pauses, resizes and removes sets of shards. Applications may have `/shards` for routes of their own.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use serde::Deserialize;

use super::app::AppState;
use super::error_response::ErrorResponse;
use super::json_body;
use super::messages::segment;
use super::shapes::{ShardSets, ShardsPurged};
use crate::node::knowledge;
use crate::shards::ShardSet;

pub(super) async fn list(State(app): State<AppState>) -> Result<Json<ShardSets>, ErrorResponse> {
    let sets = app.node.admin().shard_sets();
    if sets.is_empty() {
        knowledge::check_all_names(app.node.runtime())?;
    }
    Ok(Json(ShardSets { sets }))
}

pub(super) async fn show(State(app): State<AppState>, uri: Uri) -> Result<Json<ShardSet>, ErrorResponse> {
    let name = segment(&uri, 2)?;
    let Some(set) = app.node.admin().shard_set(&name) else {
        knowledge::check_all_names(app.node.runtime())?;
        return Err(ErrorResponse::not_found(format!(
            "there is no set of shards {name:?}; `tumen shards` lists them"
        )));
    };
    Ok(Json(set))
}

pub(super) async fn resize(
    State(app): State<AppState>,
    uri: Uri,
    body: Body,
) -> Result<Json<ShardSet>, ErrorResponse> {
    #[derive(Deserialize)]
    struct Resize {
        count: u32,
    }
    let name = segment(&uri, 2)?;
    let Resize { count } = json_body::read_order(&app, body).await?.parse(r#"{"count":16}"#)?;
    Ok(Json(app.node.admin().resize(name, count).await?))
}

pub(super) async fn pause(State(app): State<AppState>, uri: Uri) -> Result<Json<ShardSet>, ErrorResponse> {
    Ok(Json(app.node.admin().pause_shards(segment(&uri, 2)?).await?))
}

pub(super) async fn resume(State(app): State<AppState>, uri: Uri) -> Result<Json<ShardSet>, ErrorResponse> {
    Ok(Json(app.node.admin().resume_shards(segment(&uri, 2)?).await?))
}

pub(super) async fn purge(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<Json<ShardsPurged>, ErrorResponse> {
    let purged = app.node.admin().purge_shards(segment(&uri, 2)?).await?;
    Ok(Json(ShardsPurged { purged }))
}

pub(super) async fn remove(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    app.node.admin().remove_shard_set(segment(&uri, 2)?).await?;
    Ok(StatusCode::NO_CONTENT)
}
