//! The application's own routes on the node's port.
//!
//! ```text
//!  request ─▶ one of tumen's paths? ─ no ─▶ TLS ─▶ a route of the application ─▶ its role, if it has one ─▶ handler
//!                                                   └ none ─▶ its fallback, else the dashboard at `/`, else 404
//! ```

use std::collections::BTreeSet;

use axum::Router;
use axum::body::Body;
use axum::extract::{FromRequestParts, MatchedPath, Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use tokio_util::sync::CancellationToken;
use tumen_actors::caller::changes;

use super::connection_slots::{is_event_stream, is_web_socket};
use super::measuring;
use crate::error::{Error, Result};
use crate::http::health::console::files::{self, console_file};
use crate::http::openapi;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::routes::unknown_route;
use crate::http::security::guard::{self, Guard};
use crate::node::Node;
use crate::node::security::token_role::Role;

/// The routes that an application has added to its builder.
#[derive(Clone, Debug)]
pub(crate) struct OwnRoutes(Option<Router>);

impl OwnRoutes {
    pub(crate) const NONE: Self = Self(None);

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn add(&mut self, role: Option<Role>, routes: Router) {
        let routes = match role {
            Some(role) => routes.layer(from_fn_with_state(role, guard::require_role)),
            None => routes,
        };
        self.0 = Some(self.0.take().unwrap_or_default().merge(routes));
    }

    /// Rejects routes that take one of tumen's paths, because no request would reach them there. A route that begins
    /// with a parameter is meant for the remaining paths.
    pub(crate) async fn check(&self) -> Result<()> {
        let Some(routes) = self.0.clone().filter(Router::has_routes) else { return Ok(()) };
        // axum doesn't list a router's routes. This copy returns the route of a request, and runs none of the application's code.
        let matching = TowerToHyperService::new(routes.reset_fallback().route_layer(from_fn(matched_route)));
        let mut clashes = BTreeSet::new();
        let messages = ["/entities/{kind}/{key}/{message}", "/workers/{kind}/{key}/{message}", "/kv", "/kv/"];
        for path in openapi::built_in_paths().chain(messages).chain(files::reserved_paths()) {
            let example = path.replace(['{', '}'], "~");
            let request = Request::get(&example).body(Body::empty()).expect("tumen's paths are valid");
            let Ok(response) = matching.call(request).await;
            if let Some(MatchedRoute(route)) = response.extensions().get()
                && !route.as_ref().is_some_and(|route| route.starts_with("/{"))
            {
                clashes
                    .insert(route.clone().unwrap_or_else(|| format!("the service that is nested at {path}")));
            }
        }
        if clashes.is_empty() {
            return Ok(());
        }
        Err(Error::Registration(format!(
            "tumen serves the paths of these routes itself: {}; move them, for example under /api",
            Vec::from_iter(clashes).join(", ")
        )))
    }

    /// Returns the router for all requests that are not for tumen, if the application has routes.
    pub(crate) fn router(&self, node: &Node, guard: &Guard, stopping: &CancellationToken) -> Option<Router> {
        // To axum this is still the default fallback. So a fallback of the application replaces it, and it replaces a default
        // one that a role's layer has wrapped.
        let last_resort = Router::new().layer(from_fn(no_own_route));
        let shared = Shared { node: node.clone(), guard: guard.clone(), stopping: stopping.clone() };
        let routes = self.0.clone()?.merge(last_resort);
        Some(routes.layer(from_fn(measuring::trace)).layer(from_fn_with_state(shared, serve)))
    }
}

/// The route that a request has matched. A nested service has none.
#[derive(Clone)]
struct MatchedRoute(Option<String>);

async fn matched_route(path: Option<MatchedPath>, _: Request, _: Next) -> Response {
    axum::Extension(MatchedRoute(path.map(|path| path.as_str().to_owned()))).into_response()
}

#[derive(Clone)]
struct Shared {
    node: Node,
    guard: Guard,
    stopping: CancellationToken,
}

/// Middleware for all routes of the application.
async fn serve(State(shared): State<Shared>, mut request: Request, next: Next) -> Response {
    if let Err(rejection) = shared.guard.check_tls(&request) {
        return shared.guard.reject(&request, rejection);
    }
    // Its client would lose it again in a moment.
    if shared.node.handing_over().is_cancelled() && is_web_socket(request.headers()) {
        return ErrorResponse::from(Error::Stopped).into_response();
    }
    let audience = shared.guard.own_audience();
    request.extensions_mut().insert(shared.node);
    request.extensions_mut().insert(shared.guard);
    let mut response = audience.scope(changes::of_future(next.run(request))).await;
    if !is_event_stream(response.headers().get(CONTENT_TYPE)) {
        return response;
    }
    response.headers_mut().entry("x-accel-buffering").or_insert(HeaderValue::from_static("no"));
    // A stream without an end would delay each stop until its deadline.
    response
        .map(|body| Body::from_stream(body.into_data_stream().take_until(shared.stopping.cancelled_owned())))
}

async fn no_own_route(request: Request, _: Next) -> Response {
    let is_get = matches!(*request.method(), Method::GET | Method::HEAD);
    match console_file(request.uri().path()) {
        Some(dashboard) if is_get => dashboard,
        _ => unknown_route(request.uri().clone()).await.into_response(),
    }
}

/// A handler in [`Builder::routes`](crate::Builder::routes) can take the node as an argument. To do the same
/// in your own server, add `.layer(Extension(node))`.
impl<S: Sync> FromRequestParts<S> for Node {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Response> {
        parts.extensions.get().cloned().ok_or_else(|| {
            let message = "this route has no node; pass its router to Builder::routes, or add .layer(Extension(node)) to it";
            ErrorResponse::new(StatusCode::INTERNAL_SERVER_ERROR, "no_node", message).into_response()
        })
    }
}

/// Your route handlers can return this error. The response has the same status and JSON body as on tumen's
/// own routes, with one exception: `changed` is `null` instead of `false`, because your route may have
/// changed something before the error occurred. `changed` stays `false` only for a rejection, and only if the
/// route has made no call or cast that may have changed something.
///
/// The text of a failure goes only to clients with the role `read` or a higher one. Others get an id, under which the node
/// logs the text.
impl IntoResponse for Error {
    fn into_response(self) -> Response {
        ErrorResponse::of_future(self).into_response()
    }
}
