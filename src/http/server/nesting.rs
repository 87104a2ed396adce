//! tumen's routes inside a server of the application.

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Redirect, Response};

use crate::node::Node;

impl Node {
    /// Returns tumen's routes and its dashboard under `prefix`, so that you can add them to your own axum
    /// server. The node then doesn't need an HTTP port of its own.
    ///
    /// The routes check the node's [tokens](crate::config::Config::http_token). With `http_open` they respond without one,
    /// but only while the cluster port is on a loopback address, and only to clients on this machine that connect directly.
    /// They recognise such clients by [`ConnectInfo`](axum::extract::ConnectInfo).
    ///
    /// A request needs no token if your middleware has added a [`Role`](crate::http::Role) to it as an
    /// extension. Your server is responsible for TLS and for connection limits.
    ///
    /// **Don't put a plain TCP proxy in front of a node with `http_open`**, because all its clients look local. tumen
    /// can't see the calls that your server's own routes make, so there `Error::rejected` declares that nothing changed.
    /// Return `Error::failed` after a change.
    ///
    /// ```no_run
    /// # async fn serve(node: tumen::Node, app: tumen::axum::Router) -> std::io::Result<()> {
    /// let app = app.merge(node.http_routes("/tumen"));
    /// let listener = tokio::net::TcpListener::bind("127.0.0.1:3000").await?;
    /// tumen::axum::serve(listener, app.into_make_service_with_connect_info::<std::net::SocketAddr>()).await
    /// # }
    /// ```
    ///
    /// # Panics
    /// `prefix` is not a fixed path with at least one segment, such as `/tumen`.
    #[track_caller]
    pub fn http_routes<S: Clone + Send + Sync + 'static>(&self, prefix: &str) -> Router<S> {
        let prefix = prefix.trim_end_matches('/');
        assert!(
            prefix.starts_with('/') && !prefix.contains('{'),
            "the prefix of tumen's routes must be a fixed path such as \"/tumen\", not {prefix:?}"
        );
        let routes = self.http_routers().for_own_server(self);
        Router::new()
            .nest_service(prefix, routes)
            .route_layer(from_fn_with_state(prefix.to_owned(), add_slash))
    }
}

/// Redirects `/prefix` to `/prefix/`, because the addresses in the dashboard are relative.
async fn add_slash(State(prefix): State<String>, request: Request, next: Next) -> Response {
    match prefix.rsplit_once('/') {
        Some((_, last)) if request.uri().path() == prefix => {
            Redirect::temporary(&format!("./{last}/")).into_response()
        }
        _ => next.run(request).await,
    }
}
