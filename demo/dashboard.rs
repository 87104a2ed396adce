//! The demonstration's own port for the dashboard. It stays open whichever node is killed.
//!
//! ```text
//!  browser ─┬─ files of the page
//!           ├─ /demo, /demo/bank ─▶ Playground
//!           └─ any other GET ─▶ the first node that can serve
//! ```

use std::io::{self, Read};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Query, Request, State};
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tumen::__cli::shapes::ErrorBody;
use tumen::__cli::{console_file, is_foreign};

use super::playground::{Action, Playground};

/// Timeout for a node that sends nothing. Its response is then abandoned.
const SILENCE_MAX: Duration = Duration::from_secs(6);

/// `None` once the demonstration has stopped.
pub(super) type SharedPlayground = Arc<Mutex<Option<Playground>>>;

#[derive(Deserialize)]
struct Order {
    action: Action,
    #[serde(default)]
    node: String,
}

/// Serves the dashboard on a free port of this machine, until the runtime shuts down.
pub(super) fn serve(runtime: &Handle, playground: SharedPlayground) -> io::Result<SocketAddr> {
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))?;
    let address = listener.local_addr()?;
    runtime.spawn(axum::serve(listener, Router::new().fallback(handle).with_state(playground)).into_future());
    Ok(address)
}

async fn handle(State(playground): State<SharedPlayground>, request: Request) -> Response {
    if is_foreign(request.headers()) {
        return error(StatusCode::FORBIDDEN, &"the demonstration accepts no requests from other web pages");
    }
    if let Some(file) = console_file(request.uri().path()) {
        return file;
    }
    let responding = spawn_blocking(move || respond(&playground, request.method(), request.uri()));
    responding.await.unwrap_or_else(|err| error(StatusCode::INTERNAL_SERVER_ERROR, &err))
}

fn respond(playground: &SharedPlayground, method: &Method, uri: &Uri) -> Response {
    let unavailable = || error(StatusCode::SERVICE_UNAVAILABLE, &"no node answers; heal one");
    let mut guard = playground.lock();
    let Some(playground) = guard.as_mut() else { return unavailable() };
    let response = match (method, uri.path()) {
        (&Method::GET, "/demo") => Json(playground.state()).into_response(),
        (&Method::GET, "/demo/bank") => Json(playground.bank()).into_response(),
        (&Method::POST, "/demo") => match Query::try_from_uri(uri) {
            Ok(Query(Order { action, node })) => match playground.act(action, &node) {
                Ok(()) => Json(playground.state()).into_response(),
                Err(err) => error(StatusCode::CONFLICT, &err),
            },
            Err(err) => error(StatusCode::BAD_REQUEST, &err),
        },
        (&Method::GET, _) => {
            let sources = playground.sources();
            drop(guard);
            sources.iter().find_map(|node| forward(node, uri)).unwrap_or_else(unavailable)
        }
        _ => error(StatusCode::METHOD_NOT_ALLOWED, &"this port only reads; send the request to a node"),
    };
    // By this header the page knows that it has buttons.
    ([("x-tumen-demo", "1")], response).into_response()
}

fn forward(node: &str, uri: &Uri) -> Option<Response> {
    let request = ureq::get(format!("http://{node}{}", uri.path_and_query()?));
    let request = request.header("authorization", super::http_client::authorization()?).config();
    let request = request.proxy(None).http_status_as_error(false).timeout_per_read(Some(SILENCE_MAX));
    let (head, body) = request.build().call().ok()?.into_parts();
    let chunks = futures_util::stream::unfold(body.into_reader(), |mut reader| async {
        let read = spawn_blocking(move || {
            let mut chunk = vec![0; 16 << 10];
            let len = reader.read(&mut chunk).ok().filter(|len| *len > 0)?;
            chunk.truncate(len);
            Some((io::Result::Ok(chunk), reader))
        });
        read.await.ok()?
    });
    Some(Response::from_parts(head, Body::from_stream(chunks)))
}

fn error(status: StatusCode, reason: &dyn std::fmt::Display) -> Response {
    (status, Json(ErrorBody::unchanged("demo", reason.to_string()))).into_response()
}
