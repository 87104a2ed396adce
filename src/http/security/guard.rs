//! Decides whether a request may reach one of tumen's routes.
//!
//! # Problem
//! Not all that comes from the node's machine is its user's wish. The machine may have other users, a browser lets any web page
//! send requests to `http://127.0.0.1`, and a proxy or a sidecar makes the whole network look local. So a node without a
//! configured token generates one. A node with an authorize hook serves strangers on purpose.
//!
//! # Example
//! A request arrives from 127.0.0.1, at the node's own port:
//!
//! | Configured | The request | Result |
//! |---|---|---|
//! | nothing, or a hook | `DELETE /kv/a` | 401, unless it has the generated token |
//! | `http_open` | the same | admitted |
//! | `http_open` | the same, with `Origin: http://other.example` | 403 `foreign`: a page of another site has sent it |
//! | `http_open` | the same, with `Host: other.example` | 403 `foreign`: someone has pointed that name to this machine |
//! | tokens | `DELETE /kv/a` without one | 401, wherever it comes from |
//! | tokens | the same, with that of the role `read` | 403 `wrong_role` |
//!
//! # Rule
//! The dashboard's files and [`OPEN_PATHS`] are open. On the application's messages, events and lookups its hook decides, if
//! it has one (`browsers`). Each other request needs TLS if the node requires that, and one of its route's roles. The first of
//! these gives it a role:
//!
//! 1. the middleware of the application's own server;
//! 2. its token;
//! 3. `http_open`, if neither a token nor a hook is configured, and the request certainly comes from a program on this machine.
//!
//! Only then are its parameters checked, so that a stranger learns nothing from their errors. Each rejection is logged,
//! within a limit.

mod browsers;
#[cfg(feature = "entities")]
mod found_entities;
#[cfg(feature = "ws")]
mod socket_login;
mod web_sockets;
mod wrong_tokens;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::{Body, HttpBody};
use axum::extract::{Extension, Request, State};
use axum::http::header::{AUTHORIZATION, HOST, HeaderMap, ORIGIN};
use axum::http::uri::Authority;
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use subtle::ConstantTimeEq;
use tumen_actors::log_limit::LogLimit;

pub(crate) use self::browsers::cors;
#[cfg(feature = "ws")]
pub(crate) use self::socket_login::SocketLogin;
use self::wrong_tokens::{LONG_TOKEN_LEN, WINDOW, WRONG_MAX, WrongTokens};
use super::audience::Audience;
use super::audit_layer::{self, ClientIdentity, Encrypted};
use super::role::{MayChange, required_roles};
use crate::audit;
use crate::http::HttpOptions;
use crate::http::health::console::files::console_file;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::{content, parameters};
use crate::node::security::secrets::AcceptedToken;
use crate::node::security::token_role::Role;
use crate::node::{Node, Secrets};
use crate::text::BYTE_ORDER_MARK;

/// Paths for load balancers, orchestrators and joining nodes, which send no token.
const OPEN_PATHS: [&str; 3] = ["/health", "/ready", "/cluster/address"];

/// Headers by which proxies and the sidecars of meshes mark a request that they forward.
const FORWARDING_HEADERS: [&str; 8] = [
    "forwarded",
    "via",
    "x-real-ip",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-proto",
    "x-forwarded-client-cert",
    "l5d-client-id",
];

/// Interval between two log lines about rejected requests of one client.
const LOGGED_EVERY: Duration = Duration::from_secs(10);

/// Marks a lookup that the hook has admitted. Its client may know only the entities that it finds.
#[derive(Clone)]
#[cfg_attr(not(feature = "entities"), expect(dead_code, reason = "only entities have indexes"))]
pub(crate) struct AdmittedByHook {
    guard: Guard,
    lookup: super::access::Access,
}

#[derive(Clone, Debug)]
pub(crate) struct Guard {
    secrets: Secrets,
    port: Port,
    pub(crate) options: Arc<HttpOptions>,
    pub(crate) has_hook: bool,
    wrong_tokens: Arc<Mutex<WrongTokens>>,
    /// The counts of the routes on which the hook decides. Users' expired tokens arrive there, and lock no other route.
    wrong_under_hook: Arc<Mutex<WrongTokens>>,
    log_limit: Arc<LogLimit>,
}

/// The port at which requests arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Port {
    /// The node's own. It listens only on this machine if no token is configured.
    Node { requires_https: bool },
    /// That of the application's server, which may listen on any address.
    Application {
        /// True if the cluster port is open to other machines. Such a node may have a sidecar, whose requests look local.
        is_deployed: bool,
    },
}

impl Guard {
    /// Creates the guard of a node's own port.
    pub(crate) fn of(node: &Node, options: Arc<HttpOptions>) -> Self {
        let port = Port::Node { requires_https: node.config().requires_https() };
        Self::new(node.secrets().clone(), port).with_options(options)
    }

    /// Creates the guard of a node's routes in a server of the application.
    pub(crate) fn in_own_server(node: &Node, options: Arc<HttpOptions>) -> Self {
        let is_deployed = !node.config().listen.0.is_loopback();
        Self::new(node.secrets().clone(), Port::Application { is_deployed }).with_options(options)
    }

    fn new(secrets: Secrets, port: Port) -> Self {
        let log_limit = Arc::new(LogLimit::new(LOGGED_EVERY));
        Self {
            secrets,
            port,
            options: Arc::new(HttpOptions::NONE),
            has_hook: false,
            wrong_tokens: Arc::default(),
            wrong_under_hook: Arc::default(),
            log_limit,
        }
    }

    fn with_options(self, options: Arc<HttpOptions>) -> Self {
        let has_hook = options.access.hook.is_some();
        if has_hook && self.find_accepted(|token| token.len() < LONG_TOKEN_LEN).is_some() {
            tracing::warn!(
                "an HTTP token is shorter than {LONG_TOKEN_LEN} bytes, so wrong tokens of users behind the same proxy can \
                 lock it out; use one from `openssl rand -hex 32`"
            );
        }
        Self { options, has_hook, ..self }
    }

    /// Returns the client if a token permits a request that the hook has not admitted.
    fn overrides_hook(&self, request: &mut Request, required: &[Role]) -> Option<ClientIdentity> {
        let guard = Self { wrong_tokens: Arc::clone(&self.wrong_under_hook), ..self.clone() };
        guard.authorize(request, required).ok()
    }

    /// Returns the audience of the application's routes that need no role.
    pub(crate) const fn own_audience(&self) -> Audience {
        if self.secrets.is_open() && !self.has_hook { Audience::Trusted } else { Audience::Public }
    }

    /// Breaks off a streamed response when the client's token is revoked.
    pub(crate) fn until_revoked(&self, client: ClientIdentity, response: Response) -> Response {
        let ClientIdentity::Token(token) = client else { return response };
        if response.body().size_hint().exact().is_some() {
            return response;
        }
        let revoked = Box::pin(self.secrets.clone().revoked(token));
        response.map(|body| {
            let allowed = body.into_data_stream().take_until(revoked);
            Body::from_stream(stream::unfold(allowed, |mut allowed| async move {
                let Some(chunk) = allowed.next().await else {
                    // A regular end would let an export pass for complete.
                    allowed.take_result()?;
                    return Some((Err(axum::Error::new("the token was revoked")), allowed));
                };
                Some((chunk, allowed))
            }))
        })
    }

    /// Checks a request's client and then its content, for the router and for the shortcut. It logs and returns any
    /// rejection.
    pub(crate) fn admit(
        &self,
        request: &mut Request,
        required: &[Role],
    ) -> Result<ClientIdentity, Box<Response>> {
        let client = match self.authorize(request, required) {
            Ok(client) => client,
            Err(rejection) => return Err(Box::new(self.reject(request, rejection))),
        };

        if let Err(rejection) = content::check(request) {
            let response = rejection.into_response();
            audit_layer::audit_denied(&client, required, request, &response);
            return Err(Box::new(response));
        }
        Ok(client)
    }

    /// Checks that the request has one of the required roles, and returns the client's identity.
    fn authorize(&self, request: &mut Request, required: &[Role]) -> Result<ClientIdentity, ErrorResponse> {
        if OPEN_PATHS.contains(&request.uri().path()) {
            // Only a trusted client learns why the node isn't ready.
            let client = self.check_tls(request).and_then(|()| self.identify(request));
            return Ok(client.map_or(ClientIdentity::Anybody, |(_, client)| client));
        }
        self.check_tls(request)?;
        let (role, identity) = self.identify(request)?;
        if required.iter().any(|required| role.includes(*required)) {
            if role.includes(Role::Client) {
                request.extensions_mut().insert(MayChange);
            }
            return Ok(identity);
        }
        let mut names: Vec<&str> = required.iter().map(|role| role.name()).collect();
        if required == [Role::Client] {
            names.push(Role::Write.name());
        }
        let role = role.name();
        let required = names.join(" or ");
        Err(forbidden(
            "wrong_role",
            &format!("this token has the role {role}; use one with the role {required}"),
        ))
    }

    fn identify(&self, request: &Request) -> Result<(Role, ClientIdentity), ErrorResponse> {
        let is_in_own_server = matches!(self.port, Port::Application { .. });
        if is_in_own_server && let Some(role) = request.extensions().get::<Role>() {
            return Ok((*role, ClientIdentity::Application(*role)));
        }
        let token = if self.secrets.has_configured_token() {
            Some(self.find_token(request)?)
        } else {
            self.find_generated(request)
        };
        if let Some(token) = token {
            return Ok((token.role, ClientIdentity::Token(token)));
        }

        if self.has_hook {
            return Err(self.needs_token("a node with an authorize hook"));
        }
        if !self.secrets.is_open() {
            return Err(self.needs_token("this node"));
        }
        if self.port == (Port::Application { is_deployed: true }) {
            return Err(self.needs_token("a node that other machines can join"));
        }
        if is_in_own_server && !is_direct_and_local(request) {
            let reason = "without an HTTP token, a node answers only clients on its machine, without a proxy; send a token, or let the \
                server pass the client's address with into_make_service_with_connect_info::<SocketAddr>()";
            return Err(forbidden("foreign", reason));
        }
        if is_foreign(request.headers()) {
            let reason = "without an HTTP token, a node accepts only requests for localhost or an IP address, and none from other web pages";
            return Err(forbidden("foreign", reason));
        }
        Ok((Role::Operate, ClientIdentity::Local))
    }

    /// Returns the rejection of a node without a configured token. It doesn't name the user's home, because a stranger may read it.
    fn needs_token(&self, subject: &str) -> ErrorResponse {
        let reason = format!("{subject} requires an HTTP token for this route");
        if self.secrets.tokens(Role::Operate).is_none() {
            let reason =
                format!("{reason}, and has none; start it with TUMEN_HTTP_TOKEN or Builder::http_token");
            return forbidden("forbidden", &reason);
        }
        let reason = format!(
            "{reason}; send the header Authorization: Bearer TOKEN; to get the generated token, run `tumen token` as the \
             node's user and with its TUMEN_STATE_DIR, or read ~/.local/state/tumen/token"
        );
        ErrorResponse::new(StatusCode::UNAUTHORIZED, "unauthorized", reason)
    }

    /// A generated token is too long to be guessed, so wrong ones aren't counted.
    fn find_generated(&self, request: &Request) -> Option<AcceptedToken> {
        let headers = request.headers();
        let presented = presented_token(headers).or_else(|| web_sockets::presented_token(headers))?;
        self.find_accepted(|token| presented.ct_eq(token).into())
    }

    pub(crate) fn check_tls(&self, request: &Request) -> Result<(), ErrorResponse> {
        let requires_https = self.port == Port::Node { requires_https: true };
        if requires_https && request.extensions().get::<Encrypted>().is_none() {
            return Err(forbidden("tls_required", "this node requires TLS; use https:// with the same port"));
        }
        Ok(())
    }

    /// Returns the presented token. The comparison takes constant time, so it does not reveal a
    /// partly correct token.
    fn find_token(&self, request: &Request) -> Result<AcceptedToken, ErrorResponse> {
        let reason = "this node requires an HTTP token; send the header Authorization: Bearer TOKEN";
        let unauthorized = || ErrorResponse::new(StatusCode::UNAUTHORIZED, "unauthorized", reason);
        let headers = request.headers();
        let presented = presented_token(headers)
            .or_else(|| web_sockets::presented_token(headers))
            .ok_or_else(unauthorized)?;

        let found = self.find_accepted(|token| presented.ct_eq(token).into());
        if presented.len() >= LONG_TOKEN_LEN
            && let Some(found) = found
        {
            return Ok(found);
        }

        let now = Instant::now();
        let client = audit_layer::client_ip(request);
        let mut wrong_tokens = self.wrong_tokens.lock();
        if wrong_tokens.is_locked(now, client) {
            let reason =
                format!("{WRONG_MAX} different wrong tokens came from this address; retry in {WINDOW:?}");
            return Err(ErrorResponse::new(StatusCode::TOO_MANY_REQUESTS, "too_many_tries", reason));
        }

        if found.is_none() && self.may_be_guess(presented) {
            wrong_tokens.record(now, client, presented);
        }
        found.ok_or_else(unauthorized)
    }

    /// Under a hook, users present tokens of the application. One of another length could not have been the node's.
    fn may_be_guess(&self, presented: &[u8]) -> bool {
        !self.has_hook || self.find_accepted(|token| token.len() == presented.len()).is_some()
    }

    /// Returns the first of the node's tokens that matches.
    fn find_accepted(&self, matches: impl Fn(&[u8]) -> bool) -> Option<AcceptedToken> {
        [Role::Operate, Role::Write, Role::Read, Role::Client].into_iter().find_map(|role| {
            let tokens = self.secrets.tokens(role)?;
            let nth = tokens
                .accepted()
                .position(|token| matches(without_byte_order_mark(token.trim().as_bytes())))?;
            Some(AcceptedToken { role, tokens, nth })
        })
    }

    /// Returns the response to a rejected request, and logs it.
    pub(crate) fn reject(&self, request: &Request, rejection: ErrorResponse) -> Response {
        let response = rejection.into_response();
        self.log_rejected(request, &response);
        response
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

/// Middleware for all of tumen's routes. It serves the files of the dashboard itself.
pub(crate) async fn guard(
    State((guard, node)): State<(Guard, Node)>,
    mut request: Request,
    next: Next,
) -> Response {
    if matches!(*request.method(), Method::GET | Method::HEAD)
        && guard.check_tls(&request).is_ok()
        && let Some(file) = console_file(request.uri().path())
    {
        return file;
    }
    let required = required_roles(request.method(), request.uri(), &node.json().routes);
    if let Some(target) = browsers::ruled_target(&guard.options.access, &node, &request) {
        return Box::pin(browsers::serve(&guard, node, target, required, request, next)).await;
    }
    let client = match guard.admit(&mut request, required) {
        Ok(client) => client,
        Err(denial) => return *denial,
    };

    if let Some(operation) = parameters::with_unused_body(&request)
        && let Err(rejection) = Box::pin(parameters::check_unused_body(&mut request, operation)).await
    {
        let response = rejection.into_response();
        audit_layer::audit_denied(&client, required, &request, &response);
        return response;
    }
    let response =
        client.audience().scope(audit_layer::handle_and_audit(&client, required, request, next)).await;
    guard.until_revoked(client, response)
}

/// Middleware for the routes of the application that need a role.
pub(crate) async fn require_role(
    State(role): State<Role>,
    Extension(guard): Extension<Guard>,
    mut request: Request,
    next: Next,
) -> Response {
    let client = match guard.authorize(&mut request, &[role]) {
        Ok(client) => client,
        Err(rejection) => return guard.reject(&request, rejection),
    };
    if !request.method().is_safe() {
        let response =
            client.audience().scope(audit_layer::handle_and_audit(&client, &[role], request, next)).await;
        return guard.until_revoked(client, response);
    }

    let offers_token = web_sockets::presented_token(request.headers()).is_some();
    // A WebSocket outlives its response.
    request.extensions_mut().insert(client.clone());
    let mut response = client.audience().scope(next.run(request)).await;
    if offers_token {
        web_sockets::select_protocol(&mut response);
    }
    guard.until_revoked(client, response)
}

fn forbidden(code: &str, message: &str) -> ErrorResponse {
    ErrorResponse::new(StatusCode::FORBIDDEN, code, message)
}

/// A sidecar connects from a loopback address too, such as 127.0.0.6, and passes on the host that its client has named.
fn is_direct_and_local(request: &Request) -> bool {
    let headers = request.headers();
    let is_local = |client: IpAddr| client == Ipv4Addr::LOCALHOST || client == Ipv6Addr::LOCALHOST;
    let names_other_host = |host: Authority| {
        let ip = host.host().trim_matches(['[', ']']).parse::<IpAddr>();
        ip.is_ok_and(|ip| !ip.is_loopback() && !ip.is_unspecified())
    };

    audit_layer::client_ip(request).is_some_and(is_local)
        && !FORWARDING_HEADERS.iter().any(|name| headers.contains_key(*name))
        && !headers.get(HOST).and_then(|host| host.to_str().ok()?.parse().ok()).is_some_and(names_other_host)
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
    headers.get(HOST).is_some_and(|host| !host.to_str().is_ok_and(is_address)) || is_of_other_origin(headers)
}

fn is_of_other_origin(headers: &HeaderMap) -> bool {
    let header = |name| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    header(ORIGIN)
        .is_some_and(|origin| origin.split_once("://").is_none_or(|(_, host)| Some(host) != header(HOST)))
}

/// Returns whether a `Host` header contains no host name that a DNS server could point to this machine.
fn is_address(host: &str) -> bool {
    let Ok(authority) = host.parse::<Authority>() else { return false };
    let host = authority.host().trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderName;

    use super::*;
    use crate::config::{Secret, Value};

    const PLAIN: Port = Port::Node { requires_https: false };

    fn request(path: &str, headers: &[(HeaderName, &str)]) -> Request {
        let request =
            headers.iter().fold(Request::get(path), |request, (name, value)| request.header(name, *value));
        request.body(Body::empty()).unwrap()
    }

    #[test]
    fn a_token_is_wanted_where_there_is_one() {
        let guard = Guard::new(Secrets::with_token(Some(Secret::parse("swordfish").unwrap())), PLAIN);
        let with = |value: &str| {
            guard.authorize(&mut request("/cluster", &[(AUTHORIZATION, value)]), &[Role::Read]).is_ok()
        };
        assert!(with("Bearer swordfish") && with("bearer swordfish") && with("Bearer swordfish "));
        for wrong in
            ["", "swordfish", "Basic swordfish", "Bearer", "Bearer ", "Bearer swordfis", "Bearer swordfishh"]
        {
            assert!(!with(wrong), "{wrong}");
        }
        assert!(guard.authorize(&mut request("/cluster", &[]), &[Role::Read]).is_err());
        assert!(
            guard.authorize(&mut request("/health", &[]), &[Role::Read]).is_ok()
                && guard.authorize(&mut request("/ready", &[]), &[Role::Read]).is_ok()
        );
        assert!(guard.authorize(&mut request("/ready/", &[]), &[Role::Read]).is_err());
    }

    #[test]
    fn web_pages_are_kept_out_where_there_is_none() {
        let guard = Guard::new(Secrets::with_token(None), PLAIN);
        let passes = |pairs: &[(HeaderName, &str)]| {
            guard.authorize(&mut request("/cluster", pairs), &[Role::Read]).is_ok()
        };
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
