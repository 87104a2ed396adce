//! Marks the responses of a node that has not joined its cluster, or does not know the cluster's current state.

use axum::extract::{Request, State};
use axum::http::{HeaderName, HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use tumen_actors::node::Uninformed;

use crate::http::requests::error_response::ErrorResponse;
use crate::http::security::audit_layer::ErrorCode;
use crate::http::security::role::segments;
use crate::node::Node;
use crate::node::membership::unavailability;

pub(crate) const CAVEAT: HeaderName = HeaderName::from_static("x-tumen-caveat");

/// Middleware for admitted requests. Writes need no mark, because they fail on such a node.
pub(crate) async fn mark(State(node): State<Node>, request: Request, next: Next) -> Response {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return next.run(request).await;
    }

    let path = segments(request.uri().path());
    let is_probe = matches!(path, [Some("ready"), ..]);
    let reads_names = matches!(
        path,
        [Some("registry" | "children" | "singletons" | "meta"), ..]
            | [Some("cluster"), Some("shards" | "child-states"), ..]
    );
    let reads_tables = reads_names
        || matches!(
            path,
            [Some("groups" | "topics"), ..]
                | [Some("backup"), Some("config" | "meta" | "children" | "names"), ..]
        );
    let Some(caveat) = caveat(&node, reads_names) else { return next.run(request).await };

    // An empty list or a 404 would claim that the cluster has no such names.
    let mut response = if reads_tables && node.snapshot().is_none() {
        let reason =
            "this node has not joined a cluster, so it knows no names; GET /ready returns what it waits for";
        ErrorResponse::new(StatusCode::SERVICE_UNAVAILABLE, "no_plan", reason).into_response()
    } else {
        next.run(request).await
    };

    if !is_probe
        && let Some(ErrorCode(code)) = response.extensions().get()
        && let Some(outage) = unavailability::caused_by_arbiter(node.runtime(), code)
    {
        response = ErrorResponse::from(outage).into_response();
    }
    response.headers_mut().insert(CAVEAT, HeaderValue::from_static(caveat));
    response
}

/// Returns why the knowledge of this node may be outdated.
pub(crate) fn caveat(node: &Node, reads_names: bool) -> Option<&'static str> {
    let Some(known) = node.cluster().view() else { return Some("not_joined") };
    let view = known.view();

    if view.is_isolated() {
        return Some(if node.runtime().is_paused_by_arbiter() { "arbiter_away" } else { "cut_off" });
    }
    if !view.snapshot().names(node.id()) {
        return Some("not_joined");
    }
    if !reads_names {
        return None;
    }

    Some(match unavailability::check_all_directories(node.runtime()).err()? {
        Uninformed::Lost(_) => "names_lost",
        Uninformed::NoLease => "cut_off",
        Uninformed::NotJoined | Uninformed::Loading => "not_joined",
    })
}
