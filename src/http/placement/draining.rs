//! `/nodes/{name}/drain` and `/nodes/{name}/weight`: an operator controls which nodes hold replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use serde::de::DeserializeOwned;
use tumen_core::NodeName;
use tumen_core::Term;
use tumen_core::cluster::membership::departures::Departures;
use tumen_core::cluster::membership::local_view::LocalView;
use tumen_core::cluster::membership::member::{Member, NodeInfo, Status};
use tumen_core::cluster::placement::coordinator::Departure;
use tumen_core::cluster::placement::drains::{Progress, Stage};
use tumen_core::cluster::placement::snapshot::Snapshot;

use crate::http::app::{AppState, node_name};
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::json_body;
use crate::http::requests::responses::{self, ClusterInput};
use crate::http::shapes;
use crate::node::Node;

/// Time that members have to report their transfers. Without these reports the numbers of bytes are too low.
const TRANSFERS_WITHIN: Duration = Duration::from_millis(500);

pub(crate) async fn drain(
    State(app): State<AppState>,
    name: Result<Path<String>, PathRejection>,
    body: Body,
) -> Result<Response, ErrorResponse> {
    let name = path_name(name)?;
    let shapes::OrderDrain { leave, wait } =
        read_json(&app, body, "{\"leave\":false}").await?.unwrap_or_default();
    let name = node_name(&name)?;
    if wait {
        let version = app.node.admin().drain_node(name, leave).await?.0;
        return Ok(Json(shapes::Draining { version }).into_response());
    }
    app.node.admin().begin_drain(&name, leave).await?;
    let progress = progress_of(&app.node, &name).await.map_err(ErrorResponse::after_partial_change)?;
    Ok(Json(progress).into_response())
}

pub(crate) async fn progress(
    State(app): State<AppState>,
    name: Result<Path<String>, PathRejection>,
) -> Result<Json<shapes::DrainProgress>, ErrorResponse> {
    let name = node_name(&path_name(name)?)?;
    Ok(Json(progress_of(&app.node, &name).await?))
}

pub(crate) async fn undrain(
    State(app): State<AppState>,
    name: Result<Path<String>, PathRejection>,
) -> Result<Json<shapes::Undrained>, ErrorResponse> {
    let name = node_name(&path_name(name)?)?;
    let changed = app.node.admin().undrain_node(&name).await?;
    let version = app.node.admin().current_epoch().0;
    Ok(Json(shapes::Undrained { version, node: name.to_string(), changed }))
}

pub(crate) async fn set_weight(
    State(app): State<AppState>,
    name: Result<Path<String>, PathRejection>,
    body: Body,
) -> Result<Json<shapes::WeightSet>, ErrorResponse> {
    let name = node_name(&path_name(name)?)?;
    let example = "{\"weight\":50}";
    let body = read_json::<shapes::SetWeight>(&app, body, example).await?;
    let missing =
        || ErrorResponse::bad_request(format!("the weight is missing; send a body such as {example}"));
    let weight = body.ok_or_else(missing)?.weight;
    let changed = app.node.admin().set_weight(&name, weight).await?;
    let version = app.node.admin().current_epoch().0;
    Ok(Json(shapes::WeightSet { version, node: name.to_string(), weight, changed }))
}

fn path_name(name: Result<Path<String>, PathRejection>) -> Result<String, ErrorResponse> {
    name.map(|Path(name)| name).map_err(|err| ErrorResponse::bad_request(err.body_text()))
}

/// Parses the body as JSON. `None` if it is empty.
async fn read_json<T: DeserializeOwned>(
    app: &AppState,
    body: Body,
    example: &str,
) -> Result<Option<T>, ErrorResponse> {
    let order = json_body::read_order(app, body).await?;
    if order.json.trim_ascii().is_empty() {
        return Ok(None);
    }
    order.parse(example).map(Some)
}

async fn progress_of(node: &Node, name: &NodeName) -> Result<shapes::DrainProgress, ErrorResponse> {
    let progress = node.admin().drain_progress(name).await?;

    let mut bytes_done = 0;
    let mut bytes_total = 0;
    if !progress.is_done()
        && let Ok((moves, _)) = tokio::time::timeout(TRANSFERS_WITHIN, node.admin().moves()).await
    {
        for one in moves.iter().filter(|one| progress.concerns(one.handover.partition)) {
            bytes_done += one.bytes_done;
            bytes_total += one.bytes_total.unwrap_or(0);
        }
    }

    Ok(shapes::DrainProgress {
        version: node.admin().current_epoch().0,
        node: name.to_string(),
        state: progress.stage.name().to_owned(),
        done: progress.is_done(),
        leave: progress.leaves,
        primaries: progress.primaries,
        replicas: progress.replicas,
        staying: progress.staying,
        moved: progress.had.map(|had| had.saturating_sub(progress.left())),
        bytes_done,
        bytes_total,
        children: progress.children,
        children_staying: progress.children_staying,
        waits_for: progress.waits_for,
    })
}

/// Removes the nodes that have left the cluster from `seen` and returns them. They are no members, but still run.
fn remove_departed(node: &Node, snapshot: Option<&Snapshot>, reachable: &mut Vec<NodeInfo>) -> Vec<NodeInfo> {
    let Some(snapshot) = snapshot else { return Vec::new() };
    let departures = Departures::of(node.runtime().configuration().view().configuration());
    let has_left = |info: &mut NodeInfo| {
        snapshot.member(info.name().as_str()).is_none() && departures.get(&info.id).is_some()
    };
    reachable.extract_if(.., has_left).collect()
}

/// Returns the progress of drained members, and the nodes that have left, for the list of nodes.
pub(crate) async fn departed_shape(
    node: &Node,
    snapshot: Option<&Snapshot>,
    left: &[NodeInfo],
) -> shapes::Departed {
    let departures = Departures::of(node.runtime().configuration().view().configuration());
    let is_drained = |member: &&Member| {
        member.status == Status::Leaving
            && departures.get(member.id()) == Some(Departure::Drain { leave: false })
    };
    let members = snapshot.map(|snapshot| &snapshot.members[..]).unwrap_or_default();
    let drained: Vec<&Member> = members.iter().filter(is_drained).collect();

    let mut drains = BTreeMap::new();
    if !drained.is_empty()
        && let Ok(snapshot) = node.cluster().counted_snapshot().await
    {
        let view = node.runtime().configuration().view();
        for name in drained.into_iter().map(Member::name) {
            if let Some(mut progress) = Progress::of(&snapshot, view.configuration(), name) {
                node.orders().add_children(&mut progress, &snapshot, name);
                drains.insert(name.to_string(), progress.stage.name().to_owned());
            }
        }
    }

    let left = left.iter().map(|info| responses::node(info, Stage::Left.name(), false)).collect();
    shapes::Departed { drains, left }
}

/// Returns the cluster without the nodes that have left it, and these nodes.
pub(crate) fn cluster_and_departed(
    node: &Node,
    view: Option<LocalView<'_>>,
) -> (shapes::Cluster, Vec<NodeInfo>) {
    let runtime = node.runtime();
    let snapshot = view.map(|view| view.snapshot());
    let mut reachable = node.cluster().live_node_infos();
    let left = remove_departed(node, snapshot, &mut reachable);
    let input = ClusterInput {
        name: node.config().cluster.as_str(),
        view,
        reachable: &reachable,
        leader: node.cluster().leader(),
        term: snapshot.map_or(Term::ZERO, |snapshot| snapshot.term).max(runtime.term()),
        voting: &runtime.voters(),
        mode: node.admin().replication_mode(),
    };
    (responses::cluster(&input), left)
}
