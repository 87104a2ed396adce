//! Rejects each parameter that its route doesn't have, because a request that ignores a typo doesn't do what its client
//! meant.

use std::time::Duration;

use axum::body::{HttpBody, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderValue, Method};

use super::error_response::ErrorResponse;
use super::json_body::{fields_of, without_mark};
use super::query;
use super::spelling::Spelling;
use crate::http::operations::Operation;

/// The parameter with which libraries such as jQuery defeat caches. Every route ignores it.
const CACHE_BUSTER: &str = "_";
/// The parameters that an index lookup takes once for each part of a tuple.
const REPEATABLE: [&str; 2] = ["value", "none"];
/// The parameter in which libraries for `EventSource` send the header `Last-Event-ID`.
pub(crate) const LAST_EVENT_ID: &str = "lastEventId";
/// Limits of the search for parameters in a body that its route does not read.
const UNUSED_BODY_LEN_MAX: usize = 4 << 10;
const UNUSED_BODY_WITHIN: Duration = Duration::from_secs(5);

/// Checks the parameters of a request, and copies [`LAST_EVENT_ID`] into its header.
pub(crate) fn check(request: &mut Request) -> Result<(), ErrorResponse> {
    let uri = request.uri();
    if uri.query().is_none() {
        return Ok(());
    }
    let Some(operation) = Operation::find(request.method(), uri.path()) else { return Ok(()) };

    let takes_last_event = operation.parameters.contains("Last-Event-ID");
    let known = operation.parameter_names().filter(|name| !is_header(name));
    let known: Vec<&str> = known.chain(takes_last_event.then_some(LAST_EVENT_ID)).collect();
    let mut seen = Vec::new();
    for (name, _) in query::all(uri)? {
        if name == CACHE_BUSTER {
            continue;
        }
        if !known.contains(&&*name) {
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            return Err(ErrorResponse::bad_request(format!(
                "this route has no parameter {name:?}; it takes {known}"
            )));
        }
        if seen.contains(&name) {
            return Err(ErrorResponse::bad_request(format!("the parameter {name} is given twice")));
        }
        if !REPEATABLE.contains(&&*name) {
            seen.push(name);
        }
    }

    let Some(id) = query::parsed(uri, LAST_EVENT_ID, "the id of an event")? else { return Ok(()) };
    // A browser that connects again keeps its URL, so the header is newer.
    if request.headers().get("last-event-id").is_none_or(HeaderValue::is_empty) {
        request.headers_mut().insert("last-event-id", id);
    }
    Ok(())
}

/// Returns the operation of a request that has a body, although its route takes only parameters.
pub(crate) fn with_unused_body(request: &Request) -> Option<Operation> {
    if !matches!(*request.method(), Method::POST | Method::DELETE) || request.body().is_end_stream() {
        return None;
    }
    let operation = Operation::find(request.method(), request.uri().path())?;
    let is_message = operation.path.is_empty();
    (!is_message && operation.request.is_empty() && !operation.parameters.is_empty()).then_some(operation)
}

/// Takes such a body, and rejects it if it has a parameter as a field.
pub(crate) async fn check_unused_body(
    request: &mut Request,
    operation: Operation,
) -> Result<(), ErrorResponse> {
    let body = to_bytes(std::mem::take(request.body_mut()), UNUSED_BODY_LEN_MAX);
    let Ok(Ok(body)) = tokio::time::timeout(UNUSED_BODY_WITHIN, body).await else { return Ok(()) };

    for name in fields_of(&without_mark(body).unwrap_or_default()).keys() {
        let Some(spelling) = Spelling::of(name) else { continue };
        if let Some(meant) = operation.parameter_names().find(|it| spelling.resembles(it)) {
            let location = if is_header(meant) { "header" } else { "query parameter" };
            return Err(ErrorResponse::bad_request(format!(
                "this route reads no field {name:?} from its body; use the {location} {meant}"
            )));
        }
    }
    Ok(())
}

fn is_header(name: &str) -> bool {
    name.starts_with(char::is_uppercase)
}
