//! Sends requests about names to the nodes, and records what each result proves.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::{Value as Json, json};
use tumen_harness::Cluster;
use tumen_lab::history::{Call, Reply};

use super::instances::Answer;
use crate::history::wire::{Lost, Wire};
use crate::history::{Recorded, now};

/// Timeout of a request. It is short, so that a frozen node doesn't block all clients until its fault ends.
const WITHIN: Duration = Duration::from_secs(1);

static NEXT_CLAIM: AtomicU64 = AtomicU64::new(1);

/// The results of all clients.
#[derive(Default)]
pub(super) struct Log {
    pub(super) history: Recorded,
    /// The replies of the children, by name.
    pub(super) answers: BTreeMap<&'static str, Vec<Answer>>,
    /// Number of requests, by result.
    pub(super) counts: BTreeMap<&'static str, usize>,
}

pub(super) struct Client<'a> {
    nodes: Vec<Wire>,
    log: &'a Mutex<Log>,
}

/// What a client learns from a request.
enum Outcome {
    /// The result is certain, and counts under this word.
    Known(&'static str, Reply<u64>),
    /// Nothing has changed, and nothing will.
    Refused,
    /// The request may take effect at any time.
    Unknown,
}

/// Status and body of a response.
type Response = Result<(u16, Json), Lost>;

impl<'a> Client<'a> {
    pub(super) fn new(cluster: &Cluster, log: &'a Mutex<Log>) -> Self {
        let nodes = (0..cluster.len()).map(|number| Wire::new(&cluster.node(number).http)).collect();
        Self { nodes, log }
    }

    pub(super) fn start(&mut self, at: usize, name: &str) {
        let claim = NEXT_CLAIM.fetch_add(1, Ordering::SeqCst);
        let body = json!({"name": name, "kind": "echo", "args": claim.to_string()}).to_string();

        self.record(name, Call::Swap { from: None, to: Some(claim) }, |client| {
            match client.send(at, "POST", "/children", &body) {
                Ok((200 | 201, _)) => Outcome::Known("started", Reply::Swapped(true)),
                Ok((409, _)) => Outcome::Known("taken", Reply::Swapped(false)),
                // Another client can terminate the child before this node has seen it run.
                Ok((422, body)) if body["error"]["code"] == "start_failed" => Outcome::Unknown,
                other => failure(other),
            }
        });
    }

    pub(super) fn terminate(&mut self, at: usize, name: &str) {
        self.record(name, Call::Delete, |client| {
            match client.send(at, "DELETE", &format!("/children/{name}"), "") {
                // All terminations of a stopping child succeed, so a success doesn't show which one has freed the name.
                Ok((204, _)) => Outcome::Known("terminated", Reply::Done),
                Ok((404, _)) => Outcome::Known("free", Reply::Existed(false)),
                other => failure(other),
            }
        });
    }

    /// Returns the node of the instance that has answered.
    pub(super) fn call(&mut self, at: usize, name: &'static str) -> Result<String, String> {
        let called_at = now();
        let echoed = match self.send(at, "POST", &format!("/children/{name}/echo"), "hello") {
            Ok((200, echoed)) => echoed,
            // Not even a 404 proves anything, because it comes from the node's own table, which may lag.
            other => return Err(format!("{other:?}")),
        };
        let answer = Answer {
            called_at,
            replied_at: now(),
            fence: echoed["fence"].as_u64().unwrap(),
            count: echoed["count"].as_u64().unwrap(),
            claim: echoed["args"].as_str().unwrap().parse().unwrap(),
            node: echoed["node"].as_str().unwrap().to_owned(),
        };

        let mut log = self.log.lock().unwrap();
        let id = log.history.record_call(name.to_owned(), called_at, Call::Read);
        log.history.record_reply(&id, answer.replied_at, Reply::Value(Some(answer.claim))).unwrap();
        *log.counts.entry("answered").or_default() += 1;
        log.answers.entry(name).or_default().push(answer.clone());
        Ok(answer.node)
    }

    fn record(&mut self, name: &str, call: Call<u64>, send: impl FnOnce(&mut Self) -> Outcome) {
        let called_at = now();
        let outcome = send(self);
        let replied_at = now();

        let mut log = self.log.lock().unwrap();
        let id = log.history.record_call(name.to_owned(), called_at, call);
        let result = match outcome {
            Outcome::Known(result, reply) => {
                log.history.record_reply(&id, replied_at, reply).unwrap();
                result
            }
            Outcome::Refused => {
                log.history.record_rejection(&id);
                "refused"
            }
            Outcome::Unknown => "unknown",
        };
        *log.counts.entry(result).or_default() += 1;
    }

    fn send(&mut self, at: usize, method: &str, path: &str, body: &str) -> Response {
        let answer = self.nodes[at].ask(WITHIN, method, path, "", body.as_bytes())?;
        Ok((answer.status, serde_json::from_slice(&answer.body).unwrap_or_default()))
    }
}

fn failure(response: Response) -> Outcome {
    match response {
        Err(Lost::Unsent) => Outcome::Refused,
        Ok((503 | 504, body)) if body["error"]["changed"] == false => Outcome::Refused,
        Err(Lost::Sent(_)) | Ok((503 | 504, _)) => Outcome::Unknown,
        Ok((status, body)) => panic!("a node has answered {status}: {body}"),
    }
}
