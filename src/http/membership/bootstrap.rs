//! `POST /cluster/found` and `/cluster/rejoin`: decisions that a node must leave to an operator.
//! `/cluster/arbiter/former-copies` has the arbiter's copies that were quarantined when a new cluster was bootstrapped.

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use tumen_actors::node::NotReverted;
use tumen_core::UnixMillis;

use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::shapes;
use crate::http::workers::calls::segment;

pub(crate) async fn bootstrap_cluster(
    State(app): State<AppState>,
) -> Result<Json<shapes::GivenUp>, ErrorResponse> {
    let reason =
        "this node does not wait for members of a former cluster; GET /ready returns what it waits for";
    respond(app.node.admin().found_without_missing(), "not_waiting", reason)
}

pub(crate) async fn rejoin_cluster(
    State(app): State<AppState>,
) -> Result<Json<shapes::GivenUp>, ErrorResponse> {
    let reason = "this node has detected no other cluster of the same name in the last seconds";
    respond(app.node.admin().join_other_cluster(), "one_cluster", reason)
}

pub(crate) async fn former_copies(
    State(app): State<AppState>,
) -> Result<Json<shapes::FormerCopies>, ErrorResponse> {
    let found = app.node.runtime().former_copies().await.ok_or_else(no_copy)?;
    let found = found.map_err(|err| arbiter_failed("the former copies were not read", &err))?;
    let shape = |(place, time): (_, Option<UnixMillis>)| shapes::FormerCopy {
        place,
        written_unix_ms: time.map(|it| it.0),
    };
    Ok(Json(shapes::FormerCopies { copies: found.into_iter().map(shape).collect() }))
}

pub(crate) async fn delete_former_copy(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<StatusCode, ErrorResponse> {
    let place = place_in(&uri)?;
    match app.node.runtime().delete_former_copy(place).await.ok_or_else(no_copy)? {
        Ok(true) => Ok(StatusCode::NO_CONTENT),
        Ok(false) => Err(ErrorResponse::not_found(format!(
            "place {place} has no former copy; see `tumen cluster former-copies`"
        ))),
        Err(err) => Err(arbiter_failed("the former copy may not be deleted", &err).after_partial_change()),
    }
}

pub(crate) async fn restore_former_copy(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<Json<shapes::GivenUp>, ErrorResponse> {
    let Err(err) = app.node.runtime().restore_former_copy(place_in(&uri)?).await else {
        return Ok(Json(shapes::GivenUp { changed: true }));
    };
    Err(match err {
        NotReverted::NotFound => ErrorResponse::not_found(err.to_string()),
        NotReverted::Rejected(_) => ErrorResponse::new(StatusCode::CONFLICT, "not_restored", err.to_string()),
        NotReverted::Failed(_) => {
            ErrorResponse::new(StatusCode::SERVICE_UNAVAILABLE, "arbiter_failing", err.to_string())
                .after_partial_change()
        }
    })
}

fn place_in(uri: &Uri) -> Result<usize, ErrorResponse> {
    segment(uri, 3)?.parse().map_err(|_| ErrorResponse::bad_request("the place must be a number"))
}

fn no_copy() -> ErrorResponse {
    ErrorResponse::new(
        StatusCode::CONFLICT,
        "no_arbiter_copy",
        "this node keeps no copy of the children in an arbiter",
    )
}

fn arbiter_failed(what: &str, reason: &str) -> ErrorResponse {
    ErrorResponse::new(StatusCode::SERVICE_UNAVAILABLE, "arbiter_failing", format!("{what}: {reason}; retry"))
}

fn respond(
    changed: bool,
    code: &'static str,
    otherwise: &str,
) -> Result<Json<shapes::GivenUp>, ErrorResponse> {
    if changed {
        return Ok(Json(shapes::GivenUp { changed }));
    }
    Err(ErrorResponse::new(StatusCode::CONFLICT, code, otherwise))
}
