//! A client for streamed chat completions: lines of `data: {"choices": [{"delta": {"content": ".."}}]}`, and `data: [DONE]`.

use std::env;
use std::io::{BufRead, BufReader, Read};
use std::sync::Arc;

use serde_json::{Value, json};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tumen::prelude::*;
use ureq::Agent;
use ureq::tls::{PemItem, TlsConfig, parse_pem};

use crate::{ANSWER_WITHIN, stand_in};

// With these limits in bytes, a turn fits into an event, and the recent ones into the parameters of an effect.
const QUESTION_LEN_MAX: usize = 8000;
const ANSWER_LEN_MAX: usize = 32_000;
/// Length of a response with its JSON, in bytes.
const RESPONSE_LEN_MAX: u64 = 16 << 20;
/// Number of pieces that may wait for their reader.
const WAITING_MAX: usize = 256;

/// A question. Once it has ended, it has an answer or an error.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Turn {
    number: usize,
    pub(crate) question: String,
    answer: Option<String>,
    error: Option<String>,
}

impl Turn {
    pub(crate) fn new(number: usize, question: String) -> Result<Self> {
        if question.trim().is_empty() || question.len() > QUESTION_LEN_MAX {
            return Err(Error::rejected(format!("a question has 1 to {QUESTION_LEN_MAX} bytes")));
        }
        Ok(Self { number, question, answer: None, error: None })
    }

    pub(crate) fn ended(self, result: Result<String>) -> Self {
        match result {
            Ok(answer) => Self { answer: Some(answer), ..self },
            Err(why) => Self { error: Some(why.to_string()), ..self },
        }
    }
}

pub(crate) struct Model {
    /// `None`: the stand-in answers.
    url: Option<String>,
    name: String,
    key: Option<String>,
    agent: Agent,
}

/// A running request. Once this is dropped, the server's next line closes the connection.
pub(crate) struct Completion(Receiver<Result<String>>);

impl Model {
    pub(crate) fn from_env() -> Result<Self> {
        let url = env::var("MODEL_URL").ok();
        let mut config = Agent::config_builder().timeout_global(Some(ANSWER_WITHIN)).max_redirects(0);
        if url.as_ref().is_some_and(|url| url.starts_with("https:")) {
            config = config.tls_config(system_trust()?);
        }

        let name = env::var("MODEL_NAME").unwrap_or_else(|_| "default".to_owned());
        Ok(Self { url, name, key: env::var("MODEL_KEY").ok(), agent: config.build().into() })
    }

    pub(crate) fn complete(&self, earlier: &[Turn], question: &str) -> Completion {
        let (pieces, completion) = channel(WAITING_MAX);
        let Some(url) = &self.url else {
            tokio::spawn(stand_in::answer(question.to_owned(), pieces));
            return Completion(completion);
        };

        let body = json!({ "model": self.name, "stream": true, "messages": messages(earlier, question) });
        let mut request = self.agent.post(url);
        if let Some(key) = &self.key {
            request = request.header("Authorization", format!("Bearer {key}"));
        }

        // This client blocks its thread.
        std::thread::spawn(move || {
            let response = request.send_json(body).map_err(classify);
            if let Err(why) = response.and_then(|it| read(it.into_body().into_reader(), &pieces)) {
                drop(pieces.blocking_send(Err(why)));
            }
        });
        Completion(completion)
    }
}

impl Completion {
    /// Returns all the text that has arrived, so a fast model causes fewer events. `None`: the answer is complete.
    pub(crate) async fn next(&mut self) -> Result<Option<String>> {
        let mut pieces = Vec::new();
        if self.0.recv_many(&mut pieces, WAITING_MAX).await == 0 {
            return Ok(None);
        }
        pieces.into_iter().collect::<Result<String>>().map(Some)
    }
}

fn messages(earlier: &[Turn], question: &str) -> Vec<Value> {
    let mut messages = Vec::new();
    for turn in earlier.iter().filter(|turn| turn.answer.is_some()) {
        messages.push(json!({ "role": "user", "content": turn.question }));
        messages.push(json!({ "role": "assistant", "content": turn.answer }));
    }
    messages.push(json!({ "role": "user", "content": question }));
    messages
}

fn read(response: impl Read, pieces: &Sender<Result<String>>) -> Result<()> {
    let mut len = 0;
    for line in BufReader::new(response.take(RESPONSE_LEN_MAX)).lines() {
        let line = line.map_err(Error::failed)?;
        let data = line.strip_prefix("data:").unwrap_or_default().trim();
        if data == "[DONE]" || pieces.is_closed() {
            return Ok(());
        }
        if data.is_empty() {
            continue;
        }

        let chunk: Value = serde_json::from_str(data).map_err(Error::failed)?;
        if !chunk["error"].is_null() {
            return Err(Error::failed("the model reported an error in the middle of its answer"));
        }
        let text = chunk["choices"][0]["delta"]["content"].as_str().unwrap_or_default();
        len += text.len();
        if len > ANSWER_LEN_MAX {
            return Err(Error::rejected(format!("the answer has more than {ANSWER_LEN_MAX} bytes")));
        }
        if !text.is_empty() {
            drop(pieces.blocking_send(Ok(text.to_owned())));
        }
    }
    Err(Error::failed("the model's answer ended before `data: [DONE]`"))
}

/// Only a rejection ends the attempts.
fn classify(error: ureq::Error) -> Error {
    match error {
        ureq::Error::StatusCode(status @ 400..500) if status != 408 && status != 429 => Error::rejected(
            format!("the model's server returned {status}; check MODEL_URL, MODEL_NAME and MODEL_KEY"),
        ),
        other => Error::failed(other),
    }
}

/// With its default features, `ureq` needs none of this.
fn system_trust() -> Result<TlsConfig> {
    let path = env::var("SSL_CERT_FILE").unwrap_or_else(|_| "/etc/ssl/certs/ca-certificates.crt".to_owned());
    let pem =
        std::fs::read(&path).map_err(|why| Error::failed(format!("{path}: {why}; set SSL_CERT_FILE")))?;
    let roots = parse_pem(&pem).filter_map(|item| match item {
        Ok(PemItem::Certificate(root)) => Some(root),
        _ => None,
    });

    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    Ok(TlsConfig::builder().root_certs(roots.into()).unversioned_rustls_crypto_provider(provider).build())
}
