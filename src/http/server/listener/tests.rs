//! Tests with well-behaved and misbehaving clients on real sockets.

use std::time::Instant;

use axum::routing::get;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

/// Timeout that is long enough on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);

async fn server(limits: Limits) -> Server {
    let routes = Router::new()
        .route("/", get(|| async { "hello" }))
        .route("/large", get(|| async { vec![b'x'; 64 << 20] }))
        .route(
            "/slow",
            get(|| async {
                tokio::time::sleep(Duration::from_millis(300)).await;
                "late"
            }),
        )
        .route("/never", get(std::future::pending::<String>));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    Server::start(listener, routes, None, limits, None, CancellationToken::new()).unwrap()
}

async fn send(server: &Server, request: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(server.address()).await.unwrap();
    stream.write_all(request).await.unwrap();
    stream
}

/// Reads until the server closes the connection.
async fn read_to_end(mut stream: TcpStream) -> String {
    let mut bytes = Vec::new();
    let read = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut bytes)).await;
    read.expect("the server closes the connection").unwrap();
    String::from_utf8_lossy(&bytes).into_owned()
}

#[tokio::test]
async fn requests_are_answered_one_after_the_other() {
    let server = server(Limits::default()).await;
    let both = b"GET / HTTP/1.1\r\nhost: a\r\n\r\nGET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    let told = read_to_end(send(&server, both).await).await;
    assert_eq!(told.matches("HTTP/1.1 200 OK").count(), 2, "{told}");
    server.stop(TIMEOUT).await;
}

#[tokio::test]
async fn garbage_is_told_so_and_the_connection_ends() {
    let server = server(Limits::default()).await;
    for (garbage, code) in [
        (b"\x16\x03\x01\x02\0\x01\0\x01\xfc\x03\x03 hello\r\n\r\n".to_vec(), "bad_request"),
        (b"GET /\xff\xfe HTTP/9.9\r\n\r\n".to_vec(), "bad_request"),
        (b"tumen\0\0\0\0\0\r\n\r\n".to_vec(), "bad_request"),
        ([b"GET /".to_vec(), vec![b'k'; 70_000], b" HTTP/1.1\r\n\r\n".to_vec()].concat(), "too_long"),
        ([b"GET /".to_vec(), vec![b'k'; 1 << 20], b" HTTP/1.1\r\n\r\n".to_vec()].concat(), "too_long"),
        ([b"GET / HTTP/1.1\r\nx: ".to_vec(), vec![b'v'; 1 << 20], b"\r\n\r\n".to_vec()].concat(), "too_long"),
    ] {
        let told = read_to_end(send(&server, &garbage).await).await;
        assert!(told.starts_with("HTTP/1.1 4") && told.contains(code), "{code}: {told}");
    }
    let told =
        read_to_end(send(&server, b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await).await;
    assert!(told.starts_with("HTTP/1.1 200"), "others are not disturbed: {told}");
}

const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nhost: a\r\n\r\n";

#[tokio::test]
async fn silent_and_idle_connections_end() {
    let head_within = Duration::from_millis(500);
    let idle_within = Duration::from_secs(2);
    let server = server(Limits { head_within, idle_within, ..Limits::default() }).await;
    for (begun, within) in [(&b""[..], head_within), (b"GET / HT", head_within), (REQUEST, idle_within)] {
        let since = Instant::now();
        read_to_end(send(&server, begun).await).await;
        assert!(since.elapsed() >= within * 9 / 10, "{begun:?}");
    }
}

/// Sends a request and reads the response.
async fn request(stream: &mut TcpStream) -> io::Result<String> {
    stream.write_all(REQUEST).await?;
    let mut response = Vec::new();
    while !response.ends_with(b"hello") {
        if stream.read_buf(&mut response).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(String::from_utf8_lossy(&response).into_owned())
}

#[tokio::test]
async fn an_idle_connection_outlives_the_limit_on_a_slow_head() {
    let head_within = Duration::from_millis(500);
    let server = server(Limits { head_within, ..Limits::default() }).await;
    let mut stream = TcpStream::connect(server.address()).await.unwrap();
    for _ in 0..2 {
        assert!(request(&mut stream).await.unwrap().starts_with("HTTP/1.1 200"));
        tokio::time::sleep(head_within * 6).await;
    }
    // A connection that was idle for long has the usual time for the next head.
    stream.write_all(b"GET / HT").await.unwrap();
    let since = Instant::now();
    read_to_end(stream).await;
    assert!(since.elapsed() >= head_within * 9 / 10);
}

#[tokio::test]
async fn idle_connections_give_way_where_many_are_in_use() {
    let head_within = Duration::from_millis(500);
    let server = server(Limits { head_within, connections_max: 2, ..Limits::default() }).await;
    let mut idle = [
        TcpStream::connect(server.address()).await.unwrap(),
        TcpStream::connect(server.address()).await.unwrap(),
    ];
    for stream in &mut idle {
        request(stream).await.unwrap();
    }
    let [first, second] = idle;
    tokio::select! {
        _ = read_to_end(first) => {}
        _ = read_to_end(second) => {}
    }
}

#[tokio::test]
async fn a_client_that_does_not_read_is_cut_off() {
    let server = server(Limits { stalled_after: Duration::from_millis(100), ..Limits::default() }).await;
    let silent = send(&server, b"GET /large HTTP/1.1\r\nhost: a\r\n\r\n").await;
    server.tasks.close();
    server.stopping.cancel();
    let result = tokio::time::timeout(TIMEOUT, server.tasks.wait()).await;
    assert!(result.is_ok(), "its task ends though nobody reads");
    drop(silent);
}

#[tokio::test]
async fn a_client_that_reads_slowly_gets_the_whole_response() {
    let server = server(Limits { stalled_after: Duration::from_secs(1), ..Limits::default() }).await;
    let mut slow = send(&server, b"GET /large HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await;
    let mut len = 0;
    for _ in 0..50 {
        len += slow.read_exact(&mut [0; 24_000]).await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(len + read_to_end(slow).await.len() > 64 << 20);
}

#[tokio::test]
async fn connections_are_bounded() {
    let server = server(Limits { connections_max: 2, ..Limits::default() }).await;
    let _held = (send(&server, b"GET").await, send(&server, b"GET").await);
    // The server may not have accepted the two connections when the third one arrives. It rejects further ones as soon as it
    // has.
    let rejected = loop {
        let told =
            read_to_end(send(&server, b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await).await;
        if !told.starts_with("HTTP/1.1 200") {
            break told;
        }
    };
    assert!(rejected.starts_with("HTTP/1.1 503") && rejected.contains("overloaded"), "{rejected}");
}

#[tokio::test]
async fn a_stop_waits_for_what_is_under_way_and_not_for_ever() {
    let server = server(Limits::default()).await;
    let slow = send(&server, b"GET /slow HTTP/1.1\r\nhost: a\r\n\r\n").await;
    let idle = send(&server, b"").await;
    // The server accepts connections in their order. When the probe is answered, it has accepted both.
    let probe =
        read_to_end(send(&server, b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await).await;
    assert!(probe.starts_with("HTTP/1.1 200"));
    server.stop(TIMEOUT).await;
    assert!(read_to_end(slow).await.ends_with("late"));
    assert_eq!(read_to_end(idle).await, "");
    assert!(TcpStream::connect(server.address()).await.is_err());
}

#[tokio::test]
async fn a_stop_cuts_off_what_does_not_end() {
    let server = server(Limits::default()).await;
    let never = send(&server, b"GET /never HTTP/1.1\r\nhost: a\r\n\r\n").await;
    let probe =
        read_to_end(send(&server, b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await).await;
    assert!(probe.starts_with("HTTP/1.1 200"));
    let since = Instant::now();
    server.stop(Duration::from_millis(50)).await;
    assert!(since.elapsed() < TIMEOUT);
    assert_eq!(read_to_end(never).await, "");
}
