//! `/cluster/purge`: removes deleted data from the files of all nodes.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;

use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::query;
use crate::http::shapes::ClusterPurge;

pub(crate) async fn begin(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<Json<ClusterPurge>, ErrorResponse> {
    let has_all_keys = query::flag(&uri, "all_replies")?;
    Ok(Json(app.node.purges().begin(has_all_keys).await?))
}

pub(crate) async fn status(State(app): State<AppState>) -> Result<Json<ClusterPurge>, ErrorResponse> {
    Ok(Json(app.node.purges().status().await?))
}
