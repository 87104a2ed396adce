//! The hook's decisions on the entities whose query a lookup runs.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};

use super::AdmittedByHook;
use crate::error::{Error, Result};
use crate::http::requests::error_response::ErrorResponse;
use crate::index::FoundRow;
use crate::json::JsonRoute;
use crate::node::security::token_role::Role;

/// Number of decisions on one page that run concurrently.
const CONCURRENCY: usize = 64;

impl AdmittedByHook {
    /// Removes the rows whose query the hook denies, and returns their number. The others get the identities that the
    /// hook returns.
    pub(crate) async fn retain_admitted(
        &self,
        request: &mut Request,
        route: &JsonRoute,
        rows: &mut Vec<FoundRow>,
    ) -> Result<usize, Box<Response>> {
        let asked: Vec<_> = rows.iter_mut().map(|row| self.decide(route, row)).collect();
        let mut decided = stream::iter(asked).buffered(CONCURRENCY);
        let mut decisions = Vec::new();
        let mut failure = None;
        while failure.is_none()
            && let Some(decision) = decided.next().await
        {
            match decision {
                Ok(is_admitted) => decisions.push(is_admitted),
                // The hook has called an entity that has since been deleted.
                Err(Error::NoSuchEntity) => decisions.push(false),
                Err(reason) => failure = Some(reason),
            }
        }
        drop(decided);

        // The token comes last, so that the application's own bearer tokens don't count as wrong ones.
        let rejected = decisions.iter().filter(|is_admitted| !**is_admitted).count();
        if (rejected == 0 && failure.is_none()) || self.guard.overrides_hook(request, &[Role::Read]).is_some()
        {
            return Ok(0);
        }
        if let Some(reason) = failure {
            return Err(Box::new(undecided(reason)));
        }

        let mut decisions = decisions.into_iter();
        rows.retain(|_| decisions.next() == Some(true));
        Ok(rejected)
    }

    async fn decide(&self, route: &JsonRoute, row: &mut FoundRow) -> Result<bool> {
        let access = self.lookup.for_found(route, &row.key);
        let identity = Arc::clone(&access.identity);
        let is_admitted = access.decide().await?;
        if is_admitted {
            row.identity = identity.lock().take();
        }
        Ok(is_admitted)
    }
}

/// Only the text of an error with a status of 4xx is meant for the client.
fn undecided(err: Error) -> Response {
    let message =
        format!("the application could not decide on an entity of this page ({}); retry", err.code());
    let response = ErrorResponse::from(err).into_response();
    if response.status().is_client_error() {
        return response;
    }
    ErrorResponse::new(StatusCode::SERVICE_UNAVAILABLE, "not_ready", message).into_response()
}
