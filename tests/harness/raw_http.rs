//! A minimal HTTP client for tests that sends exactly the given bytes.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::{Value, json};

/// Timeout of every step on a loaded machine.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// A complete response.
pub struct Answer {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Answer {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|header| header.0 == name).map(|header| &*header.1)
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|err| panic!("{err}: {:?}", self.text()))
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Returns the error code, and checks that the error is complete and confirms that nothing was changed.
    pub fn refused(&self) -> String {
        assert_eq!(self.header("content-type"), Some("application/json"));
        let body = self.json();
        assert_eq!(body["error"]["changed"], json!(false), "{body}");
        assert!(body["error"]["message"].as_str().is_some_and(|message| message.len() > 10), "{body}");
        body["error"]["code"].as_str().unwrap().to_owned()
    }
}

/// Sends one request on a new connection, byte by byte as given.
pub fn send(to: SocketAddr, head: &str, body: &[u8]) -> Answer {
    let mut stream = TcpStream::connect(to).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(head.as_bytes()).unwrap();
    // A server that rejects the request early may not read the whole body.
    drop(stream.write_all(body));
    read_answer(&mut BufReader::new(stream), head.starts_with("HEAD"))
}

/// Reads one response, or only its head.
pub fn read_answer(reader: &mut impl BufRead, headers_only: bool) -> Answer {
    let mut line = String::new();
    reader.read_line(&mut line).unwrap();
    let status = line.split(' ').nth(1).unwrap_or_else(|| panic!("no answer but {line:?}")).parse().unwrap();
    let mut headers = Vec::new();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).unwrap();
        let Some((name, value)) = line.trim_end().split_once(": ") else { break };
        headers.push((name.to_ascii_lowercase(), value.to_owned()));
    }
    let mut answer = Answer { status, headers, body: Vec::new() };
    let len = answer.header("content-length").map_or(0, |len| len.parse().unwrap());
    if !headers_only {
        answer.body.resize(len, 0);
        reader.read_exact(&mut answer.body).unwrap();
    }
    answer
}

/// Sends a request with additional headers, each of which ends with a line break.
pub fn ask(to: SocketAddr, method: &str, path: &str, headers: &str, body: &[u8]) -> Answer {
    let len = if body.is_empty() { String::new() } else { format!("content-length: {}\r\n", body.len()) };
    send(to, &format!("{method} {path} HTTP/1.1\r\nhost: localhost\r\n{len}{headers}\r\n"), body)
}

/// Subscribes to the server-sent events.
pub fn listen(to: SocketAddr) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(to).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(b"GET /events HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    let mut reader = BufReader::new(stream);
    let head = read_answer(&mut reader, true);
    assert_eq!((head.status, head.header("content-type")), (200, Some("text/event-stream")));
    reader
}

/// Returns the id and the data of the next event that has an id. The decoder skips the lengths of chunks as unknown fields.
pub fn next_event(reader: &mut impl BufRead) -> (String, Value) {
    let mut events = std::iter::from_fn(|| crate::events::read_event(reader));
    events.find(|(id, _)| !id.is_empty()).expect("the stream ended or timed out")
}
