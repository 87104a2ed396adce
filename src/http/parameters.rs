//! Refuses a parameter that nearly is one of its route's, because a request that ignores it does something else than its
//! client meant. Unrelated parameters pass: proxies and libraries add their own.

use axum::extract::Request;
use axum::http::{HeaderValue, Uri};

use super::error_response::ErrorResponse;
use super::kv::percent_decoded;
use super::operations::{MESSAGE_PARAMETERS, Operation};

/// The parameter in which libraries for `EventSource` send the header `Last-Event-ID`.
pub(super) const LAST_EVENT_ID: &str = "lastEventId";
/// What clients write in place of the ending `_ms`.
const UNITS: &str = "ns nanos us micros ms msec msecs milli millis milliseconds inms s sec secs second seconds inseconds \
                     m min mins minutes h hours d days time ed by for until";
/// Words that are one letter away from a parameter, and are no slip.
const OTHER_WORDS: [&str; 8] = ["seed", "spend", "sand", "decay", "last", "list", "ad", "code"];

/// Checks the parameters of a request, and moves [`LAST_EVENT_ID`] into its header.
pub(super) fn check(request: &mut Request) -> Result<(), ErrorResponse> {
    let uri = request.uri();
    let Some(query) = uri.query() else { return Ok(()) };
    let Some(operation) = Operation::find(request.method(), uri.path()) else { return Ok(()) };

    let mut last_event = None;
    let mut others = Vec::new();
    for pair in query.split('&') {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        if name == LAST_EVENT_ID && operation.parameters.contains("Last-Event-ID") {
            last_event = Some(decoded(value));
            continue;
        }
        let name = decoded(name);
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

fn decoded(text: &str) -> String {
    String::from_utf8_lossy(percent_decoded(text.as_bytes(), true).as_deref().unwrap_or(text.as_bytes()))
        .into_owned()
}

/// Returns what to write instead of a near miss.
fn advice_on(name: &str, operation: &Operation) -> Option<String> {
    let is_header = |known: &str| known.starts_with(char::is_uppercase);
    let mut known = operation.parameters.split_whitespace().map(|it| it.trim_end_matches('!'));
    if !is_header(name) && known.clone().any(|it| it == name) {
        return None;
    }
    // A URL that was copied from HTML has `&amp;`.
    let name = letters(name.trim_start_matches("amp;"));
    if OTHER_WORDS.contains(&name.as_str()) {
        return None;
    }
    if name == "ifexists" && operation.parameters == MESSAGE_PARAMETERS {
        return Some("for an entity, add /if-exists to the path".to_owned());
    }
    if let Some(meant) = known.find(|it| resembles(&name, it)) {
        return Some(match meant {
            "Last-Event-ID" => format!("use {LAST_EVENT_ID}, or the header {meant}"),
            _ if is_header(meant) => format!("use the header {meant}"),
            _ if meant.ends_with("_ms") => format!("use {meant}, in milliseconds"),
            _ => format!("use {meant}"),
        });
    }
    let fields = operation.request.split_whitespace();
    let mut options =
        fields.filter_map(|it| it.strip_suffix(":boolean").or_else(|| it.strip_suffix(":integer")));
    options.find(|it| resembles(&name, it)).map(|meant| format!("put {meant} into the JSON of the body"))
}

fn resembles(name: &str, known: &str) -> bool {
    let has_other_unit = |stem: String| {
        is_slip_of(name, &stem)
            || name.strip_prefix(&stem).is_some_and(|unit| UNITS.split(' ').any(|it| it == unit))
    };
    is_slip_of(name, &letters(known)) || known.strip_suffix("_ms").map(letters).is_some_and(has_other_unit)
}

/// Returns whether at most one letter after the first is missing, added, replaced, or swapped with the next.
fn is_slip_of(name: &str, known: &str) -> bool {
    let same = name.bytes().zip(known.bytes()).take_while(|(one, other)| one == other).count();
    let name = &name.as_bytes()[same..];
    let known = &known.as_bytes()[same..];
    let is_swapped =
        matches!((name, known), ([a, b, one @ ..], [c, d, other @ ..]) if a == d && b == c && one == other);
    same > 0
        && (is_swapped
            || name.get(1..) == known.get(1..)
            || name.get(1..) == Some(known)
            || known.get(1..) == Some(name))
}

/// Removes the differences between `delay_ms`, `delay-ms` and `delayMs`.
fn letters(name: &str) -> String {
    name.chars().filter(|it| it.is_alphanumeric()).map(|it| it.to_ascii_lowercase()).collect()
}
