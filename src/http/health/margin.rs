//! `GET /cluster/margin` and `GET /cluster/ok-to-stop`: what the cluster can lose.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use serde::Deserialize;
use tumen_core::cluster::health::margin::{Margin, StopCheck};

use crate::http::app::{AppState, node_name};
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::query;

/// Query of `GET /cluster/ok-to-stop`.
#[derive(Deserialize)]
pub(crate) struct StopQuery {
    /// Names, separated by commas.
    nodes: Option<String>,
    zone: Option<String>,
}

pub(crate) async fn show(State(app): State<AppState>) -> Result<Json<Margin>, ErrorResponse> {
    Ok(Json(app.node.admin().margin().await?))
}

pub(crate) async fn ok_to_stop(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<Json<StopCheck>, ErrorResponse> {
    let query: StopQuery = query::fields(&uri)?;
    match (query.nodes, query.zone) {
        (Some(nodes), None) => {
            let nodes = nodes.split(',').map(node_name).collect::<Result<Vec<_>, _>>()?;
            Ok(Json(app.node.admin().ok_to_stop(&nodes).await?))
        }
        (None, Some(zone)) => Ok(Json(app.node.admin().ok_to_stop_zone(&zone).await?)),
        _ => Err(ErrorResponse::bad_request("pass either nodes=NAME,NAME or zone=ZONE")),
    }
}
