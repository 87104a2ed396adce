//! `GET /events`: the node's events as server-sent events. `?from=N` continues with event number N. The header
//! `Last-Event-ID` continues after the given event, and has precedence: an `EventSource` reconnects with its first URL.
//! `?names=true&prefix=P` adds the events of names and children.
//!
//! ```text
//!  the node's events, numbered and kept ─▶ ┬ id: boot-number ─▶ listener
//!  names and children, on request ───────▶ ┘ no id
//!  from a number that is not kept ───────▶ 410: the oldest number that is kept
//! ```
//!
//! The two kinds of events have separate buffers. A burst of name events reaches only listeners that requested names, and
//! displaces no other event.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::{Stream, stream};
use tokio::sync::OwnedSemaphorePermit;

use crate::http::app::AppState;
use crate::http::registry::name_events::{self, NameSubscription};
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::query;
use crate::http::shapes;
use crate::node::{EventKind, NotStored};

/// Response header with the oldest event number that is kept.
const OLDEST: HeaderName = HeaderName::from_static("x-tumen-events-oldest");

/// Interval of keep-alive messages on an idle stream. They show clients and proxies that the connection works.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// Maximum number of concurrent listeners. It is lower than the limit of connections, so that listeners cannot block other
/// requests.
pub(crate) const LISTENERS_MAX: usize = 256;

/// Reserves the slot of a listener until the permit is dropped.
pub(crate) fn reserve_slot(app: &AppState) -> Result<OwnedSemaphorePermit, ErrorResponse> {
    Arc::clone(&app.listeners).try_acquire_owned().map_err(|_| {
        let message = format!("the limit of {LISTENERS_MAX} event streams is reached; retry later");
        ErrorResponse::new(StatusCode::SERVICE_UNAVAILABLE, "overloaded", message)
    })
}

pub(crate) async fn events(
    State(app): State<AppState>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ErrorResponse> {
    let names =
        name_events::requested_prefix(&uri)?.map(|prefix| NameSubscription::listen(&app.node, prefix));
    let boot = format!("{:x}", app.node.id().boot.0);
    let last = last_event_number(&headers, &boot);
    let requested = requested_start(&uri, &boot)?;
    let start = if last.is_none() { requested } else { None };

    let listener = match start {
        None => app.node.event_log().listen(last),
        Some(from) => {
            // A number from another run is never kept. 0 stands for it and is rejected below.
            let number = from.unwrap_or(0);
            match app.node.event_log().listen_from(number) {
                Ok(listener) => listener,
                Err(err) => return Ok(not_stored(&err, &boot)),
            }
        }
    };

    let slot = reserve_slot(&app)?;
    // The slot becomes free when the stream is dropped.
    let stream = stream::unfold((listener, names, slot), move |(mut listener, mut names, slot)| {
        let stopping = app.stopping.clone();
        let boot = boot.clone();
        async move {
            let next = async {
                tokio::select! {
                    // Name events may arrive without a pause, so the other events have precedence.
                    biased;
                    numbered = listener.next() => numbered.map(|(number, event)| sse_event(&boot, number, &event)),
                    name_event = name_events::next(&mut names) => name_event.map(|event| unnumbered_event(&event)),
                }
            };
            let event = stopping.run_until_cancelled(next).await??;
            Some((Ok::<_, Infallible>(event), (listener, names, slot)))
        }
    });
    Ok(event_stream(stream))
}

/// Returns a stream of events. Without the header, nginx holds them back until its buffer is full.
pub(crate) fn event_stream(
    events: impl Stream<Item = Result<Event, Infallible>> + Send + 'static,
) -> Response {
    ([("x-accel-buffering", "no")], Sse::new(events).keep_alive(KeepAlive::new().interval(KEEP_ALIVE)))
        .into_response()
}

/// Returns the number in `from=N` or `from=BOOT-N`, if the query has one. The inner value is `None` if the number is from
/// another run.
fn requested_start(uri: &Uri, boot: &str) -> Result<Option<Option<u64>>, ErrorResponse> {
    let Some(text) = query::text(uri, "from")? else { return Ok(None) };
    let (of, number) = text.split_once('-').unwrap_or((boot, &text));
    let number = number.parse().map_err(|_| {
        ErrorResponse::bad_request(format!(
            "from={text} is not an event number; expected N or the id of an event"
        ))
    })?;
    Ok(Some(if of == boot { Some(number) } else { None }))
}

/// Rejects a number that is not kept. The response contains the numbers that are.
fn not_stored(reason: &NotStored, boot: &str) -> Response {
    let NotStored { oldest, newest } = reason;
    let message = format!(
        "this event is not stored: the node has the events {oldest} to {newest} of its boot {boot}. Continue with from={oldest}, and read \
         the present state from GET /cluster and GET /partitions"
    );
    let mut response = ErrorResponse::new(StatusCode::GONE, "not_kept", message).into_response();
    response.headers_mut().insert(OLDEST, HeaderValue::from(*oldest));
    response
}

/// Returns the number of the last event that a reconnecting client received. Numbers of an earlier boot are ignored.
fn last_event_number(headers: &HeaderMap, boot: &str) -> Option<u64> {
    let (of, number) = headers.get("last-event-id")?.to_str().ok()?.split_once('-')?;
    if of != boot {
        return None;
    }
    number.parse().ok()
}

fn sse_event(boot: &str, number: u64, event: &EventKind) -> Event {
    unnumbered_event(event).id(format!("{boot}-{number}"))
}

/// Converts an event that has no number. A reconnecting client continues after the last numbered event.
fn unnumbered_event(event: &EventKind) -> Event {
    let event = shapes::Event::from(event);
    let data = serde_json::to_string(&event).expect("an event consists of text and numbers");
    Event::default().event(event.name()).data(data)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_reads_on_from_a_number_of_this_run_only() {
        let from = |query: &str| requested_start(&format!("/events{query}").parse().unwrap(), "1f");
        assert_eq!((from("").unwrap(), from("?names=true").unwrap()), (None, None));
        assert_eq!((from("?from=7").unwrap(), from("?from=1f-7").unwrap()), (Some(Some(7)), Some(Some(7))));
        assert_eq!(from("?names=true&from=1e-7").unwrap(), Some(None), "another run's");
        for bad in ["?from=", "?from=x", "?from=1f-", "?from=-1f-7"] {
            assert!(from(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_client_reads_on_only_where_this_boot_numbered() {
        let last_number = |id: &str| {
            let headers = [("last-event-id".parse().unwrap(), id.parse().unwrap())].into_iter().collect();
            last_event_number(&headers, "1f")
        };
        assert_eq!(last_number("1f-17"), Some(17));
        for other in ["", "17", "1e-17", "1f-", "1f-x", "1f--1"] {
            assert_eq!(last_number(other), None, "{other}");
        }
    }
}
