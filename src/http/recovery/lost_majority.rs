//! `GET /cluster/recovery`, `POST /cluster/recovery`: recovers the cluster from this node alone.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use tumen_core::NodeName;

use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::json_body;
use crate::http::shapes;

pub(crate) async fn survey(State(app): State<AppState>) -> Result<Json<shapes::Recovery>, ErrorResponse> {
    let found = app.node.admin().survey_recovery().await?;
    let names =
        |nodes: &std::collections::BTreeSet<NodeName>| nodes.iter().map(NodeName::to_string).collect();
    let partition =
        |one: &tumen_core::cluster::recovery::lost_majority::Remains| shapes::RemainingPartition {
            id: found.plan.name_of(one.partition),
            kept: one.kept,
            sequence: one.last.map(|last| last.sequence),
            newer_on: one.better.as_ref().map(|(node, _)| node.to_string()),
            newer_sequence: one.better.as_ref().map(|(_, last)| last.sequence),
        };
    Ok(Json(shapes::Recovery {
        node: app.node.name().to_string(),
        cluster: found.plan.name.to_string(),
        generation: found.lineage.recoveries(),
        version: found.plan.version.0,
        missing: names(&found.missing),
        reachable: names(&found.reachable),
        better_node: found.better.as_ref().map(NodeName::to_string),
        knows_configuration: found.knows_configuration,
        partitions: found.remains.iter().map(partition).collect(),
    }))
}

pub(crate) async fn recover(
    State(app): State<AppState>,
    body: Body,
) -> Result<Json<shapes::Recovered>, ErrorResponse> {
    let request: shapes::Recover =
        json_body::read_order(&app, body).await?.parse(r#"{"stopped":["NAME"]}"#)?;
    let stopped = request.stopped.iter().map(|name| NodeName::new(name));
    let stopped =
        stopped.collect::<Result<_, _>>().map_err(|err| ErrorResponse::bad_request(err.to_string()))?;
    let done = app.node.admin().recover_cluster(&stopped, request.give_up_newer).await?;
    Ok(Json(shapes::Recovered {
        generation: done.lineage.recoveries(),
        version: done.version.0,
        changed: true,
    }))
}
