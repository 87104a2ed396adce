//! HTTP client for the nodes, with timeouts.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value as Json;
use ureq::http::{Request, Response};
use ureq::middleware::MiddlewareNext;
use ureq::{Agent, SendBody};

/// Timeout of a request, longer than the nodes' own timeouts.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// A client.
pub struct Http {
    agent: Agent,
}

/// A response.
#[derive(Debug)]
pub struct Answer {
    /// The status.
    pub status: u16,
    /// The header `etag`.
    pub etag: Option<String>,
    /// The header `content-type`.
    pub content_type: Option<String>,
    /// All `x-tumen-` headers by name.
    pub own: BTreeMap<String, String>,
    /// The body.
    pub body: Vec<u8>,
}

impl Answer {
    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The body as JSON.
    pub fn json(&self) -> Json {
        serde_json::from_slice(&self.body).unwrap_or_else(|err| panic!("{err}: {}", self.text()))
    }

    /// The error code.
    pub fn code(&self) -> String {
        let body: Json = serde_json::from_slice(&self.body).unwrap_or_default();
        body["error"]["code"].as_str().unwrap_or_default().to_owned()
    }
}

impl Http {
    /// Creates a client.
    pub fn new() -> Self {
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .proxy(None)
            .timeout_global(Some(ANSWER_WITHIN))
            // Reused connections would return an error of their own instead of showing that a node is down.
            .max_idle_connections(0)
            .middleware(authorize)
            .build();
        Self { agent: Agent::new_with_config(config) }
    }

    /// Sends a `GET` request.
    pub fn get(&self, node: &str, path: &str) -> Result<Answer, String> {
        answer(self.agent.get(format!("http://{node}{path}")).call())
    }

    /// Sends a `GET` request with this timeout.
    pub fn get_within(&self, within: Duration, node: &str, path: &str) -> Result<Answer, String> {
        let request = self.agent.get(format!("http://{node}{path}")).config().timeout_global(Some(within));
        answer(request.build().call())
    }

    /// Sends a `PUT` request with bytes.
    pub fn put(&self, node: &str, path: &str, body: impl AsRef<[u8]>) -> Result<Answer, String> {
        answer(self.agent.put(format!("http://{node}{path}")).send(body.as_ref()))
    }

    /// Sends a `PUT` request with an `Idempotency-Key`.
    pub fn put_keyed(&self, node: &str, path: &str, body: &str, key: &str) -> Result<Answer, String> {
        let request = self.agent.put(format!("http://{node}{path}")).header("idempotency-key", key);
        answer(request.send(body))
    }

    /// Sends a `GET`, `POST`, `PUT` or `DELETE` request with an additional header.
    pub fn ask_with(
        &self,
        method: &str,
        node: &str,
        path: &str,
        header: (&str, &str),
        body: &str,
    ) -> Result<Answer, String> {
        let uri = format!("http://{node}{path}");
        answer(match method {
            "GET" => self.agent.get(uri).header(header.0, header.1).call(),
            "DELETE" => self.agent.delete(uri).header(header.0, header.1).call(),
            "POST" => self.agent.post(uri).header(header.0, header.1).send(body),
            _ => self.agent.put(uri).header(header.0, header.1).send(body),
        })
    }

    /// Sends a `POST` request with text.
    pub fn post_text(&self, node: &str, path: &str, text: &str) -> Result<Answer, String> {
        answer(self.agent.post(format!("http://{node}{path}")).send(text))
    }

    /// Sends a `DELETE` request.
    pub fn delete(&self, node: &str, path: &str) -> Result<Answer, String> {
        answer(self.agent.delete(format!("http://{node}{path}")).call())
    }

    /// Sends a `POST` request with JSON.
    pub fn post(&self, node: &str, path: &str, body: &Json) -> Result<Answer, String> {
        answer(self.agent.post(format!("http://{node}{path}")).send_json(body))
    }
}

fn authorize(
    mut request: Request<SendBody>,
    next: MiddlewareNext,
) -> Result<Response<ureq::Body>, ureq::Error> {
    if let Some(value) = crate::hosts::authorization() {
        request.headers_mut().insert("authorization", value.parse().unwrap());
    }
    next.handle(request)
}

fn answer(response: Result<Response<ureq::Body>, ureq::Error>) -> Result<Answer, String> {
    let mut response = response.map_err(|err| err.to_string())?;
    let header = |name: &str| response.headers().get(name).and_then(|v| v.to_str().ok()).map(str::to_owned);
    let etag = header("etag");
    let content_type = header("content-type");
    let names =
        response.headers().keys().map(|name| name.as_str()).filter(|name| name.starts_with("x-tumen-"));
    let own = names.filter_map(|name| Some((name.to_owned(), header(name)?))).collect();
    let body =
        response.body_mut().with_config().limit(64 << 20).read_to_vec().map_err(|err| err.to_string())?;
    Ok(Answer { status: response.status().as_u16(), etag, content_type, own, body })
}
