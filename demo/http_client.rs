//! HTTP client for the nodes: reads JSON about the cluster, reads and writes keys of the built-in `kv`, and transfers money.

use std::io;
use std::sync::OnceLock;
use std::time::Duration;

use serde::de::DeserializeOwned;
use tumen::__cli::shapes::ErrorBody;
use tumen::config::GeneratedSecret;
use ureq::http::header::AUTHORIZATION;
use ureq::http::{HeaderValue, Request, Response};
use ureq::middleware::MiddlewareNext;
use ureq::{Agent, SendBody};

use super::bank::TOO_LITTLE;
use super::cluster_error::ClusterError;

/// Header of a response from `kv` with the epoch of the partition.
const EPOCH: &str = "x-tumen-epoch";
/// Timeout for a connection to a local node.
const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// Timeout of each step of a request, longer than the node's own timeout.
const RESPONSE_WITHIN: Duration = Duration::from_secs(10);

/// A client with its own connections.
#[derive(Debug)]
pub struct HttpClient {
    agent: Agent,
}

/// Result of a request for a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestOutcome {
    /// The request succeeded.
    Done,
    /// Nothing was changed, because the partition is moving between nodes. The client should retry.
    Retry,
    /// The node is down, or it went down before it replied.
    Unreachable,
    /// Any other error.
    Failed(String),
}

impl Default for HttpClient {
    fn default() -> Self {
        Self::new()
    }
}

impl HttpClient {
    /// Creates a client without connections.
    pub fn new() -> Self {
        Self::with_timeout(RESPONSE_WITHIN)
    }

    /// Creates a client with this timeout for each step of a request.
    pub fn with_timeout(timeout: Duration) -> Self {
        let config = Agent::config_builder()
            .http_status_as_error(false)
            // The client contacts local nodes directly, regardless of any proxy for the web.
            .proxy(None)
            .timeout_connect(Some(CONNECT_WITHIN))
            // With a timeout for the whole request, ureq starts a thread for each one to resolve the address. That would
            // take CPU time from the nodes that are being measured.
            .timeout_send_request(Some(timeout))
            .timeout_send_body(Some(timeout))
            .timeout_recv_response(Some(timeout))
            .timeout_recv_body(Some(timeout))
            .middleware(with_token)
            .build();
        Self { agent: Agent::new_with_config(config) }
    }

    /// Sends `GET path` and parses the JSON.
    ///
    /// # Errors
    /// The request fails, or the response is an error or not the expected JSON.
    pub fn get_json<T: DeserializeOwned>(&self, node: &str, path: &str) -> Result<T, ClusterError> {
        let url = format!("http://{node}{path}");
        let failed = |reason| ClusterError::Request { url: url.clone(), why: reason };
        let mut response = self.agent.get(&url).call().map_err(failed)?;
        let status = response.status();
        let body = response.body_mut().read_to_string().map_err(failed)?;
        if !status.is_success() {
            let error_body = serde_json::from_str::<ErrorBody>(&body);
            let message = error_body.map_or(body, |parsed| parsed.error.to_string());
            return Err(ClusterError::Response { url, message });
        }
        serde_json::from_str(&body).map_err(|reason| ClusterError::Json { url, why: reason })
    }

    /// Sends `POST path` without a body.
    ///
    /// # Errors
    /// The request fails, or the response is an error.
    pub fn post(&self, node: &str, path: &str) -> Result<(), ClusterError> {
        self.order("POST", node, path, "")
    }

    /// Sends a request whose response doesn't matter if it is a success.
    ///
    /// # Errors
    /// As [`Self::post`].
    pub fn order(&self, method: &str, node: &str, path: &str, body: &str) -> Result<(), ClusterError> {
        self.ask(method, node, path, body).map(drop)
    }

    /// Sends a request, and returns the body of its successful response.
    ///
    /// # Errors
    /// As [`Self::post`].
    pub fn ask(&self, method: &str, node: &str, path: &str, body: &str) -> Result<String, ClusterError> {
        let url = format!("http://{node}{path}");
        let failed = |reason| ClusterError::Request { url: url.clone(), why: reason };
        let request = Request::builder().method(method).uri(&url).body(body).map_err(ureq::Error::from);
        let mut response = request.and_then(|request| self.agent.run(request)).map_err(failed)?;
        let status = response.status();
        let body = response.body_mut().read_to_string().map_err(failed)?;
        if status.is_success() {
            Ok(body)
        } else {
            Err(ClusterError::Response { url, message: format!("{status} {body}") })
        }
    }

    /// Transfers money in the demonstration's bank. A rejection for insufficient funds is a correct response, so it
    /// counts as success.
    pub fn transfer(&self, node: &str, from: &str, to: &str, amount: u64) -> RequestOutcome {
        let request = self.agent.post(format!("http://{node}/entities/account/{from}/transfer"));
        match request.send(format!(r#"{{"to": "{to}", "amount": {amount}}}"#)) {
            Ok(response) => read_outcome(response, |error| error.message.contains(TOO_LITTLE)),
            Err(error) => error_outcome(&error),
        }
    }

    /// Reads a key. A missing key counts as success.
    pub fn get(&self, node: &str, key: &str) -> RequestOutcome {
        match self.agent.get(format!("http://{node}/kv/{key}")).call() {
            Ok(response) if response.status() == 404 => {
                read_outcome(response, |error| error.code == "not_found")
            }
            Ok(response) => read_outcome(response, |_| false),
            Err(error) => error_outcome(&error),
        }
    }

    /// Writes a key.
    pub fn put(&self, node: &str, key: &str, value: &str) -> RequestOutcome {
        self.put_with_epoch(node, key, value).0
    }

    /// Writes a key. Returns the result, and the partition's epoch in which the key was written.
    pub fn put_with_epoch(&self, node: &str, key: &str, value: &str) -> (RequestOutcome, Option<u64>) {
        match self.agent.put(format!("http://{node}/kv/{key}")).send(value) {
            Ok(response) => {
                let epoch = response.headers().get(EPOCH).and_then(|epoch| epoch.to_str().ok());
                let epoch = epoch.and_then(|epoch| epoch.parse().ok());
                (read_outcome(response, |_| false), epoch)
            }
            Err(error) => (error_outcome(&error), None),
        }
    }
}

/// Reads the whole response, so that the connection can be reused.
fn read_outcome(
    mut response: Response<ureq::Body>,
    is_expected: impl Fn(&tumen::__cli::shapes::Error) -> bool,
) -> RequestOutcome {
    let status = response.status();
    let body = match response.body_mut().read_to_vec() {
        Ok(body) => body,
        Err(error) => return error_outcome(&error),
    };
    if status.is_success() {
        return RequestOutcome::Done;
    }
    match serde_json::from_slice::<ErrorBody>(&body) {
        Ok(parsed) if is_expected(&parsed.error) => RequestOutcome::Done,
        Ok(parsed) if matches!(parsed.error.code.as_str(), "not_ready" | "stale") => RequestOutcome::Retry,
        Ok(parsed) => RequestOutcome::Failed(parsed.error.to_string()),
        Err(_) => RequestOutcome::Failed(format!("{status} without an error message")),
    }
}

/// Returns the header value with the token that the nodes have generated, once the first of them has started.
pub(crate) fn authorization() -> Option<HeaderValue> {
    static FOUND: OnceLock<HeaderValue> = OnceLock::new();
    if let Some(found) = FOUND.get() {
        return Some(found.clone());
    }
    let value = format!("Bearer {}", GeneratedSecret::Token.read(None)?.expose()).parse().ok()?;
    Some(FOUND.get_or_init(|| value).clone())
}

fn with_token(
    mut request: Request<SendBody<'_>>,
    next: MiddlewareNext<'_>,
) -> Result<Response<ureq::Body>, ureq::Error> {
    request.headers_mut().extend(authorization().map(|value| (AUTHORIZATION, value)));
    next.handle(request)
}

fn error_outcome(error: &ureq::Error) -> RequestOutcome {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionRefused, ConnectionReset, UnexpectedEof};
    match error {
        ureq::Error::ConnectionFailed => RequestOutcome::Unreachable,
        ureq::Error::Io(io)
            if matches!(
                io.kind(),
                BrokenPipe | ConnectionAborted | ConnectionRefused | ConnectionReset | UnexpectedEof
            ) =>
        {
            RequestOutcome::Unreachable
        }
        ureq::Error::Protocol(_) => RequestOutcome::Unreachable,
        other => RequestOutcome::Failed(other.to_string()),
    }
}
