//! A streamed reply as server-sent events. The last event is `end` or `failed`, so a client notices a lost connection.
//!
//! Many clients post again automatically, with the last id that they have seen. Such a request runs no handler:
//!
//! ```text
//!  a number ─▶ 200, `failed`   generated clients repeat any other status, and stop when a body ends
//!  `closed` ─▶ 204             an EventSource connects again when a body ends, and stops at any other status
//! ```

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use axum::http::header::CACHE_CONTROL;
use axum::http::{HeaderMap, StatusCode};
use axum::response::sse::Event;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::sync::OwnedSemaphorePermit;
use tumen_core::encoding::Encoding;

use crate::error::Error;
use crate::http::app::AppState;
use crate::http::health::events::event_stream;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::security::audience::Audience;
use crate::json::JsonRoute;
use crate::message::decode;
use crate::node::Node;
use crate::streams::ReplyStream;
use crate::streams::opening::check_reader;

/// Id of the last event. The items count from 1.
const CLOSED: &str = "closed";
/// A proxy may hold back the head until the body begins. The id marks a client that returns before the first item.
const OPENING: &str = ": open\nid: 0\n\n";
/// npm's `eventsource` keeps only the id of an event with data. Clients that yield each `data:` skip a field without a colon.
const OPENING_AS_EVENT: &str = ": open\nevent: start\ndata\nid: 0\n\n";

/// Capacity for one response. It is taken before the call, so that a rejection has changed nothing.
pub(crate) struct StreamSlot {
    node: Node,
    opening: &'static str,
    _permit: OwnedSemaphorePermit,
}

impl StreamSlot {
    /// `None`: the node has too many watchers and streams.
    pub(crate) fn take(app: &AppState, opening: &'static str) -> Result<Option<Self>, ErrorResponse> {
        check_reader(&app.node)?;
        let permit = Arc::clone(&app.watchers).try_acquire_owned().ok();
        Ok(permit.map(|permit| Self { node: app.node.clone(), opening, _permit: permit }))
    }

    pub(crate) fn respond(
        self,
        route: &JsonRoute,
        reply: &[u8],
        encoding: Encoding,
    ) -> Result<Response, ErrorResponse> {
        let ticket =
            decode(reply, encoding).map_err(|err| Error::failed(format!("the reply is no stream: {err}")))?;
        let items = ReplyStream::claim(&self.node, ticket, route.write_reply);
        let opening = stream::iter([Ok(Bytes::from(self.opening))]);

        // The body is sent after the handler has returned.
        let audience = Audience::current();
        let events = stream::unfold(Some((items, 1_u64, self)), move |next| async move {
            let (mut items, number, slot) = next?;
            Some(match items.next().await {
                Some(Ok(json)) => {
                    let item = Event::default().data(String::from_utf8_lossy(&json)).id(number.to_string());
                    (item, Some((items, number + 1, slot)))
                }
                Some(Err(err)) => (failed(err.into(), audience), None),
                None => (Event::default().event("end").data("{}").id(CLOSED), None),
            })
        });
        let response = event_stream(events.map(Ok::<_, Infallible>));
        Ok(response.map(|body| Body::from_stream(opening.chain(body.into_data_stream()))))
    }
}

/// Returns the first lines of a response. A reader of 0.1.9's streams may take any further event for an item, so only a
/// request with the header of an `EventSource` gets one.
pub(crate) fn opening_for(headers: &HeaderMap) -> &'static str {
    if headers.get(CACHE_CONTROL).is_some_and(|it| it == "no-cache") { OPENING_AS_EVENT } else { OPENING }
}

/// Responds to a client that wants to continue a stream. Returns `None` if the request opens a new stream.
pub(crate) fn respond_to_reconnect(headers: &HeaderMap) -> Option<Response> {
    let last = headers.get("last-event-id").filter(|id| !id.is_empty())?;
    if last == CLOSED {
        return Some(StatusCode::NO_CONTENT.into_response());
    }
    let reason = "its connection was lost, and a request with Last-Event-ID neither continues nor repeats it";
    Some(only_failure(ErrorResponse::from(Error::StreamCut(reason.to_owned())).public()))
}

/// Returns a stream that has only its last event.
pub(crate) fn only_failure(error: ErrorResponse) -> Response {
    event_stream(stream::iter([Ok(failed(error, Audience::current()))]))
}

fn failed(error: ErrorResponse, audience: Audience) -> Event {
    Event::default().event("failed").data(format!("{{\"error\":{}}}", error.into_json(audience))).id(CLOSED)
}
