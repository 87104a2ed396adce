//! Runs one [audit](super::bank) of the bank after the other, over HTTP, and keeps their results.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::Serialize;

use super::bank::{self, ACCOUNTS, OPENING_TOTAL, Share};
use super::http_client::HttpClient;

/// Pause between two audits.
const AUDIT_EVERY: Duration = Duration::from_millis(500);
/// Pause before an unfinished audit is read again.
const POLL_EVERY: Duration = Duration::from_millis(40);
/// Time after which the auditor turns to another node, because this one may be frozen.
const RESPONSE_WITHIN: Duration = Duration::from_secs(2);

/// The results of the audits so far. The JSON field names are stable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Audits {
    /// The money with which the bank began.
    pub(crate) opening_total: u64,
    /// Number of finished audits.
    pub(crate) audits: u64,
    /// Number of those that found another total.
    pub(crate) wrong_audits: u64,
    /// The total of the last audit: its balances and the money in transit.
    pub(crate) total: u64,
    /// The balances in the last audit.
    pub(crate) balances: Vec<u64>,
    /// The money that was in transit in the last audit.
    pub(crate) under_way: u64,
}

/// The auditor's thread exits when this is dropped.
#[derive(Debug)]
pub(super) struct Auditor(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    /// HTTP addresses of the nodes to ask.
    nodes: Vec<String>,
    results: Audits,
    /// The end of the last audit.
    finished_at: Instant,
}

impl Auditor {
    /// Starts the audits.
    ///
    /// # Errors
    /// The system cannot start another thread.
    pub(super) fn start(nodes: Vec<String>) -> std::io::Result<Self> {
        let results = Audits { opening_total: OPENING_TOTAL, ..Audits::default() };
        let state = Arc::new(Mutex::new(State { nodes, results, finished_at: Instant::now() }));
        let shared = Arc::downgrade(&state);
        std::thread::Builder::new().name("auditor".into()).spawn(move || run(&shared))?;
        Ok(Self(state))
    }

    /// Sets the nodes to ask.
    pub(super) fn use_nodes(&self, nodes: Vec<String>) {
        self.0.lock().nodes = nodes;
    }

    pub(super) fn results(&self) -> Audits {
        self.0.lock().results.clone()
    }

    /// Time since the last audit finished.
    pub(super) fn age(&self) -> Duration {
        self.0.lock().finished_at.elapsed()
    }
}

fn run(shared: &Weak<Mutex<State>>) {
    let client = HttpClient::with_timeout(RESPONSE_WITHIN);
    let mut number = 1;
    let mut failures = 0;
    while let Some(state) = shared.upgrade() {
        let nodes = state.lock().nodes.clone();
        let node = nodes.get(failures % nodes.len().max(1));
        let mut pause = POLL_EVERY;
        match node.and_then(|node| read_shares(&client, node, &mut number)) {
            None => failures += 1,
            Some(shares) if shares.len() < ACCOUNTS => {}
            Some(shares) => {
                let mut state = state.lock();
                state.results.add(&shares);
                state.finished_at = Instant::now();
                number += 1;
                pause = AUDIT_EVERY;
            }
        }
        drop(state);
        std::thread::sleep(pause);
    }
}

/// Begins or continues an audit, and returns the shares up to the first unfinished one. If somebody else has begun a newer
/// audit, `number` changes to that. Returns `None` if a request fails.
fn read_shares(client: &HttpClient, node: &str, number: &mut u64) -> Option<Vec<Share>> {
    let mut shares = Vec::new();
    let body = format!(r#"{{"number": {number}}}"#);
    for account in (0..ACCOUNTS).map(bank::name) {
        let reply = client.ask("POST", node, &format!("/entities/account/{account}/audit"), &body).ok()?;
        let share: Share = serde_json::from_str(&reply).ok()?;
        if std::mem::replace(number, share.number) != share.number || !share.awaited.is_empty() {
            break;
        }
        shares.push(share);
    }
    Some(shares)
}

impl Audits {
    fn add(&mut self, shares: &[Share]) {
        self.balances = shares.iter().map(|share| share.balance).collect();
        self.under_way = shares.iter().map(|share| share.under_way).sum();
        self.total = self.balances.iter().sum::<u64>() + self.under_way;
        self.audits += 1;
        self.wrong_audits += u64::from(self.total != self.opening_total);
    }
}

impl fmt::Display for Audits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { opening_total, audits, wrong_audits, total, .. } = self;
        write!(
            f,
            "the bank began with {opening_total} and has {total}; {wrong_audits} of {audits} audits found another total"
        )
    }
}
