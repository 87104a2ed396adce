//! `GET /moves` lists the transfers of replicas. `POST /partitions/full-sync` and `POST /partitions/{id}/push` bring
//! replicas up to date and compare them.

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use serde::Serialize;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::partitions::replica_check::{CopyReport, PartitionReport};
use tumen_core::partitions::transfers::messages::Shown;
use tumen_core::partitions::transfers::progress::CatchUp;

use crate::http::app::{AppState, no_snapshot};
use crate::http::requests::error_response::ErrorResponse;
use crate::http::shapes;
use crate::node::workers::partition::partition_name;
use crate::node::{Partition, ReplicaComparison};

/// Response to `GET /moves`.
#[derive(Serialize)]
pub(crate) struct MovesWithProgress {
    #[serde(flatten)]
    moves: shapes::Moves,
    #[serde(flatten)]
    progress: shapes::CatchingUp,
}

pub(crate) async fn list(State(app): State<AppState>) -> Json<MovesWithProgress> {
    let snapshot = app.node.snapshot();
    let ((moves, missing), catch_ups) =
        tokio::join!(app.node.admin().moves(), app.node.cluster().catch_ups());
    let moves: Vec<_> = moves.iter().map(|transfer| transfer_shape(snapshot.as_deref(), transfer)).collect();
    let unreachable = missing.iter().map(ToString::to_string).collect();
    Json(MovesWithProgress {
        moves: shapes::Moves { count: moves.len(), moves, unreachable },
        progress: shapes::CatchingUp { catching_up: catch_ups.iter().map(catch_up_shape).collect() },
    })
}

pub(crate) async fn full_sync(State(app): State<AppState>) -> Result<Json<shapes::FullSync>, ErrorResponse> {
    let snapshot = app.node.snapshot();
    Ok(Json(comparison_shape(snapshot.as_deref(), app.node.admin().full_sync_everywhere().await?)))
}

pub(crate) async fn push(
    State(app): State<AppState>,
    id: Result<Path<String>, PathRejection>,
) -> Result<Json<shapes::FullSync>, ErrorResponse> {
    let Path(id) = id.map_err(|err| ErrorResponse::bad_request(err.body_text()))?;
    let snapshot = app.node.snapshot().ok_or_else(no_snapshot)?;
    let partition = Partition::named(&*snapshot, &id)?;
    Ok(Json(comparison_shape(Some(&snapshot), app.node.admin().push_partition(partition.id).await?)))
}

fn transfer_shape(snapshot: Option<&Snapshot>, transfer: &Shown) -> shapes::Copying {
    shapes::Copying {
        partition: partition_name(snapshot, transfer.handover.partition),
        from: transfer.handover.from.to_string(),
        to: transfer.handover.to.to_string(),
        state: if transfer.waits { "waiting" } else { "copying" }.to_owned(),
        bytes_done: transfer.bytes_done,
        bytes_total: transfer.bytes_total,
        age_ms: transfer.age_ms,
    }
}

fn catch_up_shape(catch_up: &CatchUp) -> shapes::NodeCatchUp {
    shapes::NodeCatchUp {
        node: catch_up.node.to_string(),
        partitions: catch_up.partitions,
        bytes_left: catch_up.bytes_left,
        bytes_per_second: catch_up.bytes_per_second,
        seconds_left: catch_up.seconds_left(),
    }
}

fn comparison_shape(snapshot: Option<&Snapshot>, comparison: ReplicaComparison) -> shapes::FullSync {
    let ReplicaComparison { report, unreachable } = comparison;
    shapes::FullSync {
        equal: unreachable.is_empty() && report.is_equal(),
        differs: report.partitions.iter().any(PartitionReport::differs),
        partitions: report.partitions.iter().map(|report| partition_comparison(snapshot, report)).collect(),
        unreachable: unreachable.iter().map(ToString::to_string).collect(),
    }
}

fn partition_comparison(snapshot: Option<&Snapshot>, report: &PartitionReport) -> shapes::Compared {
    let replica_comparison = |replica: &CopyReport| shapes::ComparedCopy {
        node: replica.node.to_string(),
        state: replica.verdict,
        epoch: replica.position.map(|position| position.epoch.0),
        sequence: replica.position.map(|position| position.sequence),
        hash: replica.hash.map(hexadecimal),
    };
    shapes::Compared {
        id: partition_name(snapshot, report.partition),
        primary_node: report.primary.to_string(),
        epoch: report.position.epoch.0,
        sequence: report.position.sequence,
        hash: report.hash.map(hexadecimal),
        equal: report.is_equal(),
        copies: report.copies.iter().map(replica_comparison).collect(),
    }
}

fn hexadecimal(hash: u64) -> String {
    format!("{hash:016x}")
}
