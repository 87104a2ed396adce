//! A client for streamed chat completions.

use std::env;
use std::sync::Arc;

use serde_json::{Value, json};
use tokio::sync::mpsc::{Receiver, channel};
use tumen::prelude::*;
use ureq::Agent;
use ureq::tls::{Certificate, TlsConfig};

use super::response::{self, Ending, Piece};
use super::turn::Turn;
use super::{ANSWER_WITHIN, stand_in};

/// Number of pieces that may wait for their reader.
const WAITING_MAX: usize = 256;

pub(crate) struct Model {
    /// With `None`, the stand-in generates the text.
    url: Option<String>,
    name: String,
    key: Option<String>,
    agent: Agent,
}

/// A running request. Once this is dropped, the server's next bytes close the connection.
pub(crate) struct Completion(Receiver<Piece>);

impl Model {
    pub(crate) fn from_env() -> Result<Self> {
        let url = env::var("MODEL_URL").ok();
        let mut config = Agent::config_builder()
            .timeout_global(Some(ANSWER_WITHIN))
            .max_redirects(0)
            .http_status_as_error(false);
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

        let key = self.key.clone();
        // This client blocks its thread.
        std::thread::spawn(move || {
            let response = request.send_json(body).map_err(Error::failed);
            let ending = response.and_then(|it| response::read(it, key.as_deref(), &pieces));
            drop(pieces.blocking_send(Piece::End(ending.unwrap_or_else(Ending::Failed))));
        });
        Completion(completion)
    }
}

impl Completion {
    /// Returns all the text that has arrived, so a fast model causes fewer events, and the ending if that follows.
    pub(crate) async fn next(&mut self) -> (String, Option<Ending>) {
        let mut text = String::new();
        let mut pieces = Vec::new();
        if self.0.recv_many(&mut pieces, WAITING_MAX).await == 0 {
            return (text, Some(Ending::Failed(Error::failed("the model's client has panicked"))));
        }

        for piece in pieces {
            match piece {
                Piece::Text(more) => text += &more,
                Piece::End(ending) => return (text, Some(ending)),
            }
        }
        (text, None)
    }
}

fn messages(earlier: &[Turn], question: &str) -> Vec<Value> {
    let mut messages = Vec::new();
    for turn in earlier.iter().filter(|turn| turn.answer.as_ref().is_some_and(|it| !it.is_empty())) {
        messages.push(json!({ "role": "user", "content": turn.question }));
        messages.push(json!({ "role": "assistant", "content": turn.answer }));
    }
    messages.push(json!({ "role": "user", "content": question }));
    messages
}

/// With its default features, `ureq` needs none of this.
fn system_trust() -> Result<TlsConfig> {
    let authorities = rustls_native_certs::load_native_certs().certs;
    if authorities.is_empty() {
        return Err(Error::failed("the system has no certificate authorities; set SSL_CERT_FILE"));
    }
    let roots = authorities.iter().map(|authority| Certificate::from_der(authority).to_owned());

    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    Ok(TlsConfig::builder().root_certs(roots.into()).unversioned_rustls_crypto_provider(provider).build())
}
