//! `POST /cluster/found` and `/cluster/rejoin`: decisions that a node must leave to an operator.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;

use super::app::AppState;
use super::error_response::ErrorResponse;
use super::shapes;

pub(super) async fn found_cluster(
    State(app): State<AppState>,
) -> Result<Json<shapes::GivenUp>, ErrorResponse> {
    let why = "this node does not wait for members of a former cluster; GET /ready returns what it waits for";
    respond(app.node.admin().found_without_missing(), "not_waiting", why)
}

pub(super) async fn rejoin_cluster(
    State(app): State<AppState>,
) -> Result<Json<shapes::GivenUp>, ErrorResponse> {
    let why = "this node has detected no other cluster of the same name in the last seconds";
    respond(app.node.admin().join_other_cluster(), "one_cluster", why)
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
