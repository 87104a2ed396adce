//! Requests to the HTTP routes of a simulated node, without sockets.

use axum::body::{Body, to_bytes};
use axum::http::Request;
use axum::response::Response;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use tumen::testing::TestCluster;

pub(crate) struct HttpClient(TowerToHyperService<axum::Router>);

impl HttpClient {
    pub(crate) fn of(cluster: &TestCluster) -> Self {
        Self::at(cluster, 0)
    }

    pub(crate) fn at(cluster: &TestCluster, node: usize) -> Self {
        Self(TowerToHyperService::new(cluster.http_routes(node)))
    }

    pub(crate) fn with(routes: axum::Router) -> Self {
        Self(TowerToHyperService::new(routes))
    }

    /// Sends a request such as `GET /health`, and returns the status and the body of the response.
    pub(crate) async fn send(&self, request: &str, body: impl Into<Body>) -> (u16, String) {
        let (head, body) = self.open(request, &[], body).await.into_parts();
        (head.status.as_u16(), String::from_utf8(to_bytes(body, usize::MAX).await.unwrap().into()).unwrap())
    }

    /// Returns the response before its body has arrived.
    pub(crate) async fn open(
        &self,
        request: &str,
        headers: &[(&str, &str)],
        body: impl Into<Body>,
    ) -> Response {
        let (method, path) = request.split_once(' ').unwrap();
        let request = Request::builder().method(method).uri(path).header("host", "localhost");
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        self.0.call(request.body(body.into()).unwrap()).await.unwrap()
    }
}

/// Sends a request to one node, and returns the status and the body of the response.
pub(crate) async fn http(
    cluster: &TestCluster,
    node: usize,
    request: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> (u16, String) {
    let client = HttpClient::at(cluster, node);
    let (head, body) = client.open(request, headers, body.to_owned()).await.into_parts();
    (head.status.as_u16(), String::from_utf8(to_bytes(body, usize::MAX).await.unwrap().into()).unwrap())
}
