//! The routes for entities in a program without the feature `entities`. They keep their paths, and name the feature.

use std::future::{Ready, ready};

use axum::Router;
use axum::response::Response;
use axum::routing::any;

use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::workers::calls::Call;
use crate::node::Node;

const PATHS: &[&str] = &[
    "/cluster/indexes",
    "/cluster/indexes/verify",
    "/cluster/messages",
    "/cluster/messages/check",
    "/cluster/messages/failing",
    "/cluster/messages/dead",
    "/cluster/messages/delayed",
    "/cluster/messages/{id}",
    "/cluster/messages/{id}/retry",
    "/cluster/messages/{id}/retry-afresh",
    "/cluster/messages/{id}/skip",
    "/cluster/projections",
    "/cluster/effects",
    "/backup/entity",
    "/entities",
    "/entities/{kind}",
    "/entities/{kind}/{key}",
    "/entities/{kind}/{key}/{message}",
    "/entities/{kind}/{key}/{message}/if-exists",
    "/state/entities/{kind}",
    "/state/entities/{kind}/{key}",
];

pub(crate) fn routes(_: &Node) -> Router<AppState> {
    PATHS.iter().fold(Router::new(), |routes, path| routes.route(path, any(async || needs_feature())))
}

pub(crate) fn call(_: &AppState, _: Call<'_>) -> Ready<Result<Response, ErrorResponse>> {
    ready(Err(needs_feature()))
}

fn needs_feature() -> ErrorResponse {
    ErrorResponse::not_found("this node's program was built without tumen's Cargo feature `entities`")
}
