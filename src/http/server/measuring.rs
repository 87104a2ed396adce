//! Duration and span of each request.

use std::sync::Arc;
use std::time::Instant;

use axum::extract::{MatchedPath, Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use tumen_actors::call_chain;
use tumen_actors::calls::call_durations::{CallDurations, Outcome};
use tumen_actors::trace::{self, Step};
use tumen_core::trace_context::TraceContext;

use crate::http::security::role::is_data_path;
use crate::node::Node;

/// Marks the response of a query that has waited. Its latency doesn't reflect the node's speed.
#[derive(Clone, Copy)]
pub(crate) struct Waited;

/// Middleware that counts the time until the head of the response.
pub(crate) async fn time(
    State(durations): State<Arc<CallDurations>>,
    request: Request,
    next: Next,
) -> Response {
    let begun = Instant::now();
    let response = next.run(request).await;
    record(&durations, &response, begun);
    response
}

/// Counts a request with its duration.
pub(crate) fn record(durations: &CallDurations, response: &Response, begun: Instant) {
    if response.extensions().get::<Waited>().is_none() {
        durations.record(outcome(response), begun.elapsed());
    }
}

/// Middleware that continues the trace in the headers `traceparent` and `tracestate`, or begins one. Probes and scrapes
/// begin none.
pub(crate) async fn trace(request: Request, next: Next) -> Response {
    if !trace::is_enabled() {
        return next.run(request).await;
    }
    let parent =
        request.headers().get("traceparent").and_then(|value| TraceContext::parse(value.to_str().ok()?));
    let parent = parent.map(|parent| {
        let lines = request.headers().get_all("tracestate").iter();
        parent.with_state(
            &lines.map(|line| String::from_utf8_lossy(line.as_bytes())).collect::<Vec<_>>().join(","),
        )
    });
    // Only the application's own routes have the node as an extension.
    let is_of_application =
        is_data_path(request.uri().path()) || request.extensions().get::<Node>().is_some();
    if parent.is_none() && request.method() == Method::GET && !is_of_application {
        return next.run(request).await;
    }
    let route = request.extensions().get().map_or("", MatchedPath::as_str);
    let name = format!("{} {route}", request.method());
    call_chain::traced(Step::Http, &name, parent.as_ref(), next.run(request), outcome).await
}

fn outcome(response: &Response) -> Outcome {
    match response.status() {
        StatusCode::SERVICE_UNAVAILABLE => Outcome::Unavailable,
        StatusCode::GATEWAY_TIMEOUT => Outcome::Timeout,
        status if status.is_server_error() => Outcome::Failed,
        status if status.is_client_error() => Outcome::Rejected,
        _ => Outcome::Ok,
    }
}
