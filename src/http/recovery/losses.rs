//! Routes that preview and accept the loss of a partition, and acknowledge a power cut.

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use tumen_core::PartitionId;

use crate::http::app::{AppState, no_snapshot};
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::responses;
use crate::http::shapes::{LossPreview, LossReport, PartitionIds};
use crate::node::Partition;
use crate::node::workers::partition::partition_name;

pub(crate) async fn list(State(app): State<AppState>) -> Result<Json<PartitionIds>, ErrorResponse> {
    Ok(ids(&app, &app.node.admin().partitions_with_losses().await?))
}

pub(crate) async fn preview(
    State(app): State<AppState>,
    id: Result<Path<String>, PathRejection>,
) -> Result<Json<LossPreview>, ErrorResponse> {
    let partition = find(&app, id)?;
    Ok(Json(app.node.admin().preview_loss(partition.id).await?))
}

pub(crate) async fn accept(
    State(app): State<AppState>,
    id: Result<Path<String>, PathRejection>,
) -> Result<Json<LossReport>, ErrorResponse> {
    let partition = find(&app, id)?;
    let given_up = app.node.admin().abandon(partition.id).await?;
    let mut accepted = responses::loss_accepted(partition.name, &given_up.replicas);
    // A partition that gives up rows keeps its replicas, even if its primary has not reported them.
    accepted.empty &= given_up.rows.is_empty();
    Ok(Json(LossReport { accepted, given_up_rows: given_up.rows }))
}

pub(crate) async fn acknowledge(State(app): State<AppState>) -> Result<Json<PartitionIds>, ErrorResponse> {
    Ok(ids(&app, &app.node.admin().acknowledge_power_cut().await?))
}

fn find(app: &AppState, id: Result<Path<String>, PathRejection>) -> Result<Partition, ErrorResponse> {
    let Path(id) = id.map_err(|err| ErrorResponse::bad_request(err.body_text()))?;
    let known = app.node.cluster().view().ok_or_else(no_snapshot)?;
    Ok(Partition::or_directory(known.view(), &id)?)
}

fn ids(app: &AppState, partitions: &[PartitionId]) -> Json<PartitionIds> {
    let snapshot = app.node.snapshot();
    Json(PartitionIds {
        partitions: partitions.iter().map(|id| partition_name(snapshot.as_deref(), *id)).collect(),
    })
}
