//! Access control: clients on this machine, or clients with a token of the required role.
//!
//! Without a token the node listens only on this machine. That does not protect it from web pages, because a browser on the
//! machine lets them send requests to `http://127.0.0.1`. The node therefore rejects requests from pages of another origin.
//! It also rejects requests for a host name that an attacker may have pointed to this machine.

mod wrong_tokens;

use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::http::header::{AUTHORIZATION, HOST, HeaderMap, ORIGIN};
use axum::http::uri::Authority;
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use subtle::ConstantTimeEq;
use tumen_actors::log_limit::LogLimit;

use self::wrong_tokens::{WINDOW, WRONG_MAX, WrongTokens};
use super::audit_layer::{self, ClientIdentity, Encrypted};
use super::console::files::console_file;
use super::error_response::ErrorResponse;
use crate::audit;
use crate::node::{Role, Secrets};
use crate::text::BYTE_ORDER_MARK;

/// Paths for load balancers and orchestrators, which have no token.
const OPEN_PATHS: [&str; 2] = ["/health", "/ready"];

/// Interval between two log lines about rejected requests of one client.
const LOGGED_EVERY: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub(super) struct Guard {
    secrets: Secrets,
    requires_https: bool,
    wrong_tokens: Arc<Mutex<WrongTokens>>,
    log_limit: Arc<LogLimit>,
}

impl Guard {
    pub(super) fn new(secrets: Secrets, requires_https: bool) -> Self {
        let log_limit = Arc::new(LogLimit::new(LOGGED_EVERY));
        Self { secrets, requires_https, wrong_tokens: Arc::default(), log_limit }
    }

    /// Checks the request and returns the client's identity: the token that it presented, if any.
    fn authorize(&self, request: &Request) -> Result<ClientIdentity, ErrorResponse> {
        let forbidden = |code, message: &str| Err(ErrorResponse::new(StatusCode::FORBIDDEN, code, message));
        if OPEN_PATHS.contains(&request.uri().path()) {
            return Ok(ClientIdentity::Anybody);
        }
        if self.lacks_tls(request) {
            return forbidden("tls_required", "this node requires TLS; use https:// with the same port");
        }
        if self.secrets.tokens(Role::Operate).is_none() {
            let why = "a node without an HTTP token accepts only requests for localhost or an IP address, and none from other web pages";
            return if is_foreign(request.headers()) {
                forbidden("foreign", why)
            } else {
                Ok(ClientIdentity::Local)
            };
        }
        let (role, nth) = self.find_token(request)?;
        let required = audit_layer::required_role(request.method(), request.uri().path());
        if role < required {
            let (role, required) = (role.name(), required.name());
            return forbidden(
                "wrong_role",
                &format!("this token has the role {role}; use one with the role {required}"),
            );
        }
        Ok(ClientIdentity::Token(nth))
    }

    fn lacks_tls(&self, request: &Request) -> bool {
        self.requires_https && request.extensions().get::<Encrypted>().is_none()
    }

    /// Returns the role and the index of the presented token. The comparison takes constant time, so it does not reveal a
    /// partly correct token.
    fn find_token(&self, request: &Request) -> Result<(Role, usize), ErrorResponse> {
        let why = "this node requires an HTTP token; send the header Authorization: Bearer TOKEN";
        let unauthorized = || ErrorResponse::new(StatusCode::UNAUTHORIZED, "unauthorized", why);
        let presented = presented_token(request.headers()).ok_or_else(unauthorized)?;
        let is_presented =
            |token: &str| bool::from(presented.ct_eq(without_byte_order_mark(token.trim().as_bytes())));
        let find = |role| Some((role, self.secrets.tokens(role)?.accepted().position(is_presented)?));
        let (now, client) = (Instant::now(), audit_layer::client_ip(request));
        let mut wrong_tokens = self.wrong_tokens.lock().unwrap_or_else(PoisonError::into_inner);
        if wrong_tokens.is_locked(now, client) {
            let why =
                format!("{WRONG_MAX} different wrong tokens came from this address; retry in {WINDOW:?}");
            return Err(ErrorResponse::new(StatusCode::TOO_MANY_REQUESTS, "too_many_tries", why));
        }
        [Role::Operate, Role::Write, Role::Read].into_iter().find_map(find).ok_or_else(|| {
            wrong_tokens.record(now, client, presented);
            unauthorized()
        })
    }

    /// Writes an audit line about a rejected request. If a client sends many, only some of them are logged.
    fn log_rejected(&self, request: &Request, response: &Response) {
        let Some(client) = audit_layer::client_ip(request) else { return };
        let Some(unlogged) = self.log_limit.admit(client) else { return };
        let what = format!("{} {}", request.method(), request.uri().path());
        let mut result = audit_layer::status_text(response);
        if unlogged > 0 {
            result += &format!("; {unlogged} rejected requests before it were not logged");
        }
        audit::write_line("unknown", &client.to_string(), &what, &result);
    }
}

/// Middleware for all routes. It serves the files of the dashboard itself.
pub(super) async fn guard(State(guard): State<Guard>, request: Request, next: Next) -> Response {
    if matches!(*request.method(), Method::GET | Method::HEAD)
        && !guard.lacks_tls(&request)
        && let Some(file) = console_file(request.uri().path())
    {
        return file;
    }
    match guard.authorize(&request) {
        Ok(client) => audit_layer::handle_and_audit(client, request, next).await,
        Err(rejection) => {
            let response = rejection.into_response();
            guard.log_rejected(&request, &response);
            response
        }
    }
}

fn presented_token(headers: &HeaderMap) -> Option<&[u8]> {
    let (scheme, token) = headers.get(AUTHORIZATION)?.as_bytes().split_at_checked("Bearer ".len())?;
    scheme.eq_ignore_ascii_case(b"Bearer ").then(|| without_byte_order_mark(token.trim_ascii()))
}

/// Removes the byte-order mark at the beginning, because a client may send the token file unchanged.
fn without_byte_order_mark(token: &[u8]) -> &[u8] {
    token.strip_prefix(BYTE_ORDER_MARK.encode_utf8(&mut [0; 3]).as_bytes()).unwrap_or(token)
}

/// Returns whether a request may come from another site's web page.
pub fn is_foreign(headers: &HeaderMap) -> bool {
    let header = |name| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    let host = header(HOST);
    let named = host.is_some_and(|host| !is_address(host));
    let other_page =
        header(ORIGIN).is_some_and(|origin| origin.split_once("://").map(|(_, host)| host) != host);
    named || other_page
}

/// Returns whether a `Host` header contains no host name that a DNS server could point to this machine.
fn is_address(host: &str) -> bool {
    let Ok(authority) = host.parse::<Authority>() else { return false };
    let host = authority.host().trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::HeaderName;

    use super::*;
    use crate::config::{Secret, Value};

    fn request(path: &str, headers: &[(HeaderName, &str)]) -> Request {
        let request =
            headers.iter().fold(Request::get(path), |request, (name, value)| request.header(name, *value));
        request.body(Body::empty()).unwrap()
    }

    #[test]
    fn a_token_is_wanted_where_there_is_one() {
        let guard = Guard::new(Secrets::with_token(Some(Secret::parse("swordfish").unwrap())), false);
        let with = |value: &str| guard.authorize(&request("/cluster", &[(AUTHORIZATION, value)])).is_ok();
        assert!(with("Bearer swordfish") && with("bearer swordfish") && with("Bearer swordfish "));
        for wrong in
            ["", "swordfish", "Basic swordfish", "Bearer", "Bearer ", "Bearer swordfis", "Bearer swordfishh"]
        {
            assert!(!with(wrong), "{wrong}");
        }
        assert!(guard.authorize(&request("/cluster", &[])).is_err());
        assert!(
            guard.authorize(&request("/health", &[])).is_ok()
                && guard.authorize(&request("/ready", &[])).is_ok()
        );
        assert!(guard.authorize(&request("/ready/", &[])).is_err());
    }

    #[test]
    fn web_pages_are_kept_out_where_there_is_none() {
        let guard = Guard::new(Secrets::with_token(None), false);
        let passes = |pairs: &[(HeaderName, &str)]| guard.authorize(&request("/cluster", pairs)).is_ok();
        for host in ["127.0.0.1:8080", "localhost:8080", "[::1]:8080", "localhost", "10.0.0.1"] {
            assert!(passes(&[(HOST, host)]), "{host}");
            assert!(passes(&[(HOST, host), (ORIGIN, &format!("http://{host}"))]), "{host}");
            assert!(!passes(&[(HOST, host), (ORIGIN, "http://evil.example")]), "{host}");
            assert!(!passes(&[(HOST, host), (ORIGIN, "null")]), "{host}");
        }
        for host in ["evil.example:8080", "localhost.evil.example", "", "a b"] {
            assert!(!passes(&[(HOST, host)]), "{host}");
        }
        assert!(passes(&[]), "an HTTP/1.0 client names no host");
    }
}
