//! `GET /entities/{kind}/{key}/events`: the events of one entity as server-sent events.
//!
//! The stream begins after `Last-Event-ID` or `?lastEventId=ID`, else after `?after=ID`, else at the entity's present. A browser
//! gives up after any status but 200, so a failover only makes the stream wait, and a later error is an event.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};
use axum::response::sse::Event;
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use serde_json::json;

use crate::entity::{EventId, Watched};
use crate::http::app::AppState;
use crate::http::health::events::event_stream;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::query;
use crate::http::routes::wrong_method;
use crate::http::workers::calls::segment;
use crate::http::workers::watchers::{failed, too_many_watchers};

/// Time after which a browser connects again.
const RECONNECT_AFTER: Duration = Duration::from_millis(500);

/// Adds the header with the id from which a client can watch what it has just read.
pub(crate) fn with_event_id(mut response: Response, id: Option<EventId>) -> Response {
    let value = id.and_then(|id| HeaderValue::try_from(id.to_string()).ok());
    response.headers_mut().extend(value.map(|value| (HeaderName::from_static("tumen-event-id"), value)));
    response
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct WatchQuery {
    after: Option<String>,
}

pub(crate) async fn watch(
    State(app): State<AppState>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ErrorResponse> {
    let kind = segment(&uri, 1)?;
    let key = segment(&uri, 2)?;
    if segment(&uri, 3)? != "events" {
        return Ok(([("allow", "POST")], wrong_method(Method::GET, uri).await).into_response());
    }

    let write = app.node.json().events.get(&*kind).map(|events| events.write).ok_or_else(|| {
        ErrorResponse::not_found(format!(
            "entities of the kind {kind:?} offer no events over HTTP; register them with events_http"
        ))
    })?;
    app.node.entity_client().check_entity(&kind, &key)?;

    let resumed = headers.get("last-event-id").map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned());
    let after = resumed.filter(|id| !id.is_empty()).or(query::fields::<WatchQuery>(&uri)?.after);
    let after: Option<EventId> =
        after.map(|id| id.parse().map_err(|err| ErrorResponse::bad_request(format!("{err}")))).transpose()?;

    let Ok(slot) = Arc::clone(&app.watchers).try_acquire_owned() else {
        return Ok(too_many_watchers(&app));
    };
    let watched = app.node.event_requests().watch_entity(&kind, &key, after);

    let events = stream::unfold(Some((watched, after.is_none(), slot)), move |next| async move {
        let (mut watched, is_first, slot) = next?;
        let event = match watched.next().await? {
            Ok(Watched::Missed { id }) => Event::default()
                .event(if is_first { "start" } else { "missed" })
                .id(id.to_string())
                .data("{}"),
            Ok(Watched::Event { id, event }) => match write(&event) {
                Ok(json) => Event::default().id(id.to_string()).data(json),
                Err(err) => Event::default()
                    .event("missed")
                    .id(id.to_string())
                    .data(json!({ "unreadable": err.to_string() }).to_string()),
            },
            // The client connects again, and continues after the last event that it has.
            Err(err) => return Some((failed(err.code(), err.to_string()), None)),
        };
        Some((event, Some((watched, false, slot))))
    });
    let events =
        stream::iter([Event::default().retry(RECONNECT_AFTER)]).chain(events).map(Ok::<_, Infallible>);
    let events = events.take_until(app.stopping.cancelled_owned());
    Ok(event_stream(events))
}
