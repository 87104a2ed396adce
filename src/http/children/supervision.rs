//! `/cluster/actors`: the actors that hang, crash or do not run, and their restart. `/cluster/tree`: all actors.
//! `/cluster/top`: the busiest ones.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::Uri;

use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::json_body;
use crate::http::requests::query;
use crate::http::shapes::{ActorRestarted, TroubledActors};
use crate::supervision::{ClusterTop, ClusterTree};

pub(crate) async fn list(State(app): State<AppState>) -> Json<TroubledActors> {
    let live = app.node.live_nodes();
    let snapshot = app.node.snapshot();
    let members = snapshot.iter().flat_map(|snapshot| &snapshot.members);
    let silent = members.filter(|it| !live.contains(it.name()));
    let unreported = silent.map(|it| it.name().clone()).collect();
    Json(TroubledActors { actors: app.node.admin().troubled_actors(), unreported })
}

pub(crate) async fn tree(State(app): State<AppState>, uri: Uri) -> Result<Json<ClusterTree>, ErrorResponse> {
    let query = query::fields(&uri)?;
    Ok(Json(app.node.admin().tree(query).await?))
}

pub(crate) async fn top(State(app): State<AppState>, uri: Uri) -> Result<Json<ClusterTop>, ErrorResponse> {
    let query = query::fields(&uri)?;
    Ok(Json(app.node.admin().top(query).await?))
}

pub(crate) async fn restart(
    State(app): State<AppState>,
    body: Body,
) -> Result<Json<ActorRestarted>, ErrorResponse> {
    let example = r#"{"role":"worker","kind":"cart","name":"partition-7"}"#;
    let actor = json_body::read_order(&app, body).await?.parse(example)?;
    Ok(Json(ActorRestarted { nodes: app.node.admin().restart_actor(actor).await? }))
}
