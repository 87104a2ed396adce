//! Takes plain calls from the node's port to their handler without axum's router, whose layers cost a sixth of a write.
//!
//! A request that any further layer would act on is not plain, and takes the router.

use std::time::Instant;

use axum::extract::Request;
use axum::http::header::ORIGIN;
use axum::http::{self, Method};
use axum::response::{IntoResponse, Response};
use tumen_actors::trace;

use super::measuring;
use crate::http::app::AppState;
use crate::http::security::guard::Guard;
use crate::http::security::role::{required_roles, segments};
use crate::http::workers::calls;

/// The state and the guard of the router's routes.
pub(crate) struct Shortcut {
    pub(crate) app: AppState,
    pub(crate) guard: Guard,
}

impl Shortcut {
    /// Returns whether a request is a call that needs no check of parameters, no CORS, no hook and no span.
    pub(crate) fn accepts<B>(&self, request: &http::Request<B>) -> bool {
        let is_call = matches!(
            segments(request.uri().path()),
            [Some("entities" | "workers"), Some(kind), Some(key), Some(message), None]
                if !kind.is_empty() && !key.is_empty() && !message.is_empty()
        );
        is_call
            && request.method() == Method::POST
            && request.uri().query().is_none()
            && !request.headers().contains_key(ORIGIN)
            && !self.guard.has_hook
            && !trace::is_enabled()
    }

    /// Checks, serves and counts a request that it accepts, as the router would.
    pub(crate) async fn serve(&self, mut request: Request) -> Response {
        let begun = Instant::now();
        let required = required_roles(request.method(), request.uri(), &self.app.node.json().routes);
        let response = match self.guard.admit(&mut request, required) {
            Ok(client) => {
                let handling = async { calls::answer(&self.app, request).await.into_response() };
                let response = client.audience().scope(handling).await;
                self.guard.until_revoked(client, response)
            }
            Err(rejection) => *rejection,
        };
        measuring::record(&self.app.durations, &response, begun);
        response
    }
}
