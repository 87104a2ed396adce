//! `SocketUpgrade` on a real port: origins, logins, identities, pings and the stop.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use tokio_tungstenite::tungstenite::{self, ClientRequestBuilder, Message as Frame};
use tumen::Builder;
use tumen::axum::extract::Request;
use tumen::axum::extract::ws::WebSocketUpgrade;
use tumen::axum::middleware::{Next, from_fn};
use tumen::axum::response::Response;
use tumen::axum::routing::get;
use tumen::axum::{self, Extension, Router};
use tumen::http::{Access, SocketUpgrade, identity, with_identity};
use tumen::prelude::*;
use tumen_harness::own_process;
use tumen_harness::raw_http::{PATIENCE, ask};

const TOKEN: &str = "swordfish-swordfish";
const SECOND: Duration = Duration::from_secs(1);

type Client = tungstenite::WebSocket<TcpStream>;

/// The user of each session.
type Sessions = Arc<Mutex<BTreeMap<&'static str, &'static str>>>;

#[derive(Default, Serialize, Deserialize)]
struct Room {
    speakers: Vec<String>,
}

#[tumen::entity("room")]
impl Room {
    fn say(&mut self) -> String {
        self.speakers.push(identity().unwrap_or_else(|| "nobody".to_owned()));
        self.speakers.join(" ")
    }
}

/// Takes each message as the idempotency key of a call, and returns the reply.
async fn talk(node: Node, upgrade: SocketUpgrade) -> Response {
    upgrade.on_upgrade(async move |mut socket| {
        let room = node.entity::<Room>("a");
        while let Some(key) = socket.recv().await {
            let speakers = room.once_for(key.into_data()).unwrap().say().await.unwrap();
            drop(socket.send(speakers).await);
        }
    })
}

/// Stays in a room, and never reads its socket.
async fn lurk(node: Node, upgrade: SocketUpgrade) -> Response {
    upgrade.ping_every(SECOND / 2).on_upgrade(async move |_socket| {
        let _me = node.presence::<()>("lurkers").unwrap().track("lurker", ()).unwrap();
        std::future::pending::<()>().await;
    })
}

async fn greet(upgrade: SocketUpgrade) -> Response {
    let name = upgrade.identity().unwrap_or("nobody").to_owned();
    upgrade.on_upgrade(async move |socket| socket.send(name).await.unwrap())
}

/// Returns the length of each message. It raises only axum's limit for messages, and not that for frames.
async fn measure(upgrade: SocketUpgrade) -> Response {
    upgrade.configure(|upgrade| upgrade.max_message_size(4 << 20)).on_upgrade(async |mut socket| {
        while let Some(message) = socket.recv().await {
            drop(socket.send(message.into_data().len().to_string()).await);
        }
    })
}

fn routes() -> Router {
    let routes = Router::new().route("/talk", get(talk)).route("/lurk", get(lurk));
    routes.route("/greet", get(greet)).route("/measure", get(measure))
}

fn start(runtime: &Runtime, setup: impl FnOnce(Builder) -> Builder) -> (Node, SocketAddr) {
    let builder = Node::builder("web", "node-1")
        .memory_only(true)
        .listen("127.0.0.1:0")
        .http("127.0.0.1:0")
        .partitions(1);
    let builder = builder.set("lease", "5s").allow_origins(["https://shop.example"]).register::<Room>();
    let node = runtime.block_on(setup(builder.routes(routes())).start()).unwrap();
    runtime.block_on(node.ready()).unwrap();
    let http = node.http_address().unwrap();
    (node, http)
}

/// Opens a WebSocket, or returns the status of the rejection.
fn connect(to: SocketAddr, path: &str, headers: &[(&str, &str)]) -> Result<Client, u16> {
    let request = ClientRequestBuilder::new(format!("ws://{to}{path}").parse().unwrap());
    let request = headers.iter().fold(request, |request, (name, value)| request.with_header(*name, *value));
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

/// Returns the next text, or the code of a close frame. It responds to pings while it waits.
fn read(client: &mut Client) -> String {
    loop {
        match client.read().unwrap() {
            Frame::Text(text) => return text.to_string(),
            Frame::Close(frame) => {
                drop(client.flush());
                return frame.unwrap().code.to_string();
            }
            _ => {}
        }
    }
}

fn say(client: &mut Client, key: &str) -> String {
    client.send(Frame::text(key)).unwrap();
    read(client)
}

/// Reads each client in a thread of its own, so that all answer their pings.
fn read_all(clients: Vec<Client>) -> Vec<std::thread::JoinHandle<(String, Instant)>> {
    let spawn = |mut client| std::thread::spawn(move || (read(&mut client), Instant::now()));
    clients.into_iter().map(spawn).collect()
}

fn wait_until(mut is_reached: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_reached() {
        assert!(begun.elapsed() < PATIENCE);
        std::thread::sleep(SECOND / 50);
    }
}

fn with_logins(builder: Builder, sessions: &Sessions) -> Builder {
    let sessions = Arc::clone(sessions);
    builder.http_token(TOKEN).authorize(move |access: Access| {
        let user =
            access.cookie("session").and_then(|session| sessions.lock().unwrap().get(session).copied());
        async move {
            let Some(user) = user else { return Ok(false) };
            if user == "unknown" {
                return Err(Error::failed("the database is away"));
            }
            access.set_identity(user)?;
            Ok(access.socket().is_some_and(|path| path != "/lurk"))
        }
    })
}

#[test]
fn a_socket_needs_a_trusted_page_and_a_login_and_keeps_its_identity() {
    if own_process::has_passed() {
        return;
    }
    let runtime = Runtime::new().unwrap();
    let sessions = Arc::new(Mutex::new(BTreeMap::from([("a", "ann"), ("b", "bob"), ("u", "unknown")])));
    let (node, http) = start(&runtime, |builder| with_logins(builder, &sessions));
    let ann = ("cookie", "session=a");
    let own_origin = format!("http://{http}");

    assert_eq!(connect(http, "/talk", &[]).err(), Some(403));
    assert_eq!(connect(http, "/lurk", &[ann]).err(), Some(403));
    assert_eq!(connect(http, "/talk", &[("cookie", "session=u")]).err(), Some(503));
    assert_eq!(connect(http, "/talk", &[ann, ("origin", "https://other.example")]).err(), Some(403));
    assert_eq!(connect(http, "/talk", &[("sec-websocket-protocol", "bearer, wrong")]).err(), Some(403));

    let mut first = connect(http, "/talk", &[ann, ("origin", &own_origin)]).unwrap();
    let mut second =
        connect(http, "/talk", &[("cookie", "session=b"), ("origin", "https://shop.example")]).unwrap();
    assert_eq!(say(&mut first, "1"), "ann");
    assert_eq!(say(&mut second, "1"), "ann bob");
    assert_eq!(say(&mut connect(http, "/talk", &[ann]).unwrap(), "1"), "ann");

    let token = format!("bearer, {TOKEN}");
    let foreign = [ann, ("origin", "https://other.example"), ("sec-websocket-protocol", &token)];
    let mut greeted = connect(http, "/greet", &foreign).unwrap();
    assert_eq!(read(&mut greeted), "nobody");
    assert_eq!(read(&mut greeted), "1000");

    // The node may close the connection before it has read all of this.
    drop(first.send(Frame::text("x".repeat((1 << 20) + 1))));
    assert!(!matches!(first.read(), Ok(Frame::Text(_))));
    assert_eq!(say(&mut second, "2"), "ann bob bob");
    runtime.block_on(node.stop());
    assert_eq!(read(&mut second), "1012");
}

#[test]
fn the_hook_sees_the_whole_path_of_a_nested_route() {
    if own_process::has_passed() {
        return;
    }
    let runtime = Runtime::new().unwrap();
    let live = Router::new().route("/live", get(greet)).route("/ready", get(greet));
    let nested = Router::new().nest("/staff", live.clone()).nest("/guests", live);
    let hook = async |access: Access| {
        access.set_identity(&access.request().uri.to_string())?;
        Ok(access.socket().is_some_and(|path| !path.starts_with("/staff/")))
    };
    let (node, http) = start(&runtime, |builder| builder.routes(nested).authorize(hook));

    assert_eq!(connect(http, "/staff/live", &[]).err(), Some(403));
    assert_eq!(connect(http, "/staff/ready", &[]).err(), Some(403), "it is not the node's open probe");
    assert_eq!(read(&mut connect(http, "/guests/live?a=1", &[]).unwrap()), "/guests/live?a=1");
    runtime.block_on(node.stop());
}

/// Opens a socket whose handler never reads, and sends it this many messages.
fn lurk_after(http: SocketAddr, messages: usize) -> Client {
    let mut client = connect(http, "/lurk", &[]).unwrap();
    (0..messages).for_each(|_| client.send(Frame::text("unread")).unwrap());
    client
}

#[test]
fn unread_messages_hide_no_ping_no_close_and_no_silence() {
    if own_process::has_passed() {
        return;
    }
    let runtime = Runtime::new().unwrap();
    let (node, http) = start(&runtime, |builder| builder.set("http_open", "true"));

    let mut client = lurk_after(http, 3);
    client.send(Frame::Ping("there?".into())).unwrap();
    wait_until(|| matches!(client.read().unwrap(), Frame::Pong(_)));
    client.close(None).unwrap();
    wait_until(|| matches!(client.read().unwrap(), Frame::Close(None)));

    let mut frames = Vec::new();
    lurk_after(http, 3).get_mut().read_to_end(&mut frames).unwrap();
    assert!(frames.ends_with(b"the client has not answered a ping"));

    // With a full buffer the pongs stay unread, so only the client's end closes the socket.
    let mut client = lurk_after(http, 300);
    for _ in 0..4 {
        assert_eq!(client.read().unwrap(), Frame::Ping("".into()));
    }
    drop(client);
    wait_until(|| ask(http, "GET", "/metrics", "", b"").text().contains("\ntumen_web_sockets_open 0\n"));
    runtime.block_on(node.stop());
}

#[test]
fn a_slow_handler_loses_no_message() {
    if own_process::has_passed() {
        return;
    }
    let runtime = Runtime::new().unwrap();
    let (counted, counts) = std::sync::mpsc::channel();
    let store = async move |upgrade: SocketUpgrade| {
        upgrade.ping_every(SECOND).on_upgrade(async move |mut socket| {
            let mut stored = 0;
            while let Some(line) = socket.recv().await {
                if line.to_text().unwrap() == "slow" {
                    tokio::time::sleep(8 * SECOND).await;
                }
                stored += 1;
            }
            counted.send(stored).unwrap();
        })
    };
    let (node, http) = start(&runtime, |builder| builder.routes(Router::new().route("/store", get(store))));
    let send_and_close = |lines: usize, slow: usize| {
        let mut client = connect(http, "/store", &[]).unwrap();
        for line in 1..=lines {
            client.send(Frame::text(if line == slow { "slow" } else { "quick" })).unwrap();
        }
        client.close(None).unwrap();
        client
    };

    // The buffer holds 256 lines. The last client leaves without waiting for the close to be confirmed.
    let waiting = [(100, 2), (101, 1), (102, 102), (300, 2)].map(|(lines, slow)| send_and_close(lines, slow));
    drop(send_and_close(2000, 2));
    for mut client in waiting {
        wait_until(|| matches!(client.read().unwrap(), Frame::Close(None)));
    }

    let mut stored = [(); 5].map(|()| counts.recv_timeout(PATIENCE).unwrap());
    stored.sort_unstable();
    assert_eq!(stored, [100, 101, 102, 300, 2000]);
    runtime.block_on(node.stop());
}

#[test]
fn a_late_handler_gets_all_messages_that_precede_a_close() {
    if own_process::has_passed() {
        return;
    }
    let runtime = Runtime::new().unwrap();
    let (counted, count) = std::sync::mpsc::channel();
    let late = async move |upgrade: SocketUpgrade| {
        upgrade.on_upgrade(async move |mut socket| {
            tokio::time::sleep(2 * SECOND).await;
            let mut messages = 0;
            while socket.recv().await.is_some() {
                messages += 1;
            }
            counted.send(messages).unwrap();
        })
    };
    let (node, http) = start(&runtime, |builder| builder.routes(Router::new().route("/late", get(late))));

    let mut client = connect(http, "/late", &[]).unwrap();
    (0..20).for_each(|_| client.send(Frame::text("unread")).unwrap());
    client.close(None).unwrap();
    assert_eq!(count.recv_timeout(PATIENCE), Ok(20));
    runtime.block_on(node.stop());
}

#[test]
fn the_close_code_names_what_is_wrong_with_a_frame() {
    if own_process::has_passed() {
        return;
    }
    let runtime = Runtime::new().unwrap();
    let (node, http) = start(&runtime, |builder| builder);
    let answer_to = |path: &str, frame: &[u8]| {
        let mut client = connect(http, path, &[]).unwrap();
        client.get_mut().write_all(frame).unwrap();
        read(&mut client)
    };

    // The head of a long frame is enough, so the node has set no memory aside for it.
    let head_of = |len: u64| [&[0x82, 0xff][..], &len.to_be_bytes(), &[0; 4]].concat();
    assert_eq!(answer_to("/talk", &head_of(14 << 20)), "1009");
    assert_eq!(answer_to("/measure", &head_of(5 << 20)), "1009");
    assert_eq!(answer_to("/measure", &[head_of(2 << 20), vec![0; 2 << 20]].concat()), "2097152");
    assert_eq!(answer_to("/talk", &[0x81, 0x81, 0, 0, 0, 0, 0xff]), "1007");
    assert_eq!(answer_to("/talk", &[0x83, 0x80, 0, 0, 0, 0]), "1002");
    runtime.block_on(node.stop());
}

#[test]
fn a_logout_closes_a_socket() {
    if own_process::has_passed() {
        return;
    }
    let runtime = Runtime::new().unwrap();
    let names = ["leaves", "changes", "fails", "stays"];
    let sessions = Arc::new(Mutex::new(BTreeMap::from(names.map(|session| (session, "ann")))));
    let (node, http) = start(&runtime, |builder| with_logins(builder, &sessions));
    let open = |session| connect(http, "/talk", &[("cookie", &format!("session={session}"))]).unwrap();
    let mut readers = read_all(names.map(open).into());
    let staying = readers.pop().unwrap();

    *sessions.lock().unwrap() = BTreeMap::from([("changes", "bob"), ("fails", "unknown"), ("stays", "ann")]);
    let codes: Vec<_> = readers.into_iter().map(|reader| reader.join().unwrap().0).collect();
    assert_eq!(codes, ["1008", "1008", "1013"]);

    std::thread::sleep(SECOND);
    runtime.block_on(node.stop());
    assert_eq!(staying.join().unwrap().0, "1012");
}

#[test]
fn a_client_that_answers_no_ping_leaves() {
    if own_process::has_passed() {
        return;
    }
    let runtime = Runtime::new().unwrap();
    let (node, http) = start(&runtime, |builder| builder.set("http_open", "true"));
    let lurkers = node.presence::<()>("lurkers").unwrap();
    let has_open = |count| {
        ask(http, "GET", "/metrics", "", b"").text().contains(&format!("\ntumen_web_sockets_open {count}\n"))
    };

    let answering = read_all(vec![connect(http, "/lurk", &[]).unwrap()]).remove(0);
    let mut silent = connect(http, "/lurk", &[]).unwrap();
    wait_until(|| lurkers.count() == 2);

    let mut frames = Vec::new();
    silent.get_mut().read_to_end(&mut frames).unwrap();
    assert!(frames.ends_with(b"the client has not answered a ping"));
    wait_until(|| has_open(1));
    wait_until(|| lurkers.count() == 1);

    runtime.block_on(node.stop());
    assert_eq!(answering.join().unwrap().0, "1012");
}

#[test]
fn a_stopping_node_rejects_sockets_and_closes_the_open_ones_in_turns() {
    if own_process::has_passed() {
        return;
    }
    let runtime = Runtime::new().unwrap();
    let plain = Router::new()
        .route("/plain", get(async |upgrade: WebSocketUpgrade| upgrade.on_upgrade(async |_| {})));
    let (node, http) = start(&runtime, |builder| builder.set("stop_delay", "4s").routes(plain));
    let readers = read_all((0..40).map(|_| connect(http, "/talk", &[]).unwrap()).collect());

    let stopping = node.stopping();
    let stop = runtime.spawn(async move { node.stop().await });
    runtime.block_on(stopping);
    assert_eq!(connect(http, "/talk", &[]).err(), Some(503));
    assert!(connect(http, "/plain", &[]).is_ok(), "a plain route serves as before during the delay");

    let (codes, times): (Vec<_>, Vec<_>) = readers.into_iter().map(|reader| reader.join().unwrap()).unzip();
    assert_eq!(codes, ["1012"; 40]);
    let spread = *times.iter().max().unwrap() - *times.iter().min().unwrap();
    assert!(spread > 2 * SECOND, "{spread:?}");
    runtime.block_on(stop).unwrap();
}

#[test]
fn a_server_of_the_application_has_the_same_sockets() {
    if own_process::has_passed() {
        return;
    }
    let runtime = Runtime::new().unwrap();
    let (node, _) = start(&runtime, |builder| builder);
    let log_in = async |request: Request, next: Next| with_identity("ann", next.run(request)).unwrap().await;
    let app = routes().layer(from_fn(log_in)).layer(Extension(node.clone()));
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let http = listener.local_addr().unwrap();
    runtime.spawn(axum::serve(listener, app).into_future());

    assert_eq!(connect(http, "/talk", &[("origin", "https://other.example")]).err(), Some(403));
    let mut client = connect(http, "/talk", &[("origin", "https://shop.example")]).unwrap();
    assert_eq!(say(&mut client, "1"), "ann");

    runtime.block_on(node.stop());
    assert_eq!(read(&mut client), "1012");
    assert_eq!(connect(http, "/talk", &[]).err(), Some(503));
}
