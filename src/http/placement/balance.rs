//! `/balance`: the load of the nodes, the preview of a rebalance, and pins.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use tumen_core::NodeName;

use crate::http::app::{AppState, no_snapshot};
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::json_body;
use crate::node::Partition;
use crate::reports::balance::LoadBalance;

/// Body of `POST /balance/pins`, and the response.
#[derive(Serialize, Deserialize)]
pub(crate) struct Pin {
    child: Option<String>,
    partition: Option<String>,
    node: NodeName,
}

pub(crate) async fn load(State(app): State<AppState>) -> Result<Json<LoadBalance>, ErrorResponse> {
    Ok(Json(app.node.admin().load_balance().await?))
}

pub(crate) async fn preview(State(app): State<AppState>) -> Result<Json<LoadBalance>, ErrorResponse> {
    Ok(Json(app.node.admin().preview_rebalance().await?))
}

pub(crate) async fn pin(
    State(app): State<AppState>,
    body: Body,
) -> Result<(StatusCode, Json<Pin>), ErrorResponse> {
    let pin: Pin =
        json_body::read_order(&app, body).await?.parse(r#"{"child":"billing","node":"node-2"}"#)?;
    match (&pin.child, &pin.partition) {
        (Some(child), None) => app.node.admin().move_child_to(child, &pin.node).await?,
        (None, Some(partition)) => {
            let known = app.node.cluster().view().ok_or_else(no_snapshot)?;
            let id = Partition::named(known.view(), partition)?.id;
            app.node.admin().move_primary_to(id, &pin.node).await?;
        }
        _ => return Err(ErrorResponse::bad_request("the body must have either \"child\" or \"partition\"")),
    }
    Ok((StatusCode::ACCEPTED, Json(pin)))
}

pub(crate) async fn unpin_all(State(app): State<AppState>) -> Result<StatusCode, ErrorResponse> {
    app.node.admin().unpin_all().await?;
    Ok(StatusCode::NO_CONTENT)
}
