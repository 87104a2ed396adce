//! Passes the messages of one socket in both directions, and pings its client.
//!
//! A handler that is behind slows its client down, because nothing is read until it catches up. But pings and the close
//! frame arrive behind the messages. So once a handler has stopped reading, its messages wait here, up to a limit. At
//! that limit reading pauses, and only a failed send reveals a vanished client.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;

use axum::extract::ws::{CloseFrame, Message, WebSocket, close_code};
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_tungstenite::tungstenite;

/// axum's default of 128 KiB would be most of an idle socket's memory.
pub(super) const READ_BUFFER_LEN: usize = 4 << 10;
/// Length of the unread messages from which nothing further is read, in bytes.
const UNREAD_LEN_MAX: usize = 1 << 20;
/// A handler that takes no message for this long has stopped reading.
const STOPPED_AFTER: Duration = Duration::from_secs(1);

/// The client's messages that the handler has not read yet.
pub(super) struct Unread {
    to_handler: mpsc::Sender<Message>,
    /// The messages for which the handler has no capacity yet, each with the length that it counts for.
    messages: VecDeque<(Message, usize)>,
    len: usize,
    /// Time since which the first of them waits.
    since: Instant,
    /// Number of messages that were read from the client.
    pub(super) count: u64,
    /// True if a send has failed. The system may still have messages that the client sent before it left.
    pub(super) is_connection_broken: bool,
}

/// Runs until the socket has to close, and returns the close frame to send.
pub(super) async fn pass_messages(
    socket: &mut WebSocket,
    unread: &mut Unread,
    mut from_handler: mpsc::Receiver<Message>,
    ping_every: Duration,
) -> Option<CloseFrame> {
    let mut next_ping = pin!(sleep(ping_every));
    let mut is_answered = true;
    // The answer to a ping must be read before the next one is due.
    let stopped_after = STOPPED_AFTER.min(ping_every / 2);

    loop {
        let read_at = (!unread.messages.is_empty()).then(|| unread.since + stopped_after);
        // Not biased, so that neither direction can starve the other.
        let outgoing = tokio::select! {
            () = unread.pass_one(), if read_at.is_some() => {
                is_answered = true;
                continue;
            }
            frame = receive_from(read_at, socket), if !unread.is_full() => {
                match frame? {
                    Ok(message @ (Message::Text(_) | Message::Binary(_))) => unread.push(message),
                    Ok(Message::Ping(_) | Message::Pong(_)) => {}
                    Ok(Message::Close(frame)) => return frame,
                    Err(err) => return closing_for(err),
                }
                is_answered = true;
                continue;
            }
            message = from_handler.recv() => match message {
                Some(Message::Close(frame)) => return frame,
                Some(message) => message,
                None => return closing(close_code::NORMAL, ""),
            },
            () = &mut next_ping => {
                // While nothing is read, the answer may be waiting behind the client's messages.
                if !is_answered && !unread.is_full() {
                    return closing(close_code::AWAY, "the client has not answered a ping");
                }
                is_answered = false;
                next_ping.as_mut().reset(Instant::now() + ping_every);
                Message::Ping(Bytes::new())
            }
        };

        let began_at = Instant::now();
        if timeout(ping_every, socket.send(outgoing)).await.ok()?.is_err() {
            unread.is_connection_broken = true;
            return None;
        }
        // Nothing was read during that time, so it doesn't count against the client.
        let later = next_ping.deadline() + began_at.elapsed();
        next_ping.as_mut().reset(later);
    }
}

async fn receive_from(time: Option<Instant>, socket: &mut WebSocket) -> Option<Result<Message, axum::Error>> {
    if let Some(time) = time {
        sleep_until(time).await;
    }
    socket.recv().await
}

/// The codes are those of RFC 6455, section 7.4.1.
fn closing_for(error: axum::Error) -> Option<CloseFrame> {
    match error.into_inner().downcast_ref() {
        Some(tungstenite::Error::Capacity(_)) => closing(close_code::SIZE, "a message is too long"),
        Some(tungstenite::Error::Utf8(_)) => closing(close_code::INVALID, "a text is not UTF-8"),
        _ => closing(close_code::PROTOCOL, "a frame is malformed"),
    }
}

/// RFC 6455 allows 125 bytes in a control frame, and the code takes two of them.
pub(super) fn shorten_reason(CloseFrame { code, reason }: CloseFrame) -> CloseFrame {
    CloseFrame { code, reason: reason[..reason.floor_char_boundary(123)].into() }
}

pub(super) fn closing(code: u16, reason: &'static str) -> Option<CloseFrame> {
    Some(CloseFrame { code, reason: reason.into() })
}

impl Unread {
    pub(super) fn new(to_handler: mpsc::Sender<Message>) -> Self {
        Self {
            to_handler,
            messages: VecDeque::new(),
            len: 0,
            since: Instant::now(),
            count: 0,
            is_connection_broken: false,
        }
    }

    /// Passes on the messages of a closed socket, and then those that are left in a broken connection.
    pub(super) async fn pass_rest(mut self, mut broken: Option<Box<WebSocket>>) {
        loop {
            while !self.messages.is_empty() {
                self.pass_one().await;
            }
            let Some(socket) = &mut broken else { return };
            match socket.recv().await {
                Some(Ok(message @ (Message::Text(_) | Message::Binary(_)))) => self.push(message),
                Some(Ok(Message::Ping(_) | Message::Pong(_))) => {}
                Some(Ok(Message::Close(_)) | Err(_)) | None => return,
            }
        }
    }

    pub(super) fn discard(&mut self) {
        self.messages.clear();
        self.len = 0;
    }

    fn push(&mut self, message: Message) {
        if self.messages.is_empty() {
            self.since = Instant::now();
        }
        // A short message keeps the buffer into which it was read.
        let len = message.clone().into_data().len().max(READ_BUFFER_LEN);
        self.len += len;
        self.count += 1;
        self.messages.push_back((message, len));
    }

    /// It can be a branch of `select!`.
    async fn pass_one(&mut self) {
        let room = self.to_handler.reserve().await;
        let Some((message, len)) = self.messages.pop_front() else { return };
        self.len -= len;
        self.since = Instant::now();
        if let Ok(room) = room {
            room.send(message);
        }
    }

    const fn is_full(&self) -> bool {
        self.len >= UNREAD_LEN_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_reason_ends_at_a_character_within_the_limit() {
        let frame = shorten_reason(CloseFrame { code: 4000, reason: "я".repeat(100).into() });
        assert_eq!(frame.reason.as_str(), "я".repeat(61));
    }
}
