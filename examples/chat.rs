//! Events, presence and WebSockets: a chat that shows who is online and who is typing, and loses no message when a node fails.
//! The node serves the web page and the WebSocket on its own HTTP port.
//!
//! ```sh
//! HTTP_ADDR=127.0.0.1:8101 cargo run --example chat    # then open http://127.0.0.1:8101/?room=lobby
//! curl --oauth2-bearer "$(tumen token)" -d '{"name": "ann", "text": "hello"}' http://127.0.0.1:8101/entities/room/lobby/say
//! curl --oauth2-bearer "$(tumen token)" -N 'http://127.0.0.1:8101/entities/room/lobby/events?after=0'    # the same lines as server-sent events
//! ```
//!
//! Each node serves every room. The chat has no login, and needs the feature `ws`.

use std::time::Duration;

use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::time::sleep;
use tumen::axum::Router;
use tumen::axum::extract::{Path, Query};
use tumen::axum::response::{Html, Response};
use tumen::axum::routing::get;
use tumen::config::LogFormat;
use tumen::entity::EventId;
use tumen::http::{Socket, SocketUpgrade};
use tumen::prelude::*;
use tumen::topics::{Presence, Tracked};
use tumen::{IdempotencyKey, Watched};

const NAME_LEN_MAX: usize = 40;
const TEXT_LEN_MAX: usize = 1000;
/// Length of a frame from a page, in bytes.
const FRAME_LEN_MAX: usize = 16 << 10;
/// A socket has this long to answer a ping, or to take a frame. Otherwise a vanished user would stay online.
const PING_EVERY: Duration = Duration::from_secs(5);

/// A room has no state but its events, of which it keeps the last 1,024.
#[derive(Default, Serialize, Deserialize)]
struct Room {}

#[derive(Serialize, Deserialize)]
struct Line {
    name: String,
    text: String,
}

#[tumen::entity("room")]
impl Room {
    #[http]
    type Event = Line;

    /// Shows a line to everybody in the room.
    #[http]
    fn say(&mut self, cx: &mut EntityContext<Self>, name: String, text: String) -> Result<()> {
        if name.chars().count() > NAME_LEN_MAX || text.chars().count() > TEXT_LEN_MAX {
            let limits = format!("a name may have {NAME_LEN_MAX} characters, and a line {TEXT_LEN_MAX}");
            return Err(Error::rejected(limits));
        }

        cx.emit(&Line { name, text })
    }
}

#[derive(Serialize, Deserialize)]
enum Status {
    Online,
    Typing,
}

/// A frame from a page.
#[derive(Deserialize)]
#[serde(untagged)]
enum Request {
    Say(Said),
    Appear { name: String, status: Status },
}

/// A line from a page. The page resends it with the same key until it gets a response.
#[derive(Deserialize)]
struct Said {
    key: String,
    name: String,
    text: String,
}

/// The id of the last line that a page has.
#[derive(Deserialize)]
struct Resume {
    after: String,
}

async fn enter(
    node: Node,
    Path(room): Path<String>,
    Query(Resume { after }): Query<Resume>,
    upgrade: SocketUpgrade,
) -> Result<Response> {
    let online = node.presence::<Status>(&room)?;
    let room = node.entity::<Room>(room);
    let after = after.parse().map_err(Error::rejected)?;

    let upgrade = upgrade.ping_every(PING_EVERY).configure(|upgrade| upgrade.max_message_size(FRAME_LEN_MAX));
    Ok(upgrade.on_upgrade(async move |socket| {
        talk(socket, room, online, after).await;
    }))
}

/// Passes lines and presence in both directions. Any error closes the socket, and the page continues on a new one.
async fn talk(
    mut socket: Socket,
    room: EntityRef<Room>,
    online: Presence<Status>,
    after: EventId,
) -> Option<()> {
    let mut lines = room.watch(after);
    let mut changes = online.watch();
    // The user leaves when this is dropped, however the function returns.
    let mut me = None;

    loop {
        let reply = tokio::select! {
            // Lines go first, so a client that keeps sending still receives.
            biased;
            watched = lines.next() => match watched?.ok()? {
                Watched::Event { id, event } => json!({ "id": id.to_string(), "line": event }),
                Watched::Missed { id } => json!({ "id": id.to_string(), "missed": true }),
            },
            change = changes.next() => json!(change?),
            frame = socket.recv() => match serde_json::from_slice(&frame?.into_data()).ok()? {
                Request::Say(said) => answer(&room, said).await?,
                Request::Appear { name, status } => {
                    appear(&online, &mut me, &name, status).ok()?;
                    json!({})
                }
            },
            // A script can't see pings, so this shows the page that its node still runs.
            () = sleep(PING_EVERY) => json!({}),
        };

        socket.send(reply.to_string()).await.ok()?;
    }
}

/// Updates the socket's entry, or replaces it if the user has another name now.
fn appear(
    online: &Presence<Status>,
    me: &mut Option<Tracked<Status>>,
    name: &str,
    status: Status,
) -> Result<()> {
    let name: String = name.chars().take(NAME_LEN_MAX).collect();
    match me {
        Some(entry) if entry.key() == name => entry.update(status)?,
        _ => *me = Some(online.track(name, status)?),
    }
    Ok(())
}

/// Returns `None` if the page must repeat the line.
async fn answer(room: &EntityRef<Room>, Said { key, name, text }: Said) -> Option<Value> {
    match room.with_idempotency_key(IdempotencyKey::new(&key).ok()?).say(name, text).await {
        Ok(()) => Some(json!({ "answered": key })),
        Err(error) => Some(json!({ "answered": key, "refusal": error.rejection()? })),
    }
}

fn application(node: tumen::Builder) -> tumen::Builder {
    node.register::<Room>()
}

#[tokio::main]
async fn main() -> Result<()> {
    tumen::logs::init(LogFormat::Text, "info")?;

    let script = ([("content-type", "text/javascript; charset=utf-8")], include_str!("chat/page.js"));
    let routes = Router::new()
        .route("/", get(Html(include_str!("chat/page.html"))))
        .route("/page.js", get(script))
        .route("/rooms/{room}", get(enter));

    let node = application(Node::builder("chat", "node-1")).env().routes(routes);
    node.start().await?.run_until_signal().await
}

#[cfg(test)]
#[path = "tests/chat.rs"]
mod tests;
