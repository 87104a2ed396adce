//! The limit that streamed replies, watches of events and waiting queries share, and the errors of their streams.

use axum::http::StatusCode;
use axum::response::sse::Event;
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use serde_json::json;

use crate::http::app::AppState;
use crate::http::health::events::event_stream;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::server::connection_slots::ShareUsedUp;
use crate::http::server::listener::Limits;
use crate::http::shapes::ErrorBody;
use crate::node::Node;

/// Maximum number of streams: five eighths of the connections, so that connections remain for other requests.
pub(crate) fn watchers_max(node: &Node) -> usize {
    Limits::of(node).connections_allowed() * 5 / 8
}

pub(crate) fn too_many_watchers(app: &AppState) -> Response {
    let message = format!(
        "this node has reached its limit of {} watchers and streams; use another node, or retry later",
        watchers_max(&app.node)
    );
    let rejection = ErrorResponse::new(StatusCode::SERVICE_UNAVAILABLE, "overloaded", message);
    (axum::Extension(ShareUsedUp), rejection).into_response()
}

/// Returns a stream that has only an error. A browser connects again after it.
pub(crate) fn connect_again(code: &str, message: String) -> Response {
    event_stream(stream::iter([Ok(failed(code, message))]))
}

pub(crate) fn failed(code: &str, message: String) -> Event {
    Event::default().event("failed").data(json!(ErrorBody::unchanged(code, message)).to_string())
}
