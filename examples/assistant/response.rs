//! Reads a chat completion: server-sent events such as `{"choices": [{"delta": {"content": ".."}, "finish_reason": null}]}`.

use std::io::Read;
use std::time::{Duration, SystemTime};

use serde_json::Value;
use sse_core::{SseDecoder, SseEvent};
use tokio::sync::mpsc::Sender;
use tumen::prelude::*;
use ureq::Body;
use ureq::http::{HeaderMap, Response};

use super::turn::ANSWER_LEN_MAX;

/// Length of a response with its JSON, in bytes.
const RESPONSE_LEN_MAX: u64 = 16 << 20;
/// Maximum length of an error response, in bytes.
const REFUSAL_LEN_MAX: u64 = 16 << 10;

pub(crate) enum Piece {
    Text(String),
    End(Ending),
}

pub(crate) enum Ending {
    Complete,
    /// The text is incomplete for this reason, and another attempt wouldn't help.
    Cut(String),
    /// Another attempt follows, unless this is a rejection.
    Failed(Error),
    /// The server requests a delay before the next attempt.
    Busy {
        why: Error,
        pause: Duration,
    },
}

/// Sends the text to `pieces`. No error contains `key`.
pub(crate) fn read(response: Response<Body>, key: Option<&str>, pieces: &Sender<Piece>) -> Result<Ending> {
    if !response.status().is_success() {
        return Ok(read_refusal(response, key));
    }

    // The empty line completes the last event of a server that omits it.
    let mut body = response.into_body().into_reader().take(RESPONSE_LEN_MAX).chain(&b"\n\n"[..]);
    let mut decoder = SseDecoder::new();
    let mut buffer = [0; 4096];
    let mut answer_len = 0;
    loop {
        let len = body.read(&mut buffer).map_err(Error::failed)?;
        if len == 0 || pieces.is_closed() {
            return Err(Error::failed("the model's answer ended without a finish_reason or [DONE]"));
        }

        let mut bytes = &buffer[..len];
        while let Some(event) = decoder.next(&mut bytes) {
            let SseEvent::Message(event) = event.map_err(Error::failed)? else { continue };
            let (text, ending) = read_chunk(&event.event, event.data.trim(), key)?;
            answer_len += text.len();
            if answer_len > ANSWER_LEN_MAX {
                return Ok(Ending::Cut(format!("it has more than {ANSWER_LEN_MAX} bytes")));
            }

            drop(pieces.blocking_send(Piece::Text(text)));
            if let Some(ending) = ending {
                return Ok(ending);
            }
        }
    }
}

fn read_chunk(event: &str, data: &str, key: Option<&str>) -> Result<(String, Option<Ending>)> {
    if data == "[DONE]" {
        return Ok((String::new(), Some(Ending::Complete)));
    }
    let failure = || Error::failed(format!("the model failed: {}", reason(data, key)));
    if event == "error" {
        return Err(failure());
    }
    if data.is_empty() || event == "ping" {
        return Ok((String::new(), None));
    }

    let chunk: Value = serde_json::from_str(data).map_err(Error::failed)?;
    let choice = &chunk["choices"][0];
    if !chunk["error"].is_null() || choice["finish_reason"] == "error" {
        return Err(failure());
    }
    let ending = match choice["finish_reason"].as_str() {
        None | Some("") => None,
        Some("stop" | "stop_sequence" | "eos" | "eos_token" | "end_turn") => Some(Ending::Complete),
        Some("length") => Some(Ending::Cut("the model reached its limit of tokens".to_owned())),
        Some(other) => Some(Ending::Cut(format!("the model ended it with the reason {other:.40}"))),
    };
    Ok((choice["delta"]["content"].as_str().unwrap_or_default().to_owned(), ending))
}

fn read_refusal(response: Response<Body>, key: Option<&str>) -> Ending {
    let (head, body) = response.into_parts();
    let mut bytes = Vec::new();
    // The status counts even if the body breaks off.
    drop(body.into_reader().take(REFUSAL_LEN_MAX).read_to_end(&mut bytes));

    let status = head.status.as_u16();
    let reason = reason(&String::from_utf8_lossy(&bytes), key);
    let why = match status {
        // This reason may quote a part of the key.
        401 => "the model's server returned 401; check MODEL_KEY".to_owned(),
        _ if reason.is_empty() => format!("the model's server returned {status}"),
        _ => format!("the model's server returned {status}: {reason}"),
    };
    if !matches!(status, 408 | 429 | 500..) {
        return Ending::Failed(Error::rejected(why));
    }
    match retry_after(&head.headers) {
        Some(pause) => Ending::Busy { why: Error::failed(why), pause },
        None => Ending::Failed(Error::failed(why)),
    }
}

/// The header has seconds or a date.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let value = headers.get("retry-after")?.to_str().ok()?;
    match value.parse::<u32>() {
        Ok(0) => None,
        Ok(seconds) => Some(Duration::from_secs(seconds.into())),
        Err(_) => httpdate::parse_http_date(value).ok()?.duration_since(SystemTime::now()).ok(),
    }
}

/// Returns the server's own words for an error, which the page shows.
fn reason(body: &str, key: Option<&str>) -> String {
    let json: Value = serde_json::from_str(body).unwrap_or_default();
    let mut reason = json["error"]["message"].as_str().unwrap_or(body).trim().to_owned();
    if let Some(key) = key.filter(|key| !key.is_empty()) {
        reason = reason.replace(key, "MODEL_KEY");
    }
    format!("{reason:.300}")
}
