//! The application's routes on a real port: WebSockets, streams, and responses without a body.

use std::convert::Infallible;
use std::io::{BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Instant;

use futures_util::stream;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use tokio_tungstenite::tungstenite::{self, ClientRequestBuilder, Message as Frame};
use tumen::axum::Router;
use tumen::axum::extract::ws::{WebSocket, WebSocketUpgrade};
use tumen::axum::http::StatusCode;
use tumen::axum::response::sse::{Event, Sse};
use tumen::axum::routing::get;
use tumen::http::Role;
use tumen::prelude::*;
use tumen_actors::transport::tls::{provider, read_certificates};
use tumen_harness::node::bare;
use tumen_harness::own_process;
use tumen_harness::raw_http::{PATIENCE, ask, read_answer};

const TOKEN: &str = "swordfish-swordfish";

type Client = tungstenite::WebSocket<TcpStream>;

async fn echo(mut socket: WebSocket) {
    while let Some(Ok(frame)) = socket.recv().await {
        drop(socket.send(frame).await);
    }
}

/// Keeps the socket, and never reads it.
async fn ignore(_socket: WebSocket) {
    std::future::pending::<()>().await;
}

/// Opens a WebSocket, or returns the status of the rejection.
fn connect(to: SocketAddr, path: &str, protocols: &[&str]) -> Result<Client, u16> {
    let request = ClientRequestBuilder::new(format!("ws://{to}{path}").parse().unwrap());
    let request = protocols.iter().fold(request, |request, protocol| request.with_sub_protocol(*protocol));
    let stream = TcpStream::connect(to).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    match tungstenite::client(request, stream) {
        Ok((client, _)) => Ok(client),
        Err(tungstenite::HandshakeError::Failure(tungstenite::Error::Http(refusal))) => {
            Err(refusal.status().as_u16())
        }
        Err(err) => panic!("{err}"),
    }
}

fn assert_echoes(client: &mut tungstenite::WebSocket<impl Read + Write>) {
    client.send(Frame::text("hello")).unwrap();
    assert_eq!(client.read().unwrap(), Frame::text("hello"));
}

/// Retries a rejected attempt, because the slot of a closed connection becomes free a moment later.
fn connect_soon(to: SocketAddr, path: &str, protocols: &[&str]) -> Client {
    let begun = Instant::now();
    loop {
        match connect(to, path, protocols) {
            Ok(client) => return client,
            Err(status) => assert!(status == 503 && begun.elapsed() < PATIENCE, "{status}"),
        }
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
}

#[test]
fn web_sockets_need_their_token_count_as_connections_and_end_with_the_node() {
    if own_process::has_passed() {
        return;
    }
    let open = Router::new()
        .route("/ignore", get(async |upgrade: WebSocketUpgrade| upgrade.on_upgrade(ignore)))
        .route("/empty", get(async || StatusCode::CONFLICT))
        .route("/ticks", get(async || Sse::new(stream::pending::<Result<Event, Infallible>>())));
    let guarded =
        Router::new().route("/echo", get(async |upgrade: WebSocketUpgrade| upgrade.on_upgrade(echo)));
    let builder = Node::builder("web", "node-1")
        .memory_only(true)
        .listen("127.0.0.1:0")
        .http("127.0.0.1:0")
        .http_token(TOKEN);
    let builder = builder.set("http_connections", "16").stop_deadline(PATIENCE * 2);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let node = runtime.block_on(builder.routes(open).routes_for(Role::Client, guarded).start()).unwrap();
    runtime.block_on(node.ready()).unwrap();
    let http = node.http_address().unwrap();
    let token = ["bearer", TOKEN];

    let empty = ask(http, "GET", "/empty", "", b"");
    assert_eq!((empty.status, empty.text()), (409, String::new()), "the response is the application's");
    assert_eq!(connect(http, "/echo", &[]).err(), Some(401));
    assert_eq!(connect(http, "/echo", &["bearer", "wrong"]).err(), Some(401));

    let mut ticks = BufReader::new(TcpStream::connect(http).unwrap());
    ticks.get_mut().write_all(b"GET /ticks HTTP/1.1\r\nhost: a\r\n\r\n").unwrap();
    assert_eq!(read_answer(&mut ticks, true).status, 200);
    let mut clients: Vec<Client> = (0..13).map(|_| connect_soon(http, "/echo", &token)).collect();
    clients.iter_mut().for_each(assert_echoes);
    assert_eq!(ask(http, "GET", "/empty", "", b"").status, 409, "other requests still have room");
    assert_eq!(connect(http, "/echo", &token).err(), Some(503));
    assert_eq!(ask(http, "GET", "/entities/a/b/events", "", b"").status, 503);
    clients.pop();
    clients.push(connect_soon(http, "/ignore", &[]));

    let begun = Instant::now();
    runtime.block_on(node.stop());
    assert!(begun.elapsed() < PATIENCE, "no connection keeps the node until its deadline");
    for mut client in clients {
        assert_eq!(client.get_mut().read(&mut [0]).unwrap(), 0);
    }
    let mut rest = String::new();
    ticks.read_to_string(&mut rest).unwrap();
    assert_eq!(rest, "0\r\n\r\n", "the stream ends in good order");
}

#[test]
fn own_routes_are_behind_the_tls_of_the_node() {
    if own_process::has_passed() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    for line in ["certs init", "certs issue node-1"] {
        assert!(bare().current_dir(dir.path()).args(line.split(' ')).output().unwrap().status.success());
    }
    let [ca, cert, key] =
        ["ca.crt", "node-1.crt", "node-1.key"].map(|name| dir.path().join("certs").join(name));
    let routes =
        Router::new().route("/echo", get(async |upgrade: WebSocketUpgrade| upgrade.on_upgrade(echo)));
    let builder = Node::builder("web", "node-1")
        .memory_only(true)
        .listen("127.0.0.1:0")
        .http("127.0.0.1:0")
        .tls(&ca, cert, key);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let node = runtime.block_on(builder.routes(routes).start()).unwrap();
    let http = node.http_address().unwrap();
    for path in ["/", "/echo"] {
        assert_eq!(ask(http, "GET", path, "", b"").refused(), "tls_required");
    }

    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(read_certificates(&ca).unwrap());
    let config =
        ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().unwrap();
    let config = Arc::new(config.with_root_certificates(roots).with_no_client_auth());
    let stream = TcpStream::connect(http).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let stream = StreamOwned::new(ClientConnection::new(config, http.ip().into()).unwrap(), stream);
    let (mut client, _) = tungstenite::client(format!("wss://{http}/echo"), stream).unwrap();
    assert_echoes(&mut client);
    runtime.block_on(node.stop());
    let end = client.read().unwrap_err();
    assert!(
        !matches!(&end, tungstenite::Error::Io(reason) if reason.kind() == std::io::ErrorKind::WouldBlock),
        "{end}"
    );
}
