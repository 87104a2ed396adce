//! The connection of a client. It closes if the client vanishes or does not read, and it sends an error as JSON if the client's bytes
//! are no request.
//!
//! The HTTP library responds to unreadable requests with a bare status line and calls none of our code. This module
//! therefore replaces such a response when it is written to the socket.

use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use parking_lot::{Mutex, MutexGuard};
use rustix::net::{Shutdown, sockopt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep};
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;
use tokio_util::sync::{CancellationToken, DropGuard};
use tumen_actors::platform::{TcpProgress, tcp_progress};

use crate::http::shapes::ErrorBody;

/// A connection without TLS, or with it.
pub(crate) type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// Number of bytes that are read from a rejected client, so that it receives the response before the connection closes.
const LINGER_LEN_MAX: usize = 16 << 20;
/// Maximum time for that.
const LINGER_WITHIN: Duration = Duration::from_secs(2);

/// Time without an acknowledgement after which a client counts as vanished. The system probes an idle connection after half of it.
const VANISHED_AFTER: Duration = Duration::from_secs(40);
/// Interval of these probes, and of the checks for a vanished client.
const PROBED_EVERY: Duration = Duration::from_secs(5);
const PROBES_MAX: u32 = 4;

/// A client's system opens its receive window only after the client has read much of its buffer, which grows with the
/// traffic. So a stall may last one `stalled_after` for this many bytes that the client has received, up to
/// [`STALL_FACTOR_MAX`] of them.
const BYTES_PER_STALL: f64 = 90_000.0;
const STALL_FACTOR_MAX: f64 = 6.0;
const CHECKS_PER_STALL: u32 = 10;

pub(crate) struct Socket {
    shared: Arc<SharedSocket>,
    _open: DropGuard,
    stalled_after: Duration,
    stall: Option<Stall>,
    /// Bytes of the response that replaces the library's bare answer, as far as they are not written yet.
    error_response: Bytes,
    received: Arc<AtomicU64>,
}

/// A write that waits for buffer space.
struct Stall {
    /// Number of bytes that the client has acknowledged, unchanged `since` then.
    acknowledged: u64,
    since: Instant,
    next_check: Pin<Box<Sleep>>,
}

/// The part of a socket that the server keeps. After an upgrade, a task of the application owns the [`Socket`].
pub(crate) struct SharedSocket {
    stream: Mutex<Stream>,
    /// True from a response of the routes until the next flush. Its bytes are no answer of the library, however they look.
    is_responding: AtomicBool,
    is_upgraded: AtomicBool,
    dropped: CancellationToken,
}

impl SharedSocket {
    /// Notes that the next bytes are a response of the routes.
    pub(crate) fn begin_response(&self) {
        self.is_responding.store(true, Ordering::Relaxed);
    }

    /// Notes that the connection changes to another protocol.
    pub(crate) fn begin_upgrade(&self) {
        self.is_upgraded.store(true, Ordering::Relaxed);
    }

    /// Waits until the client's system no longer responds.
    ///
    /// Keepalive covers only a connection without data in flight. `TCP_USER_TIMEOUT` would also close the connection of
    /// a slow reader.
    pub(crate) async fn vanished(&self) {
        // Short connections end before they cost a system call.
        tokio::time::sleep(PROBED_EVERY).await;
        if let Err(error) = keep_alive(tcp(&self.stream())) {
            tracing::debug!(%error, "keepalive of an HTTP connection not set");
        }

        // The response to a single probe may still be in flight.
        while !self.progress().is_some_and(|it| it.unanswered > 1 && it.silence >= VANISHED_AFTER) {
            tokio::time::sleep(PROBED_EVERY).await;
        }
    }

    fn progress(&self) -> Option<TcpProgress> {
        tcp_progress(tcp(&self.stream()).as_fd())
    }

    /// Waits until the [`Socket`] is dropped.
    pub(crate) async fn dropped(&self) {
        self.dropped.cancelled().await;
    }

    fn stream(&self) -> MutexGuard<'_, Stream> {
        self.stream.lock()
    }
}

/// Closes a connection when it is dropped, even while other code owns the [`Socket`]. That code then reads the end of
/// the stream.
pub(crate) struct Closer(pub(crate) Arc<SharedSocket>);

impl Drop for Closer {
    fn drop(&mut self) {
        if !self.0.dropped.is_cancelled() {
            // An error means that the client has closed it already.
            let _ = rustix::net::shutdown(tcp(&self.0.stream()), Shutdown::Both);
        }
    }
}

fn keep_alive(stream: &TcpStream) -> rustix::io::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, VANISHED_AFTER - PROBED_EVERY * PROBES_MAX)?;
    sockopt::set_tcp_keepintvl(stream, PROBED_EVERY)?;
    sockopt::set_tcp_keepcnt(stream, PROBES_MAX)
}

fn tcp(stream: &Stream) -> &TcpStream {
    match stream {
        Either::Left(plain) => plain,
        Either::Right(encrypted) => encrypted.get_ref().0,
    }
}

impl Socket {
    pub(crate) fn new(stream: Stream, stalled_after: Duration) -> Self {
        let dropped = CancellationToken::new();
        let _open = dropped.clone().drop_guard();
        let (is_responding, is_upgraded) = Default::default();
        let shared =
            Arc::new(SharedSocket { stream: Mutex::new(stream), is_responding, is_upgraded, dropped });
        Self {
            shared,
            _open,
            stalled_after,
            stall: None,
            error_response: Bytes::new(),
            received: Arc::default(),
        }
    }

    pub(crate) fn shared(&self) -> Arc<SharedSocket> {
        Arc::clone(&self.shared)
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        matches!(*self.shared.stream(), Either::Right(_))
    }

    /// Returns the counter of the bytes that the client has sent.
    pub(crate) fn received(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.received)
    }

    /// Keeps reading for a while, so that the response arrives. Closing a socket with unread bytes would reset the
    /// connection.
    pub(crate) async fn linger(mut self) {
        let drain = async {
            drop(self.shutdown().await);
            let mut left = LINGER_LEN_MAX;
            let mut buffer = vec![0; 16 << 10];
            while left > 0 {
                match self.read(&mut buffer).await {
                    Ok(0) | Err(_) => return,
                    Ok(len) => left = left.saturating_sub(len),
                }
            }
        };
        drop(tokio::time::timeout(LINGER_WITHIN, drain).await);
    }

    /// Returns an error if a write has stalled for too long.
    fn check_stall<T>(&mut self, cx: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            self.stall = None;
            return polled;
        }

        let interval = self.stalled_after / CHECKS_PER_STALL;
        let stall = self.stall.get_or_insert_with(|| Stall {
            acknowledged: 0,
            since: Instant::now(),
            next_check: Box::pin(tokio::time::sleep(interval)),
        });
        loop {
            ready!(stall.next_check.as_mut().poll(cx));
            // Linux wakes a writer only when a third of its buffer is free, which can take a steady reader minutes.
            let acknowledged = self.shared.progress().map_or(0, |it| it.acknowledged);
            if acknowledged > stall.acknowledged {
                stall.acknowledged = acknowledged;
                stall.since = Instant::now();
            }

            let factor = (acknowledged as f64 / BYTES_PER_STALL).clamp(1.0, STALL_FACTOR_MAX);
            if stall.since.elapsed() >= self.stalled_after.mul_f64(factor) {
                return Poll::Ready(Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    "the client does not read the response",
                )));
            }
            stall.next_check.as_mut().reset(Instant::now() + interval);
        }
    }

    /// Only TLS has bytes to flush. A plain flush succeeds immediately, which is no sign that the client reads.
    fn check_flush(&mut self, cx: &mut Context<'_>, polled: Poll<io::Result<()>>) -> Poll<io::Result<()>> {
        if self.is_encrypted() { self.check_stall(cx, polled) } else { polled }
    }

    fn poll_error_response(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.error_response.has_remaining() {
            let polled = Pin::new(&mut *self.shared.stream()).poll_write(cx, &self.error_response);
            let written = ready!(self.check_stall(cx, polled))?;
            self.error_response.advance(written);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut *self.shared.stream()).poll_read(cx, buffer);
        self.received.fetch_add((buffer.filled().len() - before) as u64, Ordering::Relaxed);
        polled
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_error_response(cx))?;
        let SharedSocket { is_responding, is_upgraded, .. } = &*self.shared;
        let is_of_routes = is_responding.load(Ordering::Relaxed) || is_upgraded.load(Ordering::Relaxed);
        if !is_of_routes && let Some(rejection) = with_error_body(bytes) {
            self.error_response = rejection;
            return Poll::Ready(Ok(bytes.len()));
        }
        let polled = Pin::new(&mut *self.shared.stream()).poll_write(cx, bytes);
        self.check_stall(cx, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_error_response(cx))?;
        self.shared.is_responding.store(false, Ordering::Relaxed);
        let polled = Pin::new(&mut *self.shared.stream()).poll_flush(cx);
        self.check_flush(cx, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_error_response(cx))?;
        let polled = Pin::new(&mut *self.shared.stream()).poll_shutdown(cx);
        self.check_flush(cx, polled)
    }
}

/// Returns the complete response that replaces `bytes` if they are one of the library's own responses: a client error
/// with an empty body.
fn with_error_body(bytes: &[u8]) -> Option<Bytes> {
    let head = bytes.strip_prefix(b"HTTP/1.1 4")?;
    if !bytes.ends_with(b"\r\n\r\n") {
        return None;
    }
    let head = std::str::from_utf8(head).ok()?.to_ascii_lowercase();
    if !head.contains("\r\ncontent-length: 0\r\n") {
        return None;
    }
    let (code, message) = match &head[..2] {
        "08" => ("timeout", "no complete request arrived in time; retry"),
        "14" | "31" => {
            ("too_long", "the head of the request is too long; a path can have at most 65,534 characters")
        }
        _ => ("bad_request", "this is not an HTTP request"),
    };
    let line = String::from_utf8_lossy(bytes.split(|byte| *byte == b'\r').next()?).into_owned();
    let error = ErrorBody::unchanged(code, message);
    Some(format_response(&line, &error))
}

/// Formats a response with its head. The connection closes after it.
fn format_response(status_line: &str, error: &ErrorBody) -> Bytes {
    let body = serde_json::to_string(error).expect("an error consists of text");
    let len = body.len();
    format!(
        "{status_line}\r\ncontent-type: application/json\r\ncontent-length: {len}\r\nconnection: close\r\n\r\n{body}"
    )
    .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bare_faults_are_put_into_words() {
        let replaced = |head: &str| {
            with_error_body(head.as_bytes()).map(|bytes| String::from_utf8(bytes.to_vec()).unwrap())
        };
        let response = replaced("HTTP/1.1 414 URI Too Long\r\ncontent-length: 0\r\ndate: x\r\n\r\n").unwrap();
        assert!(
            response.starts_with("HTTP/1.1 414 URI Too Long\r\ncontent-type: application/json\r\n"),
            "{response}"
        );
        assert!(response.contains("\"code\":\"too_long\""), "{response}");
        assert!(
            replaced("HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").is_some()
        );
        for kept in [
            "HTTP/1.1 404 Not Found\r\ncontent-length: 10\r\n\r\n",
            "HTTP/1.1 204 No Content\r\n\r\n",
            "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n",
            "HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\nbody",
            "",
        ] {
            assert_eq!(replaced(kept), None, "{kept}");
        }
    }
}
