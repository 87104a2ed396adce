//! The paths of the HTTP interface and their handlers.

use std::sync::Arc;

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::middleware::{from_fn, from_fn_with_state};
use axum::response::Response;
use axum::routing::any;
use axum::{Json, Router};
use serde::{Deserialize, Serialize};
use tumen_core::GroupId;
use tumen_core::partitions::replication::PartitionState;

use super::app::{AppState, no_member, no_snapshot, node_name};
use super::backup::{self, holds, restore, state};
use super::children::{jobs, management, shards, supervision};
use super::configuration::{cluster_config, limits, process, settings};
use super::deploys::{kinds, upgrade};
use super::entities::{self, purge};
use super::health::{cluster_health, console, events, metrics};
use super::membership::{bootstrap, seeds};
use super::placement::draining;
use super::recovery::{losses, lost_majority, set_aside};
use super::registry::{meta, names};
use super::replication::{storage, transfers};
use super::requests::error_response::ErrorResponse;
use super::requests::handlers::{delete, get, post, put};
use super::requests::query;
use super::requests::responses::{self, count, tagged_by_content, tagged_by_view};
use super::security::guard::{Guard, cors, guard};
use super::server::{caveats, measuring};
use super::topics::routes;
use super::workers::{calls, kv};
use super::{openapi, shapes};
use crate::json::Receiver;
use crate::message::check_key;
use crate::node::{Partition, PartitionStats};

/// Creates the router of a node's port: tumen's routes, then those of the application.
pub(super) fn routes(app: AppState, access_guard: Guard) -> Router {
    let own = access_guard.options.own_routes.router(&app.node, &access_guard, &app.stopping);
    let routes = built_in(app, access_guard);
    match own {
        Some(own) => routes.fallback_service(own),
        None => routes,
    }
}

/// Creates the router with tumen's routes. The [shortcut](super::server::shortcut) must follow each change of their layers.
pub(super) fn built_in(app: AppState, access_guard: Guard) -> Router {
    let node = &app.node;
    let options = Arc::clone(&access_guard.options);
    let kv = || get(kv::get).merge(put(kv::put)).merge(delete(kv::delete));
    let mut routes = entities::routes(node);
    // An application without such messages may have this path for a route of its own.
    if node.json().routes.iter().any(|route| route.receiver == Receiver::Child) {
        routes = routes.route("/children/{kind}/{key}/{message}", post(calls::call));
    }

    // The guard serves the files. Their routes only keep these paths from the application.
    routes = console::files::reserved_paths()
        .fold(routes, |routes, path| routes.route_service(path, any(unknown_route)))
        .route("/health", get(alive))
        .route("/health/cluster", get(cluster_health::cluster))
        .route("/health/nodes", get(cluster_health::nodes))
        .route("/health/partitions", get(cluster_health::partitions))
        .route("/ready", get(ready))
        .route("/cluster", get(cluster))
        .route("/cluster/actors", get(supervision::list))
        .route("/cluster/actors/restart", post(supervision::restart))
        .route("/cluster/margin", get(super::health::margin::show))
        .route("/cluster/ok-to-stop", get(super::health::margin::ok_to_stop))
        .route("/cluster/recovery", get(lost_majority::survey).merge(post(lost_majority::recover)))
        .route("/cluster/address", get(seeds::own_address))
        .route("/cluster/seeds", get(seeds::list))
        .route("/cluster/kinds/{kind}", delete(kinds::remove))
        .route("/cluster/kinds/{kind}/rewrite", post(kinds::rewrite))
        .route("/cluster/purge", get(purge::status).merge(post(purge::begin)))
        .route("/cluster/set-aside", get(set_aside::list))
        .route(
            "/cluster/set-aside/{node}/{name}",
            get(set_aside::streams::files).merge(delete(set_aside::remove)),
        )
        .route("/cluster/set-aside/{node}/{name}/restored", post(set_aside::mark_restored))
        .route("/cluster/jobs", get(jobs::list))
        .route("/cluster/jobs/{name}", get(jobs::show).merge(delete(jobs::remove)))
        .route("/cluster/jobs/{name}/run", post(jobs::run))
        .route("/cluster/jobs/{name}/pause", post(jobs::pause))
        .route("/cluster/jobs/{name}/resume", post(jobs::resume))
        .route("/cluster/shards", get(shards::list))
        .route(
            "/cluster/shards/{name}",
            get(shards::show).merge(put(shards::resize)).merge(delete(shards::remove)),
        )
        .route("/cluster/shards/{name}/purge", post(shards::purge))
        .route("/cluster/shards/{name}/pause", post(shards::pause))
        .route("/cluster/shards/{name}/resume", post(shards::resume))
        .route("/cluster/child-states", get(management::states))
        .route("/cluster/child-states/delete", post(management::delete_kept))
        .route("/cluster/child-states/dropped", delete(management::dismiss_dropped))
        .route("/cluster/storage", get(storage::list))
        .route("/cluster/top", get(supervision::top))
        .route("/cluster/limits", get(limits::list))
        .route("/cluster/limits/{name}", put(limits::resize).merge(delete(limits::reset)))
        .route("/cluster/shedding", put(limits::set_shedding))
        .route("/cluster/tree", get(supervision::tree))
        .route("/cluster/views", get(cluster_health::views))
        .route("/cluster/settings", get(settings::list))
        .route("/cluster/settings/{name}", put(settings::put))
        .route("/cluster/lease", get(settings::lease))
        .route("/cluster/arbiter", get(settings::arbiter))
        .route("/cluster/arbiter/former-copies", get(bootstrap::former_copies))
        .route("/cluster/arbiter/former-copies/{place}", delete(bootstrap::delete_former_copy))
        .route("/cluster/arbiter/former-copies/{place}/restore", post(bootstrap::restore_former_copy))
        .route(
            "/cluster/effects/hold",
            get(holds::held).merge(put(holds::hold)).merge(delete(holds::release)),
        )
        .route("/cluster/format", get(upgrade::format))
        .route("/cluster/upgrade", post(upgrade::upgrade))
        .route("/cluster/found", post(bootstrap::bootstrap_cluster))
        .route("/cluster/rejoin", post(bootstrap::rejoin_cluster))
        .route("/config", get(cluster_config::get_all))
        .route("/config/", get(cluster_config::list))
        .route(
            "/config/{*key}",
            get(cluster_config::get).merge(put(cluster_config::put)).merge(delete(cluster_config::delete)),
        )
        .route("/plan", get(plan))
        .route("/partitions", get(partitions).merge(post(create)))
        .route("/partitions/stats", get(stats))
        .route("/partitions/key", get(partition_for_key))
        .route("/partitions/rebalance", post(rebalance))
        .route("/partitions/full-sync", post(transfers::full_sync))
        .route("/partitions/{id}/push", post(transfers::push))
        .route("/moves", get(transfers::list))
        .route("/partitions/{id}", get(partition))
        .route("/partitions/{id}/accept-loss", get(losses::preview).merge(post(losses::accept)))
        .route("/partitions/losses", get(losses::list))
        .route("/partitions/acknowledge", post(losses::acknowledge))
        .route("/nodes/{name}/partitions", get(partitions_for_node))
        .route(
            "/nodes/{name}/drain",
            get(draining::progress).merge(post(draining::drain)).merge(delete(draining::undrain)),
        )
        .route("/nodes/{name}/weight", put(draining::set_weight))
        .route("/ledger", get(ledger))
        .route(
            "/log-level",
            get(process::log_level)
                .merge(put(process::set_log_level))
                .merge(delete(process::reset_log_level)),
        )
        .route("/reload", post(process::reload))
        .route("/invariants", get(invariants))
        .route("/metrics", get(metrics::metrics))
        .route("/state", get(state::state).merge(post(state::import)))
        .route("/state/kv/{partition}", get(state::page))
        .route("/backup", get(backup::contents))
        .route("/backup/kinds/{kind}", get(backup::stored_example).merge(post(backup::restore_kind)))
        .route("/backup/kinds/{kind}/{partition}", get(backup::read_kind))
        .route("/backup/kinds/{kind}/{partition}/clear", post(backup::clear_kind))
        .route("/backup/states/{kind}", post(backup::restore_state))
        .route("/backup/rows", get(set_aside::streams::snapshot))
        .route("/backup/rows/{partition}", get(set_aside::streams::rows))
        .route("/backup/cuts", post(backup::take_consistent_snapshot))
        .route(
            "/backup/cuts/{id}",
            put(backup::keep_consistent_snapshot).merge(delete(backup::end_consistent_snapshot)),
        )
        .route("/backup/messages", delete(backup::drop_messages))
        .route(
            "/backup/keys",
            get(backup::read_keys).merge(post(backup::restore_keys)).merge(delete(backup::drop_keys)),
        )
        .route("/backup/last", get(backup::last_backup).merge(put(backup::note_backup)))
        .route("/backup/{subject}", get(backup::read_subject).merge(post(backup::restore_subject)))
        .route("/restore", get(restore::show).merge(post(restore::begin)).merge(delete(restore::end)))
        .route("/restore/restart", post(restore::restart))
        .route("/restore/missing", put(restore::note_missing).merge(delete(restore::accept_missing)))
        .route("/restore/children", post(restore::begin_children))
        .route("/events", get(events::events))
        .route("/console/stream", get(console::stream))
        .route("/topics", get(routes::topics))
        .route("/topics/{name}", post(routes::publish))
        .route("/groups", get(routes::groups))
        .route("/groups/{name}", get(routes::group_members))
        .route("/registry", get(names::list))
        .route("/registry/{name}", get(names::show))
        .route("/meta", get(meta::list))
        .route("/meta/{key}", get(meta::show).merge(put(meta::put)).merge(delete(meta::delete)))
        .route("/children", get(management::list).merge(post(management::start)))
        .route("/children/{name}", get(management::show).merge(delete(management::terminate)))
        .route("/balance/load", get(super::placement::balance::load))
        .route("/balance/preview", get(super::placement::balance::preview))
        .route(
            "/balance/pins",
            post(super::placement::balance::pin).merge(delete(super::placement::balance::unpin_all)),
        )
        .route("/balance/children", get(management::balance).merge(post(management::rebalance)))
        .route("/children/{name}/move", post(management::relocate))
        .route("/children/{name}/echo", post(management::echo))
        .route("/singletons", get(management::list_singletons).merge(post(management::start_singleton)))
        .route("/singletons/{name}", get(management::show).merge(delete(management::terminate)))
        .route("/singletons/{name}/move", post(management::relocate))
        .route("/singletons/{name}/resume", post(management::resume))
        .route("/singletons/{name}/remove", post(management::remove))
        .route("/singletons/{name}/echo", post(management::echo))
        .route("/workers/{kind}/{key}/{message}", post(calls::call))
        .route("/openapi.json", get(openapi::show))
        .route("/kv", kv())
        .route("/kv/", kv())
        .route("/kv/{*key}", kv())
        .fallback(unknown_route)
        .method_not_allowed_fallback(wrong_method)
        .layer(from_fn_with_state(node.clone(), caveats::mark))
        .layer(from_fn(measuring::trace))
        .layer(from_fn_with_state((access_guard, node.clone()), guard));

    if !options.access.origins.is_empty() {
        routes = routes.layer(from_fn_with_state((options, node.clone()), cors));
    }
    routes.layer(from_fn_with_state(Arc::clone(&app.durations), measuring::time)).with_state(app)
}

async fn alive(State(app): State<AppState>) -> Json<shapes::Health> {
    let id = app.node.id();
    let name = id.node.to_string();
    let boot = format!("{:x}", id.boot.0);
    Json(shapes::Health { status: "alive".into(), name, boot })
}

/// Query of `GET /ready`. Probes may add parameters of their own.
#[derive(Deserialize)]
struct ReadyQuery {
    replicas: Option<String>,
    actors: Option<String>,
    arbiter: Option<String>,
}

async fn ready(State(app): State<AppState>, uri: Uri) -> Result<Json<shapes::Ready>, ErrorResponse> {
    let query: ReadyQuery = query::fields(&uri)?;
    let is_set = |name: &str, given: Option<&str>, only: &str| match given {
        Some(value) if value != only => Err(format!("the only value of `{name}` is `{only}`")),
        _ => Ok(given.is_some()),
    };
    let all_replicas =
        is_set("replicas", query.replicas.as_deref(), "all").map_err(ErrorResponse::bad_request)?;
    let tried_actors =
        is_set("actors", query.actors.as_deref(), "tried").map_err(ErrorResponse::bad_request)?;
    let arbiter_may_fail =
        is_set("arbiter", query.arbiter.as_deref(), "may-fail").map_err(ErrorResponse::bad_request)?;

    app.node.readiness().wait_for_short_changes().await;
    match app.node.readiness().check(crate::node::Probe { all_replicas, tried_actors, arbiter_may_fail }) {
        None => Ok(Json(shapes::Ready { ready: true })),
        Some(reason) => {
            Err(ErrorResponse::new(StatusCode::SERVICE_UNAVAILABLE, "not_ready", reason).private())
        }
    }
}

async fn cluster(State(app): State<AppState>, headers: HeaderMap) -> Response {
    /// The cluster, and the nodes that were asked to leave.
    #[derive(Serialize)]
    struct ClusterResponse {
        #[serde(flatten)]
        cluster: shapes::Cluster,
        #[serde(flatten)]
        departed: shapes::Departed,
        #[serde(flatten)]
        labels: shapes::NodeLabels,
    }
    let known = app.node.cluster().view();
    let view = known.as_ref().map(|known| known.view());
    let (cluster, left) = draining::cluster_and_departed(&app.node, view);
    let snapshot = view.map(|view| view.snapshot());
    let departed = draining::departed_shape(&app.node, snapshot, &left).await;
    let labels = responses::labels(&cluster, snapshot, &app.node.cluster().live_node_infos());
    tagged_by_content(&headers, &ClusterResponse { cluster, departed, labels })
}

async fn plan(State(app): State<AppState>, uri: Uri) -> Result<Json<shapes::Plan>, ErrorResponse> {
    let query: shapes::PlanQuery = query::fields(&uri)?;
    let remove = query.remove.as_deref().map(node_name).transpose()?;
    let preview = app.node.admin().preview(query.add.unwrap_or(0), remove.into_iter().collect()).await?;
    let spec = app.node.snapshot().map(|snapshot| snapshot.users().spec.clone());
    let (partitioner, partitions) = spec.map_or_else(
        || (app.node.config().partitioner.clone(), 0),
        |spec| (spec.partitioner, spec.partitions),
    );
    Ok(Json(responses::plan(preview, &partitioner, partitions)))
}

async fn ledger(State(app): State<AppState>) -> Json<shapes::RequestStats> {
    Json(app.node.admin().ledger())
}

async fn invariants(State(app): State<AppState>) -> Json<shapes::Invariants> {
    Json(app.node.admin().invariants())
}

async fn partitions(
    State(app): State<AppState>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ErrorResponse> {
    let query: shapes::PartitionsQuery = query::fields(&uri)?;
    let known = app.node.cluster().view();
    let lost = app.node.runtime().lost_partitions();
    let view = known.as_ref().map(|known| known.view());
    if query.group == GroupId::Names {
        let mut named = view.map(Partition::of_names).unwrap_or_default();
        named.retain(|partition| !query.lost || lost.contains_key(&partition.id));
        return Ok(tagged_by_content(&headers, &responses::partitions(named, &lost)));
    }
    if query.lost {
        return Ok(tagged_by_content(
            &headers,
            &responses::partitions(app.node.admin().lost_partitions(), &lost),
        ));
    }
    Ok(tagged_by_view(view, &headers, || {
        responses::partitions(view.map(Partition::all).unwrap_or_default(), &lost)
    }))
}

async fn stats(State(app): State<AppState>, headers: HeaderMap) -> Response {
    let known = app.node.cluster().view();
    let view = known.as_ref().map(|known| known.view());
    tagged_by_view(view, &headers, || -> shapes::PartitionStats {
        view.map(PartitionStats::of).unwrap_or_default().into()
    })
}

async fn partition_for_key(
    State(app): State<AppState>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ErrorResponse> {
    let Some(key) = query::key(&uri, "key")? else {
        return Err(ErrorResponse::bad_request("the key is missing; use /partitions/key?key=KEY"));
    };
    check_key(&key)?;
    let known = app.node.cluster().view().ok_or_else(no_snapshot)?;
    let partition = Partition::for_key(known.view(), &key)?;
    Ok(tagged_by_view(Some(known.view()), &headers, || responses::partition(partition, known.lost())))
}

async fn partition(
    State(app): State<AppState>,
    id: Result<Path<String>, PathRejection>,
    headers: HeaderMap,
) -> Result<Response, ErrorResponse> {
    let Path(id) = id.map_err(|err| ErrorResponse::bad_request(err.body_text()))?;
    let known = app.node.cluster().view().ok_or_else(no_snapshot)?;
    let partition = Partition::or_directory(known.view(), &id)?;
    let id = partition.id;
    let replicated = known.view().snapshot().group(id.group).is_some_and(|group| group.spec.replicated);
    let report = if replicated { app.node.cluster().report(id).await } else { None };
    let mut partition_shape = responses::partition(partition, known.lost());
    if let Some(report) = &report {
        // The primary knows about a loss before other nodes do.
        partition_shape.lost = report.state == PartitionState::Lost;
    }
    Ok(tagged_by_content(
        &headers,
        &responses::partition_detail(partition_shape, known.view(), id, report.as_ref()),
    ))
}

async fn partitions_for_node(
    State(app): State<AppState>,
    name: Result<Path<String>, PathRejection>,
    headers: HeaderMap,
) -> Result<Response, ErrorResponse> {
    let Path(name) = name.map_err(|err| ErrorResponse::bad_request(err.body_text()))?;
    let known = app.node.cluster().view().ok_or_else(no_snapshot)?;
    let partitions = Partition::on(known.view(), &name).ok_or_else(|| no_member(&name))?;
    Ok(tagged_by_view(Some(known.view()), &headers, || responses::partitions(partitions, known.lost())))
}

async fn create(State(app): State<AppState>) -> Result<Json<shapes::Created>, ErrorResponse> {
    let created = app.node.admin().create_partitions().await?;
    let count =
        app.node.snapshot().map_or(app.node.config().partitions, |snapshot| snapshot.users().spec.partitions);
    Ok(Json(shapes::Created { version: created.version.0, count, changed: created.changed }))
}

async fn rebalance(State(app): State<AppState>) -> Result<Json<shapes::Rebalanced>, ErrorResponse> {
    let done = app.node.admin().rebalance_partitions().await?;
    Ok(Json(shapes::Rebalanced {
        version: done.version.0,
        moved: count(done.certificate.moved),
        lower_bound: count(done.certificate.lower_bound),
        changed: done.changed,
    }))
}

pub(super) async fn unknown_route(uri: Uri) -> ErrorResponse {
    let path: String = uri.path().chars().take(64).collect();
    ErrorResponse::not_found(format!("there is no route {path}"))
}

pub(super) async fn wrong_method(method: Method, uri: Uri) -> ErrorResponse {
    let path: String = uri.path().chars().take(64).collect();
    let message = format!("{path} does not support {method}; the header Allow lists the supported methods");
    ErrorResponse::new(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", message)
}
