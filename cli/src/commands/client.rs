//! HTTP client of the operator commands. Each failure is reported in one line.

use std::io::{self, BufRead, BufReader};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sse_core::{MessageEvent, SseDecoder, SseEvent};
use tumen::__cli::{https, read_secret_file, shapes, text};
use tumen::config::HttpTls;
use tumen::config::{Address, Secret, Value};
use tumen_actors::transport::tls;
use ureq::Agent;
use ureq::http::{Response, StatusCode};

/// Maximum time to establish a connection.
const CONNECT_DEADLINE: Duration = Duration::from_secs(3);

/// Maximum silence on a stream of events. The node sends an event or a keep-alive comment at least every 10 s.
const STREAM_SILENCE: Duration = Duration::from_secs(45);

/// Maximum length of a response in bytes: enough for 65,536 partitions with long node names.
const RESPONSE_LEN_MAX: u64 = 256 << 20;

/// Maximum length of an event in a stream, in bytes.
const EVENT_LEN_MAX: NonZeroUsize = NonZeroUsize::new(1 << 20).expect("it is not zero");

/// Options for the node to contact and for the output.
#[derive(Clone, Debug, Args)]
pub(crate) struct CommonArgs {
    /// HTTP address of any node in the cluster. If tumen's routes are nested in another server, include their path.
    #[arg(long, value_name = "URL", env = "TUMEN_HTTP", default_value = "http://127.0.0.1:8080", value_parser = base_url)]
    http: String,
    /// Print the result as JSON.
    #[arg(long)]
    pub(super) json: bool,
    /// Maximum time to wait for the response.
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = <Duration as Value>::parse_input)]
    timeout: Duration,
    /// File that contains the HTTP token, if the node requires one. Alternatively, put the token itself in
    /// TUMEN_HTTP_TOKEN. For a node on this machine, the default is the token that it has generated.
    #[arg(long, value_name = "PATH", env = "TUMEN_HTTP_TOKEN_FILE", value_parser = super::paths::parser())]
    http_token_file: Option<PathBuf>,
    /// With `optional`, the token is also sent to another machine without https. Use it if something else protects the
    /// connection.
    #[arg(long, value_name = "required|optional", env = "TUMEN_HTTP_TLS", default_value = "required", value_parser = HttpTls::parse_input)]
    http_tls: HttpTls,
    /// PEM file with the certificate authority (CA) that signed the node's certificate, for an https address.
    #[arg(long, value_name = "PATH", env = "TUMEN_TLS_CA_FILE", value_parser = super::paths::parser())]
    tls_ca_file: Option<PathBuf>,
}

/// Parses `http://HOST:PORT` or `https://HOST:PORT`. The prefix `http://` is optional. A path may follow, if the routes are
/// part of another server.
fn base_url(text: &str) -> Result<String, AddressError> {
    let text = text::cleaned(text);
    let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
    let scheme = scheme.to_ascii_lowercase();
    if !["http", "https"].contains(&scheme.as_str()) {
        return Err(AddressError::UnknownScheme);
    }
    let (address, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let address = Address::parse(address).map_err(AddressError::Invalid)?;
    if path.contains(['?', '#', ' ']) {
        return Err(AddressError::NotAPath);
    }
    Ok(format!("{scheme}://{address}{}", path.trim_end_matches('/')))
}

fn address_of(url: &str) -> Option<Address> {
    Address::parse(url.split_once("://")?.1.split('/').next()?).ok()
}

fn is_loopback(url: &str) -> bool {
    address_of(url).is_some_and(|address| address.is_loopback())
}

/// Reason why an HTTP address is not contacted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum AddressError {
    #[error("nodes support only http and https")]
    UnknownScheme,
    #[error("the address {0}")]
    Invalid(String),
    #[error("only a path may follow the address")]
    NotAPath,
    #[error("its HTTP address {0} is valid only on its own machine")]
    OnlyLocal(String),
}

/// Reason why a request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CliError {
    /// The client could not connect to the node.
    #[error("cannot reach {url}: {reason}; choose another node with --http or TUMEN_HTTP")]
    Unreachable { url: String, reason: String },
    /// The request was sent, but no complete response arrived.
    #[error("no complete response from {url}: {reason}{}", if *order { "; it is unknown whether anything was changed, so check before you retry" } else { "" })]
    NoResponse {
        url: String,
        reason: String,
        /// The request would have changed something.
        order: bool,
    },
    /// The node returned an error.
    #[error("{0}")]
    Rejected(shapes::Error),
    /// The response does not come from a node of this version.
    #[error("unexpected response from {url}, which may run another version or another program: {reason}")]
    Unexpected { url: String, reason: String },
    /// The token, or its file, is unusable.
    #[error("{0}")]
    Token(String),
    /// No encrypted connection was established.
    #[error("{0}; nothing was sent")]
    Tls(String),
    /// A file could not be read or written.
    #[error("{}: {reason}", path.display())]
    File { path: PathBuf, reason: String },
    /// A command for a zone found no node, so nothing was sent.
    #[error("no running member is in the zone {0:?}; nothing was changed; `tumen nodes` lists the zones")]
    EmptyZone(String),
    /// A backup could not be created or restored.
    #[error("{0}")]
    Backup(String),
    /// The run of a job did not succeed, or its outcome is unknown.
    #[error("{0}")]
    Job(String),
    /// The user did not confirm the command, so nothing was sent.
    #[error("nothing was done: {0}")]
    Unconfirmed(String),
    /// The result could not be written to stdout.
    #[error("cannot write the output: {0}")]
    Output(#[from] io::Error),
}

impl CliError {
    /// Marks the failure as partial: an earlier request of the same command has already changed something.
    pub(super) fn after_partial_change(self) -> Self {
        match self {
            Self::Rejected(reason) => Self::Rejected(shapes::Error { changed: Some(true), ..reason }),
            other => other,
        }
    }
}

/// A response, raw and parsed.
pub(crate) struct ParsedResponse<T> {
    /// The JSON as sent by the node.
    pub(super) raw: String,
    /// The parsed JSON.
    pub(crate) value: T,
    /// The reason why the node's answer may be incomplete or outdated, for people.
    pub(crate) caveat: Option<&'static str>,
}

fn caveat(response: &Response<ureq::Body>) -> Option<&'static str> {
    match response.headers().get("x-tumen-caveat")?.to_str().ok()? {
        "not_joined" => {
            Some("the contacted node is not a member of a cluster, so its reply may be incomplete")
        }
        "cut_off" => Some("the contacted node reaches no majority, so its reply may be outdated"),
        "arbiter_away" => {
            Some("the arbiter is unavailable, so the contacted node is paused and its reply may be outdated")
        }
        "index_unchecked" => Some(
            "the index is still being compared with a new build, so entities may be missing if its function has changed",
        ),
        "names_lost" => {
            Some("name directories are lost, so names may be missing; see `tumen partitions --lost`")
        }
        _ => None,
    }
}

/// The events of a stream, until the connection closes.
pub(super) type Events = Box<dyn Iterator<Item = Result<MessageEvent, CliError>>>;

/// An additional header of a request.
#[derive(Clone, Copy)]
pub(super) struct Header<'a> {
    pub(super) name: &'a str,
    pub(super) value: &'a str,
}

/// Sends requests to one node.
#[derive(Clone)]
pub(crate) struct Client {
    agent: Agent,
    base: String,
    token: Option<String>,
    timeout: Duration,
}

impl Client {
    /// Creates a client. It connects to the node only to choose one of several tokens.
    pub(super) fn new(args: &CommonArgs) -> Result<Self, CliError> {
        let authorities = match &args.tls_ca_file {
            _ if args.http.starts_with("http://") => Ok(Vec::new()),
            Some(path) => tls::read_certificates(path).map_err(|err| err.to_string()),
            None => {
                Err("https needs the authority's certificate; set --tls-ca-file or TUMEN_TLS_CA_FILE"
                    .to_owned())
            }
        };

        let config = Agent::config_builder()
            .tls_config(https::trusting(&authorities.map_err(CliError::Tls)?))
            .http_status_as_error(false)
            .max_redirects(0)
            .max_redirects_will_error(false)
            // The client contacts the node directly, because a proxy for the web cannot reach the cluster.
            .proxy(None)
            .timeout_connect(Some(CONNECT_DEADLINE.min(args.timeout)))
            .build();
        let agent = Agent::new_with_config(config);

        let mut tokens = tokens(args)?;
        let is_exposed = args.http.starts_with("http://") && !is_loopback(&args.http);
        if is_exposed && !tokens.is_empty() && args.http_tls == HttpTls::Required {
            return Err(CliError::Tls(format!(
                "the token would reach {} in plain text; use https, or set --http-tls optional if something else protects it",
                args.http
            )));
        }
        let token = if tokens.is_empty() { None } else { Some(tokens.remove(0)) };
        let mut client = Self { agent, base: args.http.clone(), token, timeout: args.timeout };
        // During a token rotation the node may accept only one of the tokens.
        for other in tokens {
            if !client.is_token_rejected() {
                break;
            }
            client.token = Some(other);
        }
        Ok(client)
    }

    /// Returns a client without a token for the HTTP address of a member. It uses the same scheme and authorities.
    pub(super) fn for_member(&self, address: &str, within: Duration) -> Result<Self, AddressError> {
        let scheme = self.base.split_once("://").map_or("http", |(scheme, _)| scheme);
        let base = base_url(&format!("{scheme}://{address}"))?;
        if is_loopback(&base) && !is_loopback(&self.base) {
            return Err(AddressError::OnlyLocal(address.to_owned()));
        }
        Ok(Self { agent: self.agent.clone(), base, token: None, timeout: self.timeout.min(within) })
    }

    /// Gives the token to the client of a member. `None`: it would travel unencrypted to a host that the user did not name.
    pub(super) fn share_token(&self, member: Self) -> Option<Self> {
        let host = |url| address_of(url).map(|address| address.host);
        let is_safe = self.token.is_none()
            || member.base.starts_with("https://")
            || host(&member.base) == host(&self.base)
            || (is_loopback(&member.base) && is_loopback(&self.base));
        is_safe.then(|| Self { token: self.token.clone(), ..member })
    }

    fn with_token<B>(&self, request: ureq::RequestBuilder<B>) -> ureq::RequestBuilder<B> {
        match &self.token {
            Some(token) => request.header("authorization", token),
            None => request,
        }
    }

    /// Adds the token and the usual timeout.
    fn prepare<B>(&self, request: ureq::RequestBuilder<B>) -> ureq::RequestBuilder<B> {
        self.with_token(request).config().timeout_global(Some(self.timeout)).build()
    }

    fn is_token_rejected(&self) -> bool {
        let request = self.prepare(self.agent.get(self.url("/cluster")));
        request.call().is_ok_and(|response| response.status() == StatusCode::UNAUTHORIZED)
    }

    /// Returns a client whose requests may take at least this long.
    pub(super) fn waiting_at_least(&self, time: Duration) -> Self {
        Self { timeout: self.timeout.max(time), ..self.clone() }
    }

    /// The node's address, for messages.
    pub(super) fn base(&self) -> &str {
        &self.base
    }

    /// Sends a GET request.
    pub(crate) fn get<T: DeserializeOwned>(&self, path: &str) -> Result<ParsedResponse<T>, CliError> {
        let request = self.prepare(self.agent.get(self.url(path)).header("accept", "application/json"));
        self.parse_response(request.call(), false)
    }

    /// Sends a POST request with a JSON body.
    pub(super) fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<ParsedResponse<T>, CliError> {
        let request = self.prepare(self.agent.post(self.url(path)).header("accept", "application/json"));
        self.parse_response(request.send_json(body), true)
    }

    /// Sends a PUT request with a JSON body.
    pub(super) fn put<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<ParsedResponse<T>, CliError> {
        let request = self.prepare(self.agent.put(self.url(path)).header("accept", "application/json"));
        self.parse_response(request.send_json(body), true)
    }

    /// Sends a POST request with a text body.
    pub(super) fn post_text<T: DeserializeOwned>(
        &self,
        path: &str,
        text: &str,
    ) -> Result<ParsedResponse<T>, CliError> {
        let request = self.prepare(self.agent.post(self.url(path)).header("accept", "application/json"));
        self.parse_response(request.send(text), true)
    }

    /// Sends a message of the application, and returns the body of the response.
    pub(super) fn post_message(
        &self,
        path: &str,
        json: &[u8],
        idempotency_key: Option<&str>,
    ) -> Result<String, CliError> {
        let mut request =
            self.prepare(self.agent.post(self.url(path)).header("content-type", "application/json"));
        if let Some(key) = idempotency_key {
            request = request.header("idempotency-key", key);
        }
        let response = request.send(json).map_err(|err| self.connection_error(&err, true))?;
        self.text(&mut self.check_status(response, true)?, true)
    }

    /// Sends a POST or a PUT request without a body, and ignores the body of the response.
    pub(super) fn order(&self, method: &str, path: &str) -> Result<(), CliError> {
        let request =
            if method == "PUT" { self.agent.put(self.url(path)) } else { self.agent.post(self.url(path)) };
        let request = self.prepare(request.header("accept", "application/json"));
        let response = request.send_empty().map_err(|err| self.connection_error(&err, true))?;
        self.check_status(response, true).map(drop)
    }

    /// Sends a PUT request with a JSON body, and ignores the body of the response.
    pub(super) fn put_order(&self, path: &str, body: &impl Serialize) -> Result<(), CliError> {
        let request = self.prepare(self.agent.put(self.url(path)).header("accept", "application/json"));
        let response = request.send_json(body).map_err(|err| self.connection_error(&err, true))?;
        self.check_status(response, true).map(drop)
    }

    /// Sends a DELETE request and ignores the body of the response.
    pub(super) fn delete(&self, path: &str) -> Result<(), CliError> {
        let request = self.prepare(self.agent.delete(self.url(path)).header("accept", "application/json"));
        let response = request.call().map_err(|err| self.connection_error(&err, true))?;
        self.check_status(response, true).map(drop)
    }

    /// Sends a PUT request with serialised JSON and an optional additional header.
    pub(super) fn put_json<T: DeserializeOwned>(
        &self,
        path: &str,
        json: &str,
        header: Option<Header<'_>>,
    ) -> Result<ParsedResponse<T>, CliError> {
        let mut request =
            self.prepare(self.agent.put(self.url(path)).header("content-type", "application/json"));
        if let Some(Header { name, value }) = header {
            request = request.header(name, value);
        }
        self.parse_response(request.send(json), true)
    }

    /// Sends a DELETE request with an optional additional header, and parses the response.
    pub(super) fn delete_if<T: DeserializeOwned>(
        &self,
        path: &str,
        header: Option<Header<'_>>,
    ) -> Result<ParsedResponse<T>, CliError> {
        let mut request =
            self.prepare(self.agent.delete(self.url(path)).header("accept", "application/json"));
        if let Some(Header { name, value }) = header {
            request = request.header(name, value);
        }
        self.parse_response(request.call(), true)
    }

    /// Opens a stream of events and returns them until the connection closes.
    pub(super) fn events(&self, path: &str) -> Result<Events, CliError> {
        let request = self.with_token(self.agent.get(self.url(path)).header("accept", "text/event-stream"));
        let response = request
            .config()
            .timeout_recv_response(Some(self.timeout))
            .timeout_per_read(Some(STREAM_SILENCE))
            .build()
            .call();
        let response = response.map_err(|reason| self.connection_error(&reason, false))?;
        let response = self.check_status(response, false)?;
        let body = response.into_body().into_with_config().limit(u64::MAX).reader();
        let url = self.base.clone();
        let no_response = move |err: io::Error| CliError::NoResponse {
            url: url.clone(),
            reason: err.to_string(),
            order: false,
        };
        Ok(Box::new(decode_events(BufReader::new(body)).map(move |event| event.map_err(&no_response))))
    }

    /// Returns a long response as a stream.
    pub(super) fn stream(&self, path: &str) -> Result<impl io::Read + use<>, CliError> {
        let request = self.with_token(self.agent.get(self.url(path)));
        let silence = self.timeout.max(STREAM_SILENCE);
        let response = request.config().timeout_recv_response(Some(silence)).timeout_per_read(Some(silence));
        let response = response.build().call().map_err(|err| self.connection_error(&err, false))?;
        let response = self.check_status(response, false)?;
        Ok(response.into_body().into_with_config().limit(u64::MAX).reader())
    }

    /// Sends bytes with a longer timeout, because the node may need time to process them.
    pub(super) fn post_bytes<T: DeserializeOwned>(
        &self,
        path: &str,
        bytes: &[u8],
    ) -> Result<ParsedResponse<T>, CliError> {
        let request = self.with_token(self.agent.post(self.url(path)).header("accept", "application/json"));
        let timeout = self.timeout.max(STREAM_SILENCE);
        let response = request.config().timeout_global(Some(timeout)).build().send(bytes);

        // An error has to name this timeout.
        Self { timeout, ..self.clone() }.parse_response(response, true)
    }

    fn url(&self, path: &str) -> String {
        format!("{}{path}", self.base)
    }

    fn parse_response<T: DeserializeOwned>(
        &self,
        response: Result<Response<ureq::Body>, ureq::Error>,
        order: bool,
    ) -> Result<ParsedResponse<T>, CliError> {
        let (ParsedResponse { raw, caveat, .. }, status) = self.read_response(response, order)?;
        match serde_json::from_str(&raw) {
            Ok(value) => Ok(ParsedResponse { raw, value, caveat }),
            Err(err) => Err(self.unexpected(format!("{status} {err}"))),
        }
    }

    /// The part of [`Self::parse_response`] that is the same for all types.
    fn read_response(
        &self,
        response: Result<Response<ureq::Body>, ureq::Error>,
        order: bool,
    ) -> Result<(ParsedResponse<()>, StatusCode), CliError> {
        let response = response.map_err(|err| self.connection_error(&err, order))?;
        let mut response = self.check_status(response, order)?;
        let raw = self.text(&mut response, order)?;
        Ok((ParsedResponse { raw, value: (), caveat: caveat(&response) }, response.status()))
    }

    /// Returns the response if it is a success, otherwise the node's error.
    fn check_status(
        &self,
        mut response: Response<ureq::Body>,
        order: bool,
    ) -> Result<Response<ureq::Body>, CliError> {
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let text = self.text(&mut response, order)?;
        match serde_json::from_str::<shapes::ErrorBody>(&text) {
            Ok(mut body) => {
                if status == StatusCode::NOT_FOUND
                    && let Some(caveat) = caveat(&response)
                {
                    body.error.message += &format!("; {caveat}");
                }
                Err(CliError::Rejected(body.error))
            }
            Err(_) if status == StatusCode::UNAUTHORIZED => {
                Err(self.unexpected("it requires a token".into()))
            }
            // A proxy may have passed the request on before it gave up.
            Err(_) if order && status.is_server_error() => Err(CliError::NoResponse {
                url: self.base.clone(),
                reason: format!("{status} without an error message"),
                order,
            }),
            Err(_) => Err(self.unexpected(format!("{status} without an error message"))),
        }
    }

    fn text(&self, response: &mut Response<ureq::Body>, order: bool) -> Result<String, CliError> {
        let body = response.body_mut().with_config().limit(RESPONSE_LEN_MAX).read_to_string();
        body.map_err(|err| self.connection_error(&err, order))
    }

    fn connection_error(&self, reason: &ureq::Error, order: bool) -> CliError {
        let url = self.base.clone();
        let unreachable =
            |reason: &str| CliError::Unreachable { url: url.clone(), reason: reason.to_owned() };
        match reason {
            ureq::Error::Io(io) if io.kind() == io::ErrorKind::ConnectionRefused => {
                unreachable("connection refused, no process listens on this port")
            }
            ureq::Error::Io(io) if is_invalid_certificate(io) => {
                CliError::Tls(format!("{url}: {io}; check --tls-ca-file, and --host of `tumen certs issue`"))
            }
            ureq::Error::HostNotFound => unreachable("the host name has no address"),
            ureq::Error::ConnectionFailed => unreachable("the connection failed"),
            ureq::Error::Timeout(ureq::Timeout::Connect | ureq::Timeout::Resolve) => {
                unreachable("the connection timed out")
            }
            ureq::Error::Io(io)
                if matches!(
                    io.kind(),
                    io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable
                ) =>
            {
                unreachable("there is no route to this host")
            }
            ureq::Error::Timeout(_) => {
                let reason = format!("timeout after {}", self.timeout.show());
                CliError::NoResponse { url, reason, order }
            }
            ureq::Error::Io(io) => CliError::NoResponse { url, reason: io.to_string(), order },
            other => self.unexpected(other.to_string()),
        }
    }

    pub(super) fn unexpected(&self, reason: String) -> CliError {
        CliError::Unexpected { url: self.base.clone(), reason }
    }
}

/// The `authorization` header values, from the file or the environment. A file may hold several tokens, one per line.
fn tokens(args: &CommonArgs) -> Result<Vec<String>, CliError> {
    let variable = std::env::var("TUMEN_HTTP_TOKEN").ok().filter(|token| !token.is_empty());
    let secret = match (&args.http_token_file, variable) {
        (Some(path), _) => {
            read_secret_file(path).map_err(|err| format!("--http-token-file {} {err}", path.display()))
        }
        (None, Some(token)) => Secret::parse_input(&token).map_err(|err| {
format!("TUMEN_HTTP_TOKEN {err}; it holds one token, and TUMEN_HTTP_TOKEN_FILE names a file with several")
}),
        (None, None) => match super::security::token::generated() {
            Some(token) if is_loopback(&args.http) => Ok(token),
            _ => return Ok(Vec::new()),
        },
    };
    Ok(secret.map_err(CliError::Token)?.accepted().map(|token| format!("Bearer {}", token.trim())).collect())
}

/// Returns the server-sent events of a body. An event that the end of the body interrupts is dropped.
fn decode_events(mut body: impl BufRead) -> impl Iterator<Item = io::Result<MessageEvent>> {
    let mut decoder = SseDecoder::with_limit(EVENT_LEN_MAX);
    std::iter::from_fn(move || {
        loop {
            let mut unread = match body.fill_buf() {
                Ok([]) => return None,
                Ok(bytes) => bytes,
                Err(err) if err.kind() == io::ErrorKind::Interrupted => continue,
                Err(err) => return Some(Err(err)),
            };
            let available = unread.len();
            let decoded = decoder.next(&mut unread);
            let used = available - unread.len();
            body.consume(used);
            match decoded {
                Some(Ok(SseEvent::Message(event))) => return Some(Ok(event)),
                Some(Ok(SseEvent::Retry(_))) | None => {}
                Some(Err(_)) => return Some(Err(io::Error::other("an event is too long"))),
            }
        }
    })
}

/// Percent-encodes a key or a name for a path or a query.
pub(super) fn encoded(text: &str) -> String {
    encoded_bytes(text.as_bytes())
}

/// Returns whether a connection failed because this client doesn't accept the node's certificate.
fn is_invalid_certificate(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    matches!(cause, Some(rustls::Error::InvalidCertificate(_)))
}

/// Percent-encodes bytes for a path or a query.
pub(super) fn encoded_bytes(bytes: &[u8]) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    percent_encode(bytes, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_encoded_whatever_they_hold() {
        assert_eq!(encoded("user:1001"), "user%3A1001");
        assert_eq!(encoded("a b/c?d=e&f#g%h+i~"), "a%20b%2Fc%3Fd%3De%26f%23g%25h%2Bi~");
        assert_eq!(encoded("ключ"), "%D0%BA%D0%BB%D1%8E%D1%87");
    }

    #[test]
    fn an_invalid_certificate_is_recognised_by_its_type() {
        let invalid = rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer);
        assert!(!is_invalid_certificate(&io::Error::other(invalid.to_string())));
        assert!(!is_invalid_certificate(&io::Error::other(rustls::Error::DecryptError)));
        assert!(is_invalid_certificate(&io::Error::other(invalid)));
    }

    #[test]
    fn urls_may_be_short() {
        assert_eq!(base_url("127.0.0.1:8101").as_deref(), Ok("http://127.0.0.1:8101"));
        assert_eq!(base_url("http://[::1]:80/").as_deref(), Ok("http://[::1]:80"));
        assert_eq!(base_url("\"HTTP://a:1\"\r").as_deref(), Ok("http://a:1"));
        assert_eq!(base_url("a:1/x/y/").as_deref(), Ok("http://a:1/x/y"));
        assert!(base_url("ftp://a:1").is_err() && base_url("a").is_err() && base_url("a:1/x?y").is_err());
    }

    #[test]
    fn the_token_reaches_other_hosts_only_over_https() {
        let is_shared = |base: &str, member| {
            let token = Some("token".into());
            let timeout = Duration::from_secs(1);
            let client = Client { agent: Agent::new_with_defaults(), base: base.into(), token, timeout };
            let member = client.for_member(member, timeout).ok()?;
            assert_eq!(member.token, None);
            Some(client.share_token(member).is_some_and(|member| member.token.is_some()))
        };
        assert_eq!(is_shared("https://a.invalid:1", "b.invalid:1"), Some(true));
        assert_eq!(is_shared("http://a.invalid:1", "a.invalid:2"), Some(true));
        assert_eq!(is_shared("http://localhost:1", "127.0.0.1:2"), Some(true));
        assert_eq!(is_shared("http://a.invalid:1", "b.invalid:1"), Some(false));
        assert_eq!(is_shared("http://127.0.0.1:1", "b.invalid:1"), Some(false));
        assert_eq!(is_shared("https://a.invalid:1", "127.0.0.1:1"), None);
        assert_eq!(is_shared("https://a.invalid:1", "http://b.invalid:1"), None);
    }

    #[test]
    fn events_are_read_as_they_are_sent() {
        let sent = ": hello\n\nevent: a\ndata: 1\n\ndata: 2\r\ndata:3\r\nid: 7\r\n\r\n\n\n:\ndata: left out";
        let events = decode_events(BufReader::with_capacity(3, sent.as_bytes())).map(|event| {
            let MessageEvent { last_event_id, event, data } = event.unwrap();
            format!("{last_event_id:?} {event} {data}")
        });
        assert_eq!(Vec::from_iter(events), ["None a 1", "Some(\"7\") message 2\n3"]);
    }

    #[test]
    fn an_endless_event_is_an_error() {
        let endless = io::Read::chain(&b"data: "[..], io::repeat(b'x'));
        assert!(decode_events(BufReader::new(endless)).next().unwrap().is_err());
    }
}
