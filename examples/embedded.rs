//! A node inside an existing service. The service keeps its own axum server, log, error type and signals.
//!
//! ```sh
//! SERVICE_ADDR=127.0.0.1:3000 cargo run --example embedded
//! curl --json 2 http://127.0.0.1:3000/counters/tea    # 2, then 4
//! ```
//!
//! After Ctrl-C or SIGTERM, the server finishes the requests that are in flight. These still need the node, so the node stops last.

use std::time::Duration;

use anyhow::Context as _;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tumen::axum::extract::{Path, State};
use tumen::axum::routing::post;
use tumen::axum::{self, Json, Router};
use tumen::prelude::*;

/// Time that open requests have after a signal.
const FINISH_WITHIN: Duration = Duration::from_secs(20);

#[derive(Default, Serialize, Deserialize)]
struct Counter {
    total: u64,
}

#[tumen::entity("counter")]
impl Counter {
    fn add(&mut self, n: u64) -> u64 {
        self.total = self.total.saturating_add(n);
        self.total
    }
}

fn application(node: tumen::Builder) -> tumen::Builder {
    node.register::<Counter>()
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_env_filter("info,openraft=off,ractor_cluster=error")
        .init();

    let node = application(Node::builder("service", "node-1")).env().start().await?;
    node.ready().await?;

    // The node hands its partitions over even if the server has failed.
    let served = serve(&node).await;
    node.stop().await;
    tracing::info!("service stopped");
    served
}

/// Serves until a signal arrives, or the node shuts itself down.
async fn serve(node: &Node) -> anyhow::Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;

    let address = std::env::var("SERVICE_ADDR").unwrap_or_else(|_| "127.0.0.1:3000".into());
    let listener =
        TcpListener::bind(&address).await.with_context(|| format!("cannot listen on {address}"))?;
    let routes = Router::new().route("/counters/{key}", post(add)).with_state(node.clone());

    let shutdown = CancellationToken::new();
    let server = axum::serve(listener, routes).with_graceful_shutdown(shutdown.clone().cancelled_owned());
    let server = tokio::spawn(server.into_future());

    tokio::select! {
        biased;
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        ended = node.ended() => ended?,
    }

    shutdown.cancel();
    let finished = tokio::time::timeout(FINISH_WITHIN, server).await.context("requests are still open")?;
    finished?.context("the server failed")
}

/// An error of tumen is a response with a fitting status.
async fn add(State(node): State<Node>, Path(key): Path<String>, Json(n): Json<u64>) -> Result<Json<u64>> {
    node.entity::<Counter>(key).add(n).await.map(Json)
}

#[cfg(test)]
#[path = "tests/embedded.rs"]
mod tests;
