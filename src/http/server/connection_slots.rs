//! Shares the port's connections, so that requests that last leave a reserve to short ones.
//!
//! ```text
//!  in use   0 ──────── 7/8 ────────────────────── 15/16 ─────────────────────────────── all
//!                       no new stream of events    a new GET or streamed body ends       only probes
//!                       and no new WebSocket       after 1 s
//! ```

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::header::{ACCEPT, CONTENT_TYPE, UPGRADE};
use axum::http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use axum::response::{IntoResponse, Response};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;
use tumen_actors::cluster::health_monitor::{Health, Source};
use tumen_core::cluster::health::Reason;

use super::listener::Limits;
use crate::http::requests::error_response::ErrorResponse;

/// Paths that are served above the limit. A probe that fails would restart a healthy node, or take its clients away.
const PROBES: [&str; 4] = ["/health", "/ready", "/health/cluster", "/metrics"];
/// Operators' streams, which may use the first half of the reserve.
const OPERATOR_STREAMS: [&str; 2] = ["/events", "/console/stream"];
/// A request that takes longer is not short.
const SHORT: Duration = Duration::from_secs(1);
/// Shortest time for which health shows a rejection.
const REPORTED_FOR: Duration = Duration::from_secs(5);

/// Marks the response of a route whose own share of the connections is used up.
#[derive(Clone, Copy)]
pub(crate) struct ShareUsedUp;

/// The connections of one port.
#[derive(Debug)]
pub(crate) struct Slots {
    limits: Limits,
    permits: Arc<Semaphore>,
    /// The limit at the last new connection. It follows the limit of open files, which may change at any time.
    limit: AtomicUsize,
    rejected: Notify,
}

/// The terms on which a request is served.
pub(crate) enum ServingTerms {
    Free,
    Short(ShortRequest),
    Rejected,
}

/// A request that uses the reserve.
pub(crate) struct ShortRequest {
    slots: Arc<Slots>,
    is_get: bool,
    may_stream: bool,
    is_timed: bool,
}

impl Slots {
    pub(crate) fn new(limits: Limits) -> Self {
        let permits = Arc::new(Semaphore::new(limits.connections_max));
        Self { limits, permits, limit: limits.connections_allowed().into(), rejected: Notify::new() }
    }

    pub(crate) fn take(&self) -> Option<OwnedSemaphorePermit> {
        self.limit.store(self.limits.connections_allowed(), Ordering::Relaxed);
        if self.free() == 0 {
            return None;
        }
        Arc::clone(&self.permits).try_acquire_owned().ok()
    }

    pub(crate) fn admit<B>(self: &Arc<Self>, request: &Request<B>, has_slot: bool) -> ServingTerms {
        let path = request.uri().path();
        if (has_slot && !self.is_reserve_used()) || PROBES.contains(&path) {
            return ServingTerms::Free;
        }

        let is_timed = self.is_almost_full();
        let may_stream = !is_timed && OPERATOR_STREAMS.contains(&path);
        if !has_slot || (asks_for_stream(request) && !may_stream) {
            return ServingTerms::Rejected;
        }

        let is_get = request.method() == Method::GET;
        ServingTerms::Short(ShortRequest { slots: Arc::clone(self), is_get, may_stream, is_timed })
    }

    /// Records a rejection, and returns its response.
    pub(crate) fn reject(&self) -> ErrorResponse {
        self.record_rejection();
        let message = format!(
            "too many connections: this node allows {} (http_connections), and keeps an eighth for short requests; use another node, or retry later",
            self.limit()
        );
        ErrorResponse::new(StatusCode::SERVICE_UNAVAILABLE, "overloaded", message)
    }

    pub(crate) fn record_rejection(&self) {
        self.rejected.notify_one();
    }

    /// Reports the limit to the health check from each rejection until there is capacity again. It never returns.
    pub(crate) async fn report_to(self: Arc<Self>, health: Health) {
        let source = Source::new("http");
        loop {
            self.rejected.notified().await;
            health.report(source, [Reason::HttpConnectionsFull { limit: self.limit() as u64 }]);

            sleep(REPORTED_FOR).await;
            while self.rejected.notified().now_or_never().is_some() || self.free() <= self.limit() / 8 {
                sleep(REPORTED_FOR).await;
            }
            health.report(source, []);
        }
    }

    /// Returns whether more than half of the connections are in use.
    pub(crate) fn is_crowded(&self) -> bool {
        self.free() < self.limit().div_ceil(2)
    }

    fn is_reserve_used(&self) -> bool {
        self.free() < self.limit() / 8
    }

    fn is_almost_full(&self) -> bool {
        self.free() < self.limit() / 16
    }

    fn limit(&self) -> usize {
        self.limit.load(Ordering::Relaxed)
    }

    fn free(&self) -> usize {
        self.limit().saturating_sub(self.limits.connections_max - self.permits.available_permits())
    }

    /// Waits until a request that begins now has lasted, and others need its connection.
    async fn wait_until_needed(self: Arc<Self>) {
        sleep(SHORT).await;
        while !self.is_almost_full() {
            sleep(SHORT).await;
        }
        self.record_rejection();
    }
}

impl ShortRequest {
    /// Runs the route, and rejects or closes a response that turns out to be long-lived.
    pub(crate) async fn serve(self, route: BoxFuture<'_, Response>) -> Response {
        let mut needed = Arc::clone(&self.slots).wait_until_needed().boxed();
        let response = tokio::select! {
            biased;
            response = route => response,
            // The end of any other request would leave its outcome unknown.
            () = &mut needed, if self.is_timed && self.is_get => return self.slots.reject().into_response(),
        };

        let is_stream = response.status() == StatusCode::SWITCHING_PROTOCOLS
            || is_event_stream(response.headers().get(CONTENT_TYPE));
        if is_stream && !self.may_stream {
            let rejection = self.slots.reject();
            return if self.is_get { rejection } else { rejection.after_handler() }.into_response();
        }
        if !self.is_timed || HttpBody::size_hint(response.body()).exact().is_some() {
            return response;
        }

        // An error breaks the connection, so that the client doesn't take a part for the whole.
        let mut cut =
            needed.map(|()| Some(Err(axum::Error::new(io::Error::other("too many connections"))))).fuse();
        response.map(|body| {
            let mut data = body.into_data_stream();
            Body::from_stream(stream::poll_fn(move |cx| {
                let end = cut.poll_unpin(cx);
                if end.is_ready() { end } else { data.poll_next_unpin(cx) }
            }))
        })
    }
}

/// Returns whether a request shows that it will be long-lived, so that it can be rejected before its handler runs.
fn asks_for_stream<B>(request: &Request<B>) -> bool {
    let path = request.uri().path();
    is_web_socket(request.headers())
        || is_event_stream(request.headers().get(ACCEPT))
        || (request.method() == Method::GET && path.starts_with("/entities/") && path.ends_with("/events"))
}

pub(crate) fn is_web_socket(headers: &HeaderMap) -> bool {
    headers.get(UPGRADE).is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

pub(crate) fn is_event_stream(media_type: Option<&HeaderValue>) -> bool {
    media_type.is_some_and(|value| value.as_bytes().starts_with(b"text/event-stream"))
}
