//! `/restore`: pauses the application while the records of a backup are written to `/backup`.
//!
//! ```text
//!  POST /restore ─▶ records ─▶ POST /restore/restart ─▶ POST /restore/children ─▶ children ─▶ DELETE /restore
//! ```

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use serde::Serialize;
use tumen_core::ConfigVersion;
use tumen_core::cluster::backup::restore::{Note, Restore, Stage};
use tumen_core::cluster::health::Reason;

use crate::http::app::{AppState, no_snapshot};
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::json_body;
use crate::http::requests::query;
use crate::http::shapes::{BeginRestore, RestoreMissing, RestoreStatus, UnfinishedRestore};

/// Body of `GET /restore`.
#[derive(Serialize)]
pub(crate) struct Status {
    #[serde(flatten)]
    status: RestoreStatus,
    #[serde(flatten)]
    missing: RestoreMissing,
}

pub(crate) async fn show(State(app): State<AppState>) -> Json<Status> {
    let restores = app.node.restores();
    let status = RestoreStatus { unfinished: restores.restore().map(shape) };
    Json(Status { status, missing: RestoreMissing { missing: restores.note(Note::Missing) } })
}

/// Notes what the restore has yet to write, for the case that it is abandoned.
pub(crate) async fn note_missing(
    State(app): State<AppState>,
    uri: Uri,
    body: Body,
) -> Result<StatusCode, ErrorResponse> {
    let order = json_body::read_order(&app, body).await?;
    let RestoreMissing { missing } = order.parse(r#"{"missing":"meta, children"}"#)?;
    requested(&app, &uri)?
        .ok_or_else(|| ErrorResponse::bad_request("the parameter restore=ID is missing"))?;
    app.node.restores().write_note(Note::Missing, missing.as_deref()).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// An operator accepts what an abandoned restore has not written.
pub(crate) async fn accept_missing(State(app): State<AppState>) -> Result<StatusCode, ErrorResponse> {
    if app.node.restores().restore().is_some() {
        let message = "a restore is unfinished; continue it, or end it with `tumen restore --abandon` first";
        return Err(ErrorResponse::new(StatusCode::CONFLICT, "restoring", message));
    }
    app.node.restores().write_note(Note::Missing, None).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn restart(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    require_writing(&app, &uri)?;
    let restarted = app.node.restores().restart_all(app.node.config().stop_deadline).await;
    restarted.map_err(|err| ErrorResponse::from(err).after_partial_change())?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn begin(
    State(app): State<AppState>,
    body: Body,
) -> Result<Json<UnfinishedRestore>, ErrorResponse> {
    let order = json_body::read_order(&app, body).await?;
    let BeginRestore { backup, source, overwrite } = order.parse(r#"{"backup":"monday"}"#)?;

    // A lost partition cannot confirm the pause, which would then stop all others in vain.
    if let Some(lost) = app.node.admin().lost_partitions().into_iter().next() {
        return Err(crate::error::Error::Lost(lost.name).into());
    }

    let previous = app.node.restores().restore();
    let overwrite = match &previous {
        // It has only what its builders have declared.
        Some(previous) if previous.is_awaited() => true,
        // The application may have changed the data since, so no record is written again.
        Some(previous) if previous.is_of(&backup) && previous.stage == Stage::Children => {
            return commit(
                &app,
                Some(previous.id),
                Restore { overwrite: overwrite || previous.overwrite, ..previous.clone() },
            )
            .await;
        }
        Some(previous) if previous.is_of(&backup) => overwrite || previous.overwrite,
        Some(previous) if !overwrite => {
            let message = format!(
                "the restore of another backup, {}, is unfinished; continue it, end it with `tumen restore --abandon`, or write this backup over its data with --overwrite",
                previous.source
            );
            return Err(ErrorResponse::new(StatusCode::CONFLICT, "restoring", message));
        }
        Some(_) | None => overwrite,
    };

    if is_foreign(&app, &backup, overwrite)? || previous.as_ref().is_some_and(Restore::is_awaited) {
        app.node.restores().raise_number_floor().await?;
    }

    let source = source.unwrap_or_else(|| backup.clone());
    let next = Restore { id: ConfigVersion::ZERO, stage: Stage::Data, overwrite, backup, source };
    commit(&app, previous.map(|previous| previous.id), next).await
}

/// Returns whether a backup comes from another cluster. Its name begins with its cluster's id, as in `5f0c3a9e1b7d2c44@…`.
fn is_foreign(app: &AppState, backup: &str, overwrite: bool) -> Result<bool, ErrorResponse> {
    let own = app.node.snapshot().ok_or_else(no_snapshot)?.cluster.to_string();
    Ok(match backup.split_once('@') {
        // A salvage doesn't know its cluster. Without `overwrite`, it goes into an empty one.
        Some(("", _)) => !overwrite,
        Some((id, _)) => id.len() == own.len() && id != own,
        None => false,
    })
}

pub(crate) async fn begin_children(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<Json<UnfinishedRestore>, ErrorResponse> {
    let restore = requested(&app, &uri)?
        .ok_or_else(|| ErrorResponse::bad_request("the parameter restore=ID is missing"))?;
    commit(&app, Some(restore.id), Restore { stage: Stage::Children, ..restore }).await
}

/// Finishes a restore. Without an id it abandons whichever restore is unfinished.
pub(crate) async fn end(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    let restore = requested(&app, &uri)?.or_else(|| app.node.restores().restore());
    let restore = restore.ok_or_else(|| ErrorResponse::not_found("no restore is unfinished"))?;
    let is_abandoned = restore.stage == Stage::Data && !restore.is_awaited();
    // The note comes first, so that health is not `healthy` in between.
    if is_abandoned && app.node.restores().note(Note::Missing).is_none() {
        let missing = format!("some records of {}", restore.source);
        app.node.restores().write_note(Note::Missing, Some(&missing)).await?;
    }

    app.node.restores().end_restore(restore.id).await?;
    if is_abandoned {
        tracing::warn!(
            backup = restore.backup,
            "restore abandoned, application continues with a part of the backup"
        );
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Checks that records may be written, if the request names its restore. A restore that another client has finished or
/// continued must write nothing more.
pub(crate) fn check_piece(app: &AppState, uri: &Uri, stage: Stage) -> Result<(), ErrorResponse> {
    match requested(app, uri)? {
        Some(restore) if restore.stage != stage => Err(superseded()),
        Some(_) | None => Ok(()),
    }
}

/// Checks that data may be deleted: the request must name the restore that is writing its records. Returns its id.
pub(crate) fn require_writing(app: &AppState, uri: &Uri) -> Result<ConfigVersion, ErrorResponse> {
    match requested(app, uri)? {
        Some(restore) if restore.stage == Stage::Data => Ok(restore.id),
        Some(_) => Err(superseded()),
        None => Err(ErrorResponse::bad_request("the parameter restore=ID is missing")),
    }
}

/// Returns the restore that the parameter `restore` names.
pub(crate) fn requested(app: &AppState, uri: &Uri) -> Result<Option<Restore>, ErrorResponse> {
    let Some(id) = query::parsed(uri, "restore", "the id that POST /restore returned")? else {
        return Ok(None);
    };
    app.node
        .restores()
        .restore()
        .filter(|restore| restore.id == ConfigVersion(id))
        .map(Some)
        .ok_or_else(superseded)
}

fn superseded() -> ErrorResponse {
    let message =
        "another command has ended or continued this restore; `tumen status` shows whether one is unfinished";
    ErrorResponse::new(StatusCode::CONFLICT, "restore_superseded", message)
}

/// Commits the next record, and waits until all primaries follow it.
async fn commit(
    app: &AppState,
    previous: Option<ConfigVersion>,
    next: Restore,
) -> Result<Json<UnfinishedRestore>, ErrorResponse> {
    let restore = app.node.restores().write_restore(previous, next).await?;
    let confirmed = app.node.restores().confirm_everywhere(restore.id).await;
    confirmed.map_err(|err| ErrorResponse::from(err).after_partial_change())?;
    Ok(Json(shape(restore)))
}

fn shape(Restore { id, stage, overwrite, backup, source }: Restore) -> UnfinishedRestore {
    let message = Reason::RestoreUnfinished { stage, source: source.clone() }.to_string();
    UnfinishedRestore { id: id.0, stage, backup, source, overwrite, message }
}
