//! `GET /cluster/seeds`: the addresses at which this node found no other node, with the causes.

use axum::Json;
use axum::extract::State;

use crate::http::app::AppState;
use crate::http::shapes;
use crate::reports::cluster::ClusterAddress;

pub(crate) async fn list(State(app): State<AppState>) -> Json<shapes::Seeds> {
    let unreached = app.node.readiness().unreached().into_iter().map(|one| shapes::UnreachedSeed {
        address: one.address,
        cause: one.cause,
        next_try_ms: u64::try_from(one.next_try.as_millis()).unwrap_or(u64::MAX),
    });
    let unreached: Vec<_> = unreached.collect();
    Json(shapes::Seeds { count: unreached.len(), unreached })
}

/// `GET /cluster/address`. It needs no token, so it names no other node.
pub(in crate::http) async fn own_address(State(app): State<AppState>) -> Json<ClusterAddress> {
    Json(ClusterAddress {
        name: app.node.config().cluster.to_string(),
        address: app.node.address().to_owned(),
    })
}
