//! Applies the `Idempotency-Key` of a request to the calls that a route of the application makes.

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use tumen_actors::call_chain::nested::{self, Run};
use tumen_core::partitions::identity::KeyDigest;
use tumen_core::partitions::session::nested::OuterRequest;
use tumen_core::table::attempts::FailedAttempts;

use crate::http::workers::kv::idempotency_key;

/// Middleware that makes your own routes safe to retry. If a request has an `Idempotency-Key`, each call of its route to an entity
/// or a replicated worker takes effect once, and so does each sent message.
///
/// ```no_run
/// use tumen::axum::{Router, middleware::from_fn, routing::post};
/// # async fn transfer() {}
///
/// let routes: Router = Router::new().route("/transfer", post(transfer)).layer(from_fn(tumen::http::idempotent));
/// ```
///
/// A retry runs your route again, and its calls get their stored replies. The key is scoped to the request's method and path, and
/// to the client's [`identity`](crate::http::identity). tumen rejects a call whose parameters differ from those of the first request.
///
/// Don't let the route undo a call before it fails, because the retry would still get that call's reply. Calls from a spawned
/// task, a streamed body or a WebSocket get no keys.
///
/// The response is 400 if the request has several keys, or one that is empty or longer than 255 bytes.
pub async fn idempotent(request: Request, next: Next) -> Response {
    let key = match idempotency_key(request.headers(), KeyDigest::of) {
        Ok(Some(key)) => key,
        Ok(None) => return next.run(request).await,
        Err(rejection) => return rejection.into_response(),
    };

    let outer = OuterRequest::of_route(key, request.method().as_str(), request.uri().path());
    nested::scope(Some(Run::new(outer, None, FailedAttempts::default())), next.run(request)).await
}
