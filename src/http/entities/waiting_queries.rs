//! A query with `#[waits]` over HTTP: 200 with its first `Some`, or 202 with `null` if there is none yet.

use std::time::Duration;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::FutureExt;
use tumen_core::encoding::{self, Encoding};

use crate::error::Error;
use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::server::measuring::Waited;
use crate::http::workers::calls::{json_response, respond};
use crate::http::workers::watchers::too_many_watchers;
use crate::json::JsonRoute;

pub(crate) async fn answer(
    app: &AppState,
    route: &JsonRoute,
    key: &[u8],
    envelope: Bytes,
    within: Duration,
) -> Response {
    let Ok(_slot) = app.watchers.try_acquire() else { return too_many_watchers(app) };
    let had_ended = app.node.runtime().ended().now_or_never().is_some();

    let result = tokio::select! {
        biased;
        result = app.node.waiting_queries().wait(key, envelope, within) => result,
        // The end of a stop waits for the requests in flight.
        () = app.node.handed_over(), if !had_ended => Err(Error::Stopped),
    };
    let mut response = match result {
        Ok(Ok(reply)) if reply == encoding::NONE => not_yet(),
        // The client retries as after any 202, so a deploy causes no error.
        Err(Error::Stopped) if !had_ended => not_yet(),
        Ok(reply) => respond(route, reply, Encoding::Named, None).into_response(),
        Err(err) => ErrorResponse::from(err).into_response(),
    };
    // The node's own failures still count.
    if !response.status().is_server_error() {
        response.extensions_mut().insert(Waited);
    }
    response
}

fn not_yet() -> Response {
    let mut response = json_response(b"null".to_vec());
    *response.status_mut() = StatusCode::ACCEPTED;
    response
}
