//! `/children` and `/singletons`: lists of the cluster's children, and requests to start, terminate and move them. A
//! singleton is a child that is always restarted, so both lists contain it.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::Response;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tumen_actors::names::NameFailure;
use tumen_core::Kind;
use tumen_core::names::children::needs::Needs;
use tumen_core::names::children::specification::RestartLimit;
use tumen_core::names::{ChildStatus, Name, Specification};
use tumen_core::supervision::Restart;

use crate::error::Error;
use crate::http::app::AppState;
use crate::http::registry::names::{list_query, name_in_path};
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::json_body;
use crate::http::requests::responses::tagged_by_content;
use crate::http::shapes;
use crate::http::workers::kv;
use crate::names::echo::Say;
use crate::names::{ChildBalance, ChildSpec};
use crate::node::KnownChild;
use crate::node::membership::unavailability;
use crate::text::text_of;

/// Maximum length, in bytes, of a text that is sent to an echo.
const TEXT_LEN_MAX: usize = 64 << 10;

/// A child with its labels and zone. The released [`shapes::Child`] can't gain a field.
#[derive(Serialize)]
pub(crate) struct ChildResponse {
    #[serde(flatten)]
    child: shapes::Child,
    #[serde(flatten)]
    needs: Needs,
}

/// As [`shapes::Children`].
#[derive(Serialize)]
struct ChildrenResponse {
    children: Vec<ChildResponse>,
    count: usize,
    more: bool,
}

/// The body of a start.
struct StartRequest {
    child: shapes::StartChild,
    needs: Needs,
    /// The arguments as they were written, with all digits of their numbers.
    args: String,
}

pub(crate) async fn list(
    State(app): State<AppState>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ErrorResponse> {
    respond_with_list(&app, &uri, &headers, |_| true)
}

pub(crate) async fn list_singletons(
    State(app): State<AppState>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ErrorResponse> {
    respond_with_list(&app, &uri, &headers, |spec| spec.restart == Restart::Permanent)
}

fn respond_with_list(
    app: &AppState,
    uri: &Uri,
    headers: &HeaderMap,
    is_wanted: fn(&Specification) -> bool,
) -> Result<Response, ErrorResponse> {
    let (prefix, limit) = list_query(uri)?;
    let found = app.node.name_client().children_where(&prefix, limit + 1, is_wanted);
    if found.is_empty() {
        unavailability::check_all_names(app.node.runtime())?;
    }

    let more = found.len() > limit;
    let children: Vec<_> = found.iter().take(limit).map(child_shape).collect();
    Ok(tagged_by_content(headers, &ChildrenResponse { count: children.len(), children, more }))
}

pub(crate) async fn show(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<Json<ChildResponse>, ErrorResponse> {
    let name = name_in_path(&uri)?;
    let Some(found) = app.node.name_client().child_info(&name) else {
        unavailability::check_name(app.node.runtime(), &name)?;
        return Err(no_child(&name));
    };
    Ok(Json(child_shape(&found)))
}

pub(crate) async fn start(
    State(app): State<AppState>,
    body: Body,
) -> Result<(StatusCode, Json<ChildResponse>), ErrorResponse> {
    let request = read_request(&app, body).await?;
    start_child(&app, request).await
}

pub(crate) async fn start_singleton(
    State(app): State<AppState>,
    body: Body,
) -> Result<(StatusCode, Json<ChildResponse>), ErrorResponse> {
    let request = read_request(&app, body).await?;
    if request.child.restart.is_some_and(|restart| restart != Restart::Permanent) {
        return Err(ErrorResponse::bad_request(
            "a singleton is always restarted; for another restart policy use POST /children",
        ));
    }
    start_child(&app, request).await
}

async fn read_request(app: &AppState, body: Body) -> Result<StartRequest, ErrorResponse> {
    #[derive(Deserialize)]
    struct Written {
        args: Box<RawValue>,
    }
    let order = json_body::read_order(app, body).await?;
    let child: shapes::StartChild = order.parse(r#"{"name":"a","kind":"echo","args":""}"#)?;
    let needs = order
        .parse(r#"{"name":"a","kind":"echo","requires":["gpu"],"prefers":["ssd"],"prefers_zone":"a"}"#)?;
    let args = serde_json::from_slice::<Written>(&order.json)
        .map_or_else(|_| child.args.to_string(), |written| written.args.to_string());
    Ok(StartRequest { child, needs, args })
}

pub(crate) async fn states(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<Json<shapes::ChildStates>, ErrorResponse> {
    let (prefix, limit) = list_query(&uri)?;
    let prefix = text_of(&prefix);
    let mut kept = app.node.admin().kept_states();
    let mut dropped = app.node.admin().dropped_states();

    let mut more = false;
    for states in [&mut kept, &mut dropped] {
        states.retain(|state| state.name.starts_with(&prefix));
        more |= states.len() > limit;
        states.truncate(limit);
    }
    if kept.is_empty() && dropped.is_empty() {
        unavailability::check_all_names(app.node.runtime())?;
    }
    Ok(Json(shapes::ChildStates { kept, dropped, more }))
}

pub(crate) async fn delete_kept(
    State(app): State<AppState>,
    body: Body,
) -> Result<Json<shapes::StatesDeleted>, ErrorResponse> {
    #[derive(Deserialize)]
    struct Selection {
        kind: String,
        older_than_ms: u64,
    }
    let order = json_body::read_order(&app, body).await?;
    let Selection { kind, older_than_ms } = order.parse(r#"{"kind":"import","older_than_ms":86400000}"#)?;
    let deleted = app.node.admin().delete_kept_states(&kind, Duration::from_millis(older_than_ms)).await?;
    Ok(Json(shapes::StatesDeleted { deleted }))
}

pub(crate) async fn dismiss_dropped(State(app): State<AppState>) -> Result<StatusCode, ErrorResponse> {
    app.node.admin().dismiss_dropped_states().await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn balance(State(app): State<AppState>) -> Json<ChildBalance> {
    Json(app.node.admin().child_balance())
}

pub(crate) async fn rebalance(State(app): State<AppState>) -> Result<Json<ChildBalance>, ErrorResponse> {
    Ok(Json(app.node.take_rebalance_step().await?))
}

async fn start_child(
    app: &AppState,
    request: StartRequest,
) -> Result<(StatusCode, Json<ChildResponse>), ErrorResponse> {
    let name = Name::new(&request.child.name).map_err(Error::from)?;
    let (spec, value) = spec(app, request)?;
    let before = app.node.known_holder(name.as_bytes());
    let value = Bytes::from(value);
    let found = app.node.name_client().start(&name, spec.clone(), value.clone()).await?;
    let fence = found.map(|found| found.fence);
    let was_running = before.is_some_and(|before| Some(before.fence) == fence);
    let status = if was_running { StatusCode::OK } else { StatusCode::CREATED };
    if let Some(child) = app.node.name_client().child_info(&name) {
        return Ok((status, Json(child_shape(&child))));
    }

    let fence = fence.unwrap_or_default();
    let stage = ChildStatus::Waiting;
    let mut ended = child_shape(&KnownChild { name, fence, stage, spec: Arc::new(spec), restarts: 0, value });
    "ended".clone_into(&mut ended.child.state);
    Ok((status, Json(ended)))
}

/// Reads the specification of a child and its public value.
fn spec(app: &AppState, request: StartRequest) -> Result<(Specification, String), ErrorResponse> {
    let shapes::StartChild { kind, restart, restarts_max, window_ms, placing, value, .. } = request.child;
    let kind = Kind::new(&kind)
        .map_err(|err| ErrorResponse::bad_request(format!("the kind {kind:?} is invalid: {err}")))?;
    let value = value.unwrap_or_default();
    let args = read_args(app, &kind, &request.args)?;
    let mut spec = ChildSpec::new()
        .restart(restart.unwrap_or_default())
        .placing(placing.unwrap_or_default())
        .with_needs(request.needs)
        .value(value.clone());
    if let Some(restarts_max) = restarts_max {
        spec = spec.restarts_max(restarts_max);
    }
    if let Some(window_ms) = window_ms {
        spec = spec.window(Duration::from_millis(window_ms));
    }
    Ok((spec.of(kind, args)?.0, value))
}

/// Encodes the arguments for the kind's start function. Only a node that can start the kind knows the encoding.
fn read_args(app: &AppState, kind: &Kind, args: &str) -> Result<Bytes, ErrorResponse> {
    if let Some(read) = app.node.name_client().read_args(kind) {
        let bytes = match args {
            // A kind that takes text gets an empty text if there are no arguments.
            "null" => read("null").or_else(|err| read(r#""""#).map_err(|_| err)),
            arguments => read(arguments),
        };
        return bytes.map_err(|err| {
            let message = format!("the args do not match the kind {kind}: {err}");
            ErrorResponse::bad_request(message)
        });
    }
    let known = app.node.names().child_kinds();
    if !known.contains(kind) {
        unavailability::check_members(app.node.runtime())?;
        return Err(Error::Name(NameFailure::NoSuchKind { kind: kind.clone(), known }).into());
    }
    let hosts: Vec<_> = app.node.names().hosts_of(kind).iter().map(ToString::to_string).collect();
    let message = format!(
        "this node cannot read the args of {kind}, because it does not run this kind; send the request to a node that does ({})",
        hosts.join(", ")
    );
    Err(ErrorResponse::new(StatusCode::UNPROCESSABLE_ENTITY, "no_such_kind", message))
}

pub(crate) async fn terminate(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    app.node.terminate_child(name_in_path(&uri)?.as_bytes()).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn resume(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    app.node.admin().resume_singleton(name_in_path(&uri)?.as_bytes()).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn remove(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    app.node.admin().remove_singleton(name_in_path(&uri)?.as_bytes()).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn relocate(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<(StatusCode, Json<shapes::Moving>), ErrorResponse> {
    let name = name_in_path(&uri)?;
    let from = app.node.known_holder(name.as_bytes()).map(|found| found.node.node.to_string());
    app.node.admin().move_child(name.as_bytes()).await?;
    Ok((StatusCode::ACCEPTED, Json(shapes::Moving { name: text_of(name.as_bytes()), from })))
}

pub(crate) async fn echo(
    State(app): State<AppState>,
    uri: Uri,
    body: Body,
) -> Result<Json<shapes::Echoed>, ErrorResponse> {
    let name = name_in_path(&uri)?;
    let (body, _permit) = kv::read_body(&app, body, TEXT_LEN_MAX, "the text").await?;
    let text =
        String::from_utf8(body.to_vec()).map_err(|_| ErrorResponse::bad_request("the text must be UTF-8"))?;
    Ok(Json(app.node.call_name(name.as_bytes(), Say { text }).await?))
}

fn child_shape(child: &KnownChild) -> ChildResponse {
    let KnownChild { name, fence, stage, spec, restarts, value } = child;
    let state = match stage {
        ChildStatus::Waiting => "waiting",
        ChildStatus::Starting { .. } => "starting",
        ChildStatus::Running { .. } => "running",
        ChildStatus::Stopping { moves: true, .. } => "moving",
        ChildStatus::Stopping { moves: false, .. } => "stopping",
    };
    let child = shapes::Child {
        name: text_of(name.as_bytes()),
        kind: spec.kind.to_string(),
        state: state.to_owned(),
        node: stage.node().map(|node| node.node.to_string()),
        boot: stage.node().map(|node| format!("{:x}", node.boot.0)),
        fence: fence.0,
        restarts: *restarts,
        restart: spec.restart,
        restarts_max: spec.restart_limit().map_or(u32::MAX, |limit| limit.restarts_max),
        window_ms: u64::try_from(spec.limit.unwrap_or(RestartLimit::DEFAULT).window.as_millis())
            .unwrap_or(u64::MAX),
        placing: spec.strategy().clone(),
        value: text_of(value),
    };
    ChildResponse { child, needs: spec.needs().clone() }
}

fn no_child(name: &Name) -> ErrorResponse {
    ErrorResponse::not_found(format!("there is no child {name}"))
}
