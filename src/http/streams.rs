//! A streamed reply as server-sent events. The last event is `end` or `failed`, so a client notices a lost connection.

use std::convert::Infallible;
use std::sync::Arc;

use axum::response::Response;
use axum::response::sse::Event;
use futures_util::{StreamExt, stream};
use tokio::sync::OwnedSemaphorePermit;
use tumen_core::encoding::Encoding;

use super::app::AppState;
use super::error_response::ErrorResponse;
use super::events::event_stream;
use crate::error::Error;
use crate::json::JsonRoute;
use crate::message::decode;
use crate::node::Node;
use crate::streams::ReplyStream;
use crate::streams::opening::check_reader;

/// Room for one response. It is taken before the call, so that a refusal has changed nothing.
pub(super) struct StreamSlot {
    node: Node,
    _permit: OwnedSemaphorePermit,
}

impl StreamSlot {
    /// `None`: the node has too many watchers and streams.
    pub(super) fn take(app: &AppState) -> Result<Option<Self>, ErrorResponse> {
        check_reader(&app.node)?;
        let permit = Arc::clone(&app.watchers).try_acquire_owned().ok();
        Ok(permit.map(|permit| Self { node: app.node.clone(), _permit: permit }))
    }

    pub(super) fn respond(
        self,
        route: &JsonRoute,
        reply: &[u8],
        encoding: Encoding,
    ) -> Result<Response, ErrorResponse> {
        let ticket =
            decode(reply, encoding).map_err(|why| Error::failed(format!("the reply is no stream: {why}")))?;
        let items = ReplyStream::claim(&self.node, ticket, route.write_reply);

        let events = stream::unfold(Some((items, self)), |next| async move {
            let (mut items, slot) = next?;
            let event = Event::default();
            Some(match items.next().await {
                Some(Ok(json)) => (event.data(String::from_utf8_lossy(&json)), Some((items, slot))),
                Some(Err(why)) => {
                    let error = ErrorResponse::from(why).into_json();
                    (event.event("failed").data(format!("{{\"error\":{error}}}")), None)
                }
                None => (event.event("end").data("{}"), None),
            })
        });
        // A proxy may hold back the head until the body begins.
        let opened = stream::iter([Event::default().comment("open")]);
        Ok(event_stream(opened.chain(events).map(Ok::<_, Infallible>)))
    }
}
