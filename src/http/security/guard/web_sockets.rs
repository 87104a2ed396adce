//! Tokens of WebSockets. A browser can set no header for them, so it sends the token as a subprotocol:
//! `new WebSocket(url, ["bearer", token])`.

use axum::http::StatusCode;
use axum::http::header::{HeaderMap, HeaderValue, SEC_WEBSOCKET_PROTOCOL};
use axum::response::Response;

const BEARER: &str = "bearer";

/// Returns the subprotocol that follows `bearer`.
pub(super) fn presented_token(headers: &HeaderMap) -> Option<&[u8]> {
    let lines = headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter();
    let protocols =
        lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b',')).map(<[u8]>::trim_ascii);
    protocols.skip_while(|protocol| *protocol != BEARER.as_bytes()).nth(1)
}

/// Selects `bearer` unless the handler has selected a subprotocol. A browser closes a connection that has none of those it offered.
pub(super) fn select_protocol(response: &mut Response) {
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        response.headers_mut().entry(SEC_WEBSOCKET_PROTOCOL).or_insert(HeaderValue::from_static(BEARER));
    }
}
