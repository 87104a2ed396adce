//! `/cluster/set-aside`: the data that nodes stopped using although it had no durable replacement.

pub(crate) mod streams;

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use tumen_actors::replication::offline::RestoreMark;

use crate::http::app::{AppState, no_snapshot, node_name};
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::query;
use crate::http::shapes::SetAsideList;
use crate::http::workers::calls::segment;
use crate::reports::set_aside::SetAsideRemoval;

pub(crate) async fn list(State(app): State<AppState>) -> Json<SetAsideList> {
    Json(app.node.set_aside().list().await)
}

pub(crate) async fn mark_restored(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<StatusCode, ErrorResponse> {
    let node = node_name(&segment(&uri, 2)?)?;
    let name = segment(&uri, 3)?;
    let snapshot = app.node.snapshot().ok_or_else(no_snapshot)?;
    let mark = RestoreMark::new(&snapshot, query::flag(&uri, "older_rows")?);
    app.node.set_aside().mark(&node, name.clone(), mark).await.map_err(|err| {
        let message = format!("{node} may not have marked {name:?} as restored: {err}");
        ErrorResponse::new(StatusCode::SERVICE_UNAVAILABLE, "not_marked", message).after_partial_change()
    })?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn remove(
    State(app): State<AppState>,
    path: Result<Path<(String, String)>, PathRejection>,
) -> Result<StatusCode, ErrorResponse> {
    let Path((node, name)) = path.map_err(|reason| ErrorResponse::bad_request(reason.body_text()))?;
    let node = node_name(&node)?;
    if !app.node.live_nodes().contains(&node) {
        return Err(ErrorResponse::not_found(format!("no live node is named {node}")));
    }
    let reason = match app.node.set_aside().remove(&node, &name).await {
        Some(SetAsideRemoval::Removed) => return Ok(StatusCode::NO_CONTENT),
        Some(SetAsideRemoval::Unknown) => {
            return Err(ErrorResponse::not_found(format!(
                "{node} has set nothing aside under the name {name:?}"
            )));
        }
        Some(SetAsideRemoval::Failed(reason)) => reason,
        None => "it did not answer, or runs a version before 0.1.6".to_owned(),
    };
    let message = format!(
        "{node} may have removed only a part of {name:?}: {reason}; `tumen set-aside list` shows what is left"
    );
    Err(ErrorResponse::new(StatusCode::SERVICE_UNAVAILABLE, "not_removed", message).after_partial_change())
}
