//! Rejects a parameter that looks like a misspelling of one of its route's parameters, because a request that ignores
//! it doesn't do what its client meant. Unrelated parameters pass: proxies and libraries add their own.

use std::time::Duration;

use axum::body::{HttpBody, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderValue, Method, Uri};

use super::error_response::ErrorResponse;
use super::json_body::{fields_of, without_mark};
use super::query::{self, Parameter};
use super::spelling::{Spelling, use_instead};
use crate::http::operations::{MESSAGE_PARAMETERS, Operation};

/// The parameter in which libraries for `EventSource` send the header `Last-Event-ID`.
pub(crate) const LAST_EVENT_ID: &str = "lastEventId";
/// Limits of the search for parameters in a body that its route does not read.
const UNUSED_BODY_LEN_MAX: usize = 4 << 10;
const UNUSED_BODY_WITHIN: Duration = Duration::from_secs(5);

/// Checks the parameters of a request, and moves [`LAST_EVENT_ID`] into its header.
pub(crate) fn check(request: &mut Request) -> Result<(), ErrorResponse> {
    let uri = request.uri();
    if uri.query().is_none() {
        return Ok(());
    }
    let Some(operation) = Operation::find(request.method(), uri.path()) else { return Ok(()) };

    let mut last_event = None;
    let mut others = Vec::new();
    for Parameter { name, encoded, pair } in query::all(uri) {
        if name == LAST_EVENT_ID && operation.parameters.contains("Last-Event-ID") {
            last_event = Some(query::decoded_lossy(encoded));
            continue;
        }
        if let Some(advice) = advice_on(&name, &operation) {
            return Err(ErrorResponse::bad_request(format!(
                "this route has no parameter {name:?}; {advice}"
            )));
        }
        others.push(pair);
    }

    let Some(id) = last_event else { return Ok(()) };
    let invalid = || ErrorResponse::bad_request("lastEventId must be the id of an event");
    let id = HeaderValue::try_from(id).map_err(|_| invalid())?;
    let uri = Uri::try_from(format!("{}?{}", uri.path(), others.join("&"))).map_err(|_| invalid())?;
    *request.uri_mut() = uri;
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
            let place = if is_header(meant) { "header" } else { "query parameter" };
            return Err(ErrorResponse::bad_request(format!(
                "this route reads no field {name:?} from its body; use the {place} {meant}"
            )));
        }
    }
    Ok(())
}

fn is_header(name: &str) -> bool {
    name.starts_with(char::is_uppercase)
}

/// Returns what to write instead of a near miss.
fn advice_on(name: &str, operation: &Operation) -> Option<String> {
    let mut known = operation.parameter_names();
    if !is_header(name) && known.clone().any(|it| it == name) {
        return None;
    }

    // A URL that was copied from HTML has `&amp;`.
    let spelling = Spelling::of(name.trim_start_matches("amp;"))?;
    if spelling.is_variant_of("if-exists") && operation.parameters == MESSAGE_PARAMETERS {
        return Some("for an entity, add /if-exists to the path".to_owned());
    }
    if let Some(meant) = known.find(|it| spelling.resembles(it)) {
        return Some(match meant {
            "Last-Event-ID" => format!("use {LAST_EVENT_ID}, or the header {meant}"),
            _ if is_header(meant) => format!("use the header {meant}"),
            _ => use_instead(meant),
        });
    }
    let meant = operation.optional_fields().find(|it| spelling.resembles(it))?;
    Some(format!("put {meant} into the JSON of the body"))
}
