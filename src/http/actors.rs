//! `/cluster/actors`: the actors that hang, fail or do not run, and their restart. `/cluster/tree`: all actors.
//! `/cluster/top`: the busiest ones.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::Uri;
use tumen_core::cluster::feature::Feature;

use super::app::AppState;
use super::error_response::ErrorResponse;
use super::json_body;
use super::query;
use super::shapes::{ActorRestarted, TroubledActors};
use crate::supervision::{ClusterTop, ClusterTree};

pub(super) async fn list(State(app): State<AppState>) -> Json<TroubledActors> {
    let live = app.node.live_nodes();
    let snapshot = app.node.snapshot();
    let members = snapshot.iter().flat_map(|snapshot| &snapshot.members);
    let silent = members.filter(|it| !it.info.has(Feature::Supervision) || !live.contains(it.name()));
    let unreported = silent.map(|it| it.name().clone()).collect();
    Json(TroubledActors { actors: app.node.admin().troubled_actors(), unreported })
}

pub(super) async fn tree(State(app): State<AppState>, uri: Uri) -> Result<Json<ClusterTree>, ErrorResponse> {
    let query = query::fields(&uri)?;
    Ok(Json(app.node.admin().tree(query).await?))
}

pub(super) async fn top(State(app): State<AppState>, uri: Uri) -> Result<Json<ClusterTop>, ErrorResponse> {
    let query = query::fields(&uri)?;
    Ok(Json(app.node.admin().top(query).await?))
}

pub(super) async fn restart(
    State(app): State<AppState>,
    body: Body,
) -> Result<Json<ActorRestarted>, ErrorResponse> {
    let example = r#"{"role":"worker","kind":"cart","name":"partition-7"}"#;
    let actor = json_body::read_order(&app, body).await?.parse(example)?;
    Ok(Json(ActorRestarted { nodes: app.node.admin().restart_actor(actor).await? }))
}
