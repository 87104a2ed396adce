//! WebSockets that keep their client's identity, and end with its login, its silence or their node.
//!
//! ```text
//!  client ◀─ frames, pings, close frame ─▶ connection ◀─ texts and bytes ─▶ `Socket` in the handler
//! ```

mod finishing;
mod traffic;

use std::fmt;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade, close_code};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tumen_actors::call_chain;
use tumen_actors::clock::random_u64;

use self::finishing::Leftovers;
use self::traffic::{READ_BUFFER_LEN, Unread, closing, pass_messages, shorten_reason};
use crate::error::{Error, Result};
use crate::http::requests::error_response::ErrorResponse;
use crate::http::security::guard::SocketLogin;
use crate::node::Node;

const MESSAGE_LEN_MAX: usize = 1 << 20;
/// The length that RFC 6455 allows a ping and a close frame.
const CONTROL_LEN_MAX: usize = 125;
/// A third of the time after which nginx closes an idle connection.
const PING_EVERY: Duration = Duration::from_secs(20);
/// Time in which a client confirms a close frame.
const CLOSE_WITHIN: Duration = Duration::from_secs(1);

/// Opens a WebSocket in one of your routes. Use it instead of axum's `WebSocketUpgrade`. It requires the
/// Cargo feature `ws`.
///
/// - Cross-origin requests are rejected, unless [`allow_origins`](crate::Builder::allow_origins) lists the
///   origin.
/// - Your [`authorize`](crate::Builder::authorize) hook decides whether the socket may open, and checks it
///   again every 30 s. After a logout, the socket is closed with code 1008.
/// - The handler runs with the client's [`identity`](crate::http::identity), and its idempotency keys belong
///   to that client.
/// - The node pings the client, and closes the socket if the client doesn't respond.
/// - A stopping node rejects new sockets, and closes the open ones with code 1012, one after the other.
///
/// ```no_run
/// use tumen::axum::response::Response;
/// use tumen::http::SocketUpgrade;
///
/// async fn echo(upgrade: SocketUpgrade) -> Response {
///     upgrade.on_upgrade(async |mut socket| {
///         while let Some(message) = socket.recv().await {
///             drop(socket.send(message).await);
///         }
///     })
/// }
/// ```
///
/// # Close codes
/// | Close code | Cause |
/// |---|---|
/// | 1000 | The handler has dropped its `Socket` |
/// | 1001 | The client has not responded to a ping within `ping_every`, which is 20 s by default. If the client accepts no message for that long, the node drops the connection |
/// | 1002, 1007 | A frame from the client is malformed, or a text frame is not valid UTF-8 |
/// | 1008 | The hook, which runs again every 30 s, has denied the client or returned a different user. Only the hook can notice a logout, so check logins in the hook |
/// | 1009 | A message exceeds 1 MiB. You can change this limit with `configure` |
/// | 1012 | The node is shutting down. The client should reconnect to any node |
/// | 1013 | The hook has failed. The client should reconnect |
///
/// **A client must wait for the node's close frame before it closes the TCP connection**, as the WebSocket protocol
/// specifies. Otherwise the next frame from the node, even a ping, resets the connection, and the client's operating
/// system discards the messages that it hasn't transmitted yet. If a client has to know that a message was handled, let
/// your handler acknowledge the message.
///
/// A node that shuts down closes its sockets at random times within `stop_delay`, so that the clients don't all reconnect
/// to the other nodes at the same moment. If `stop_delay` allows less than 1 ms per socket, the node waits for up to 2 s
/// before it hands over its work.
///
/// # axum's own sockets
/// axum's own `WebSocketUpgrade` also works. However, it checks neither the origin nor the login, keeps no identity, and
/// sends no pings.
///
/// - Such a socket has no idle timeout. If a client disappears or reads nothing, `send` fails. A handler that sends
///   nothing must wait in `recv` to notice that the client has disappeared.
/// - `node.stopping()` returns when a shutdown begins, and the node rejects new sockets after `stop_delay`. Calls, watches
///   and presence keep working until `node.ended()` returns. Your handler then has 0.2 s to send a close frame. After
///   that, the node closes the connection, and terminates your streams of server-sent events.
#[must_use = "the socket opens only if the route returns the response of `on_upgrade`"]
pub struct SocketUpgrade {
    upgrade: WebSocketUpgrade,
    terms: Terms,
}

/// An open WebSocket. Dropping this value closes the socket with code 1000. See [`SocketUpgrade`].
#[derive(Debug)]
pub struct Socket {
    received: mpsc::Receiver<Message>,
    sending: mpsc::Sender<Message>,
    /// Number of messages that the handler has taken. `None` once the handler has seen the close.
    taken: Option<watch::Sender<u64>>,
}

struct Terms {
    node: Node,
    login: SocketLogin,
    ping_every: Duration,
    /// Counts the socket, so that a stop waits for it.
    _counted: TaskTrackerToken,
}

/// The connection's side of a [`Socket`]'s channels.
struct Channels {
    to_handler: mpsc::Sender<Message>,
    from_handler: mpsc::Receiver<Message>,
    taken: watch::Receiver<u64>,
}

impl<S: Send + Sync> FromRequestParts<S> for SocketUpgrade {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Response> {
        let node = Node::from_request_parts(parts, state).await?;
        let upgrade =
            WebSocketUpgrade::from_request_parts(parts, state).await.map_err(IntoResponse::into_response)?;
        let login = SocketLogin::check(&node, parts).await.map_err(|rejection| *rejection)?;

        // The socket is counted first, so a stop that begins now either waits for it or rejects it.
        let counted = node.sockets().open.token();
        if node.stopping().now_or_never().is_some() {
            return Err(ErrorResponse::from(Error::Stopped).into_response());
        }

        let upgrade = upgrade.read_buffer_size(READ_BUFFER_LEN);
        Ok(Self {
            upgrade: upgrade.max_message_size(MESSAGE_LEN_MAX),
            terms: Terms { node, login, ping_every: PING_EVERY, _counted: counted },
        })
    }
}

impl SocketUpgrade {
    /// Returns the client's identity, as set by the authorisation hook or by
    /// [`with_identity`](crate::http::with_identity).
    pub fn identity(&self) -> Option<&str> {
        self.terms.login.identity.as_deref()
    }

    /// Sets the interval between pings. The client has the same time to answer a ping, or to accept a message. The
    /// default is 20 s, and the range is 10 ms to a day.
    pub fn ping_every(mut self, interval: Duration) -> Self {
        self.terms.ping_every = interval.clamp(Duration::from_millis(10), Duration::from_secs(86_400));
        self
    }

    /// Changes axum's options, as in `.configure(|upgrade| upgrade.max_message_size(4096))`. By default, a
    /// message from the client is limited to 1 MiB, and the read buffer is 4 KiB.
    pub fn configure(self, change: impl FnOnce(WebSocketUpgrade) -> WebSocketUpgrade) -> Self {
        Self { upgrade: change(self.upgrade), ..self }
    }

    /// Returns the response that opens the socket, and then runs `handler`.
    ///
    /// After the socket has closed, a handler that reads in a loop still receives all remaining messages, and has 10
    /// minutes for each. The handler is dropped 5 s after [`Socket::recv`] has returned `None`. A handler that has read
    /// at most one message is dropped 5 s after the close, or after 60 s if messages are still queued for it.
    pub fn on_upgrade<F: Future<Output = ()> + Send + 'static>(
        self,
        handler: impl FnOnce(Socket) -> F + Send + 'static,
    ) -> Response {
        let (to_handler, received) = mpsc::channel(1);
        let (sending, from_handler) = mpsc::channel(1);
        let (counter, taken) = watch::channel(0);
        let handler = async move { handler(Socket { received, sending, taken: Some(counter) }).await };
        self.accept(handler.boxed(), Channels { to_handler, from_handler, taken })
    }

    fn accept(self, handler: BoxFuture<'static, ()>, channels: Channels) -> Response {
        let Self { upgrade, terms } = self;
        let finish = terms.login.finisher();
        let handler = match terms.login.identity.clone() {
            Some(identity) => call_chain::for_client_with_keys(identity, handler).boxed(),
            None => handler,
        };

        let mut response = limit_frames(upgrade).on_upgrade(async move |socket| {
            let mut handler = handler;
            let mut connection = Box::pin(terms.serve(socket, channels));
            tokio::select! {
                biased;
                leftovers = &mut connection => Box::pin(leftovers.finish(handler)).await,
                () = &mut handler => drop(connection.await),
            }
        });
        finish(&mut response);
        response
    }
}

impl Socket {
    /// Waits for the client's next text or binary message, and returns `None` once the socket has closed. You
    /// can use this method as a branch of `select!`.
    ///
    /// If your handler falls behind, the node buffers up to 256 messages or 1 MiB. Beyond that, the node
    /// stops reading, so the client has to wait.
    pub async fn recv(&mut self) -> Option<Message> {
        let Some(message) = self.received.recv().await else {
            self.taken = None;
            return None;
        };
        if let Some(taken) = &self.taken {
            taken.send_modify(|count| *count += 1);
        }
        Some(message)
    }

    /// Sends a message. If the client is reading too slowly, the method waits. Send `Message::Close` to close
    /// the socket with your own code.
    ///
    /// # Errors
    /// [`Error::StreamClosed`]: the socket has closed.
    pub async fn send(&self, message: impl Into<Message>) -> Result<()> {
        self.sending.send(message.into()).await.map_err(|_| Error::StreamClosed)
    }
}

impl Terms {
    /// Runs the connection until it has closed.
    async fn serve(self, mut socket: WebSocket, channels: Channels) -> Leftovers {
        let mut unread = Unread::new(channels.to_handler);
        let mut taken = Some(channels.taken);
        let frame = tokio::select! {
            biased;
            () = self.turn_to_close() => closing(close_code::RESTART, "the node stops"),
            result = self.login.ended() => {
                unread.discard();
                taken = None;
                match result {
                    Ok(()) => closing(close_code::POLICY, "the application no longer allows this socket"),
                    Err(_) => closing(close_code::AGAIN, "the application has not confirmed that it still allows this socket"),
                }
            }
            frame = pass_messages(&mut socket, &mut unread, channels.from_handler, self.ping_every) => frame,
        };

        if unread.is_connection_broken {
            return Leftovers { unread, broken: Some(Box::new(socket)), taken };
        }

        let is_too_long = frame.as_ref().is_some_and(|frame| frame.code == close_code::SIZE);
        let close = async {
            drop(socket.send(Message::Close(frame.map(shorten_reason))).await);
            // A connection that closes with unread data is reset, and the client may then lose the frame.
            while let Some(Ok(_)) = socket.recv().await {}
            // The rest of such a message can't be read, so only time helps.
            if is_too_long {
                std::future::pending::<()>().await;
            }
        };
        drop(Box::pin(timeout(CLOSE_WITHIN, close)).await);
        Leftovers { unread, broken: None, taken }
    }

    /// Waits for a random moment of the node's stop, or for its end.
    async fn turn_to_close(&self) {
        self.node.stopping().await;
        let turn = self.node.sockets().spread().mul_f64((random_u64() % 1024) as f64 / 1024.0);
        drop(Box::pin(timeout(turn, self.node.ended())).await);
    }
}

/// Lets no frame be longer than a message, because axum reads a whole frame into memory before it checks its message.
fn limit_frames(upgrade: WebSocketUpgrade) -> WebSocketUpgrade {
    // The application may have changed either limit, and only `Debug` shows them.
    let options = format!("{upgrade:?}");
    let option = |name: &str| options.split_once(name)?.1.split_once(')')?.0.parse::<usize>().ok();
    match option("max_message_size: Some(").zip(option("max_frame_size: Some(")) {
        Some((message, frame)) => upgrade.max_frame_size(frame.min(message.max(CONTROL_LEN_MAX))),
        None => upgrade,
    }
}

impl fmt::Debug for SocketUpgrade {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SocketUpgrade").finish_non_exhaustive()
    }
}
