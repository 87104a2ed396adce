//! `/cluster/shards`: lists, pauses, resizes and removes sets of shards. Applications may have `/shards` for routes of their own.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use serde::Deserialize;

use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::json_body;
use crate::http::shapes::{ShardSets, ShardsPurged};
use crate::http::workers::calls::segment;
use crate::node::membership::unavailability;
use crate::shards::ShardSet;

pub(crate) async fn list(State(app): State<AppState>) -> Result<Json<ShardSets>, ErrorResponse> {
    let sets = app.node.admin().shard_sets();
    if sets.is_empty() {
        unavailability::check_all_names(app.node.runtime())?;
    }
    Ok(Json(ShardSets { sets }))
}

pub(crate) async fn show(State(app): State<AppState>, uri: Uri) -> Result<Json<ShardSet>, ErrorResponse> {
    let name = segment(&uri, 2)?;
    let Some(set) = app.node.admin().shard_set(&name) else {
        unavailability::check_all_names(app.node.runtime())?;
        return Err(ErrorResponse::not_found(format!(
            "there is no set of shards {name:?}; `tumen shards` lists them"
        )));
    };
    Ok(Json(set))
}

pub(crate) async fn resize(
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

pub(crate) async fn pause(State(app): State<AppState>, uri: Uri) -> Result<Json<ShardSet>, ErrorResponse> {
    Ok(Json(app.node.admin().pause_shards(segment(&uri, 2)?).await?))
}

pub(crate) async fn resume(State(app): State<AppState>, uri: Uri) -> Result<Json<ShardSet>, ErrorResponse> {
    Ok(Json(app.node.admin().resume_shards(segment(&uri, 2)?).await?))
}

pub(crate) async fn purge(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<Json<ShardsPurged>, ErrorResponse> {
    let purged = app.node.admin().purge_shards(segment(&uri, 2)?).await?;
    Ok(Json(ShardsPurged { purged }))
}

pub(crate) async fn remove(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    app.node.admin().remove_shard_set(segment(&uri, 2)?).await?;
    Ok(StatusCode::NO_CONTENT)
}
