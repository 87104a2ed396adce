//! Detection of requests that are orders, and their audit lines.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use axum::extract::{ConnectInfo, Request};
use axum::middleware::Next;
use axum::response::Response;

use super::audience::Audience;
use crate::audit;
use crate::node::security::secrets::AcceptedToken;
use crate::node::security::token_role::Role;

/// Identity of a client, as far as it is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ClientIdentity {
    /// Any client. The path needs no token.
    Anybody,
    /// A client on this machine. The node is open to them.
    Local,
    /// A client with one of the node's tokens.
    Token(AcceptedToken),
    /// A client to which the application's own server has given a role.
    Application(Role),
}

impl ClientIdentity {
    pub(crate) fn audience(&self) -> Audience {
        let may_read = match self {
            Self::Anybody => false,
            Self::Local => true,
            Self::Token(AcceptedToken { role, .. }) | Self::Application(role) => role.includes(Role::Read),
        };
        if may_read { Audience::Trusted } else { Audience::Public }
    }
}

impl fmt::Display for ClientIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anybody => f.write_str("anybody"),
            Self::Local => f.write_str("local"),
            Self::Application(_) => f.write_str("application"),
            Self::Token(token) => write!(f, "token {}", token.nth + 1),
        }
    }
}

/// Marks a request that arrived over TLS.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Encrypted;

/// Error code of a response.
#[derive(Clone, Debug)]
pub(crate) struct ErrorCode(pub(crate) String);

/// Returns the address of the client, if the request came over a connection.
pub(crate) fn client_ip(request: &Request) -> Option<IpAddr> {
    request.extensions().get::<ConnectInfo<SocketAddr>>().map(|client| client.0.ip().to_canonical())
}

/// Handles a request, and writes an audit line if the request is an order.
pub(crate) async fn handle_and_audit(
    identity: &ClientIdentity,
    required: &[Role],
    request: Request,
    next: Next,
) -> Response {
    if !is_admin_request(required, request.uri().path()) {
        return next.run(request).await;
    }
    let from = client_text(&request);
    let what = format!("{} {}", request.method(), request.uri().path());
    let (response, description) = audit::capture_description(next.run(request)).await;
    let what =
        if description.is_empty() { what } else { format!("{} {description}", audit::truncate(&what)) };
    audit::write_line(&identity.to_string(), &from, &what, &status_text(&response));
    response
}

/// Writes an audit line if an operator's command was rejected for its content.
pub(crate) fn audit_denied(
    identity: &ClientIdentity,
    required: &[Role],
    request: &Request,
    response: &Response,
) {
    if is_admin_request(required, request.uri().path()) {
        let what = format!("{} {}", request.method(), request.uri().path());
        audit::write_line(&identity.to_string(), &client_text(request), &what, &status_text(response));
    }
}

fn client_text(request: &Request) -> String {
    client_ip(request).map_or_else(|| "unknown".to_owned(), |address| address.to_string())
}

/// Returns the status of a response, with the code of its error.
pub(crate) fn status_text(response: &Response) -> String {
    let status = response.status();
    match response.extensions().get::<ErrorCode>() {
        Some(ErrorCode(code)) => format!("{} {code}", status.as_u16()),
        None => status.to_string(),
    }
}

/// Returns whether a request changes how the cluster or the node runs. Requests that transfer data or messages do not count.
fn is_admin_request(required: &[Role], path: &str) -> bool {
    required == [Role::Operate] && !path.starts_with("/backup/")
}

#[cfg(test)]
mod tests {
    use axum::http::Method;

    use super::*;
    use crate::http::security::role::required_roles;

    #[test]
    fn data_and_messages_are_no_orders() {
        for (method, path, order) in [
            (Method::GET, "/config/a", false),
            (Method::PUT, "/config/a", true),
            (Method::DELETE, "/config/a", true),
            (Method::POST, "/nodes/node-1/drain", true),
            (Method::POST, "/singletons", true),
            (Method::POST, "/singletons/a/echo", false),
            (Method::PUT, "/config/a/echo", true),
            (Method::DELETE, "/singletons/echo", true),
            (Method::DELETE, "/state/entities/cart/a", true),
            (Method::PUT, "/kv/a", false),
            (Method::PUT, "/kv", false),
            (Method::PUT, "/kvass", true),
            (Method::POST, "/topics/a", false),
            (Method::POST, "/backup/kinds/kv", false),
        ] {
            let required = required_roles(&method, &path.parse().unwrap(), &[]);
            assert_eq!(is_admin_request(required, path), order, "{method} {path}");
        }
    }
}
