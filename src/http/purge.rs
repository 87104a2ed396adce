//! `/cluster/purge`: removes deleted data from the files of all nodes.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;

use super::app::AppState;
use super::error_response::ErrorResponse;
use super::query;
use super::shapes::ClusterPurge;

pub(super) async fn begin(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<Json<ClusterPurge>, ErrorResponse> {
    let has_all_keys = query::flag(&uri, "all_replies")?;
    Ok(Json(app.node.inquiries().purges.begin(has_all_keys).await?))
}

pub(super) async fn status(State(app): State<AppState>) -> Result<Json<ClusterPurge>, ErrorResponse> {
    Ok(Json(app.node.inquiries().purges.status().await?))
}
