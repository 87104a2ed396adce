//! Marks the answers of a node that has not joined its cluster, or does not know its present state.

use axum::extract::{Request, State};
use axum::http::{HeaderName, HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use tumen_core::GroupId;

use super::error_response::ErrorResponse;
use crate::node::Node;

const CAVEAT: HeaderName = HeaderName::from_static("x-tumen-caveat");

/// First segments of the routes that answer from the node's table of names.
const NAME_ROUTES: [&str; 4] = ["registry", "children", "singletons", "meta"];

/// Middleware for admitted requests. Writes need no mark, because they fail on such a node.
pub(super) async fn mark(State(node): State<Node>, request: Request, next: Next) -> Response {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return next.run(request).await;
    }
    let reads_names = request.uri().path().split('/').nth(1).is_some_and(|it| NAME_ROUTES.contains(&it));
    let Some(caveat) = caveat(&node, reads_names) else { return next.run(request).await };

    // An empty list or a 404 would claim that the cluster has no such names.
    let mut response = if reads_names && node.snapshot().is_none() {
        let why =
            "this node has not joined a cluster, so it knows no names; GET /ready returns what it waits for";
        ErrorResponse::new(StatusCode::SERVICE_UNAVAILABLE, "no_plan", why).into_response()
    } else {
        next.run(request).await
    };
    response.headers_mut().insert(CAVEAT, HeaderValue::from_static(caveat));
    response
}

fn caveat(node: &Node, reads_names: bool) -> Option<&'static str> {
    let Some(known) = node.cluster().view() else { return Some("not_joined") };
    let view = known.view();
    let member = view.snapshot().member(node.name().as_str());

    if view.is_cut_off() {
        Some("cut_off")
    } else if member.is_none_or(|member| member.id() != node.id()) {
        Some("not_joined")
    } else if reads_names && known.lost().keys().any(|partition| partition.group == GroupId::Names) {
        Some("names_lost")
    } else {
        None
    }
}
