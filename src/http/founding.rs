//! `POST /cluster/found` and `/cluster/rejoin`: decisions that a node must leave to an operator.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use tumen_actors::node::Runtime;
use tumen_core::ClusterName;
use tumen_core::cluster::health::Status;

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

/// Returns a reason for the health report if this node knows another cluster with the same name. The message says how to
/// resolve the conflict.
pub(crate) fn two_clusters(runtime: &Runtime, name: &ClusterName) -> Option<shapes::HealthReason> {
    let rival = runtime.rival()?;
    let message = format!(
        "there are two clusters named {}: {} here, and {} at {}. Both may contain data that is in use, so neither is removed \
         automatically. Choose the one to keep, and run `tumen cluster rejoin --http http://HOST:PORT` for each node of the other: \
         these nodes drop their data and join the first one",
        name, rival.ours, rival.theirs, rival.address
    );
    Some(shapes::HealthReason {
        code: "two_clusters".into(),
        status: Status::Critical,
        message,
        node: None,
        partition: None,
        numbers: BTreeMap::new(),
    })
}
