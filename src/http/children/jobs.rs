//! `/cluster/jobs`: lists, runs, pauses and removes jobs. Applications may have `/jobs` for routes of their own.

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, Uri};

use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::shapes::{JobRequested, Jobs};
use crate::http::workers::calls::segment;
use crate::node::membership::unavailability;
use crate::tasks::Job;

pub(crate) async fn list(State(app): State<AppState>) -> Result<Json<Jobs>, ErrorResponse> {
    // Without the names, each job that this node declares would seem to be starting.
    unavailability::check_all_names(app.node.runtime())?;
    Ok(Json(Jobs { jobs: app.node.admin().jobs() }))
}

pub(crate) async fn show(State(app): State<AppState>, uri: Uri) -> Result<Json<Job>, ErrorResponse> {
    let name = segment(&uri, 2)?;
    unavailability::check_all_names(app.node.runtime())?;
    let not_found =
        || ErrorResponse::not_found(format!("there is no job {name:?}; `tumen jobs` lists the jobs"));
    app.node.admin().job(&name).map(Json).ok_or_else(not_found)
}

pub(crate) async fn run(State(app): State<AppState>, uri: Uri) -> Result<Json<JobRequested>, ErrorResponse> {
    Ok(Json(JobRequested { request: app.node.admin().run_job(segment(&uri, 2)?).await? }))
}

pub(crate) async fn pause(State(app): State<AppState>, uri: Uri) -> Result<Json<Job>, ErrorResponse> {
    Ok(Json(app.node.admin().pause_job(segment(&uri, 2)?).await?))
}

pub(crate) async fn resume(State(app): State<AppState>, uri: Uri) -> Result<Json<Job>, ErrorResponse> {
    Ok(Json(app.node.admin().resume_job(segment(&uri, 2)?).await?))
}

pub(crate) async fn remove(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    app.node.admin().remove_job(segment(&uri, 2)?).await?;
    Ok(StatusCode::NO_CONTENT)
}
