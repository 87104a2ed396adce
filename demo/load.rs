//! A stream of requests, from several clients to all nodes, with statistics of the results.
//!
//! ```text
//! client ─▶ a node ─▶ done
//!             ├─▶ NotReady, Stale: nothing was changed, retry at the same node
//!             ├─▶ the node is down: retry at another node
//!             └─▶ anything else: failed
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::bank::{self, ACCOUNTS};
use super::http_client::{HttpClient, RequestOutcome};

/// Number of clients.
const CLIENTS: usize = 4;
/// Number of keys that they write and read.
const KEYS: usize = 1_000;
/// Pause of a client after each request. The load shows that the cluster serves, not its maximum throughput.
const PAUSE: Duration = Duration::from_millis(2);
/// Pause before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(1);
/// Maximum time for a request including its retries.
const GIVE_UP_AFTER: Duration = Duration::from_secs(20);
/// Largest amount of a transfer.
const AMOUNT_MAX: u64 = 100;

/// The requests that the clients send.
#[derive(Clone, Copy, Debug)]
pub enum Workload {
    /// Writes and reads of keys.
    Keys,
    /// Transfers between the accounts of the [bank].
    Transfers,
}

/// Running clients. Dropping it stops them.
#[derive(Debug)]
pub struct LoadGenerator {
    traffic: Arc<Traffic>,
    clients: Mutex<Vec<JoinHandle<()>>>,
}

#[derive(Debug)]
struct Traffic {
    workload: Workload,
    /// The nodes' HTTP addresses, and whether each node is assumed to be up.
    nodes: Vec<(String, AtomicBool)>,
    stopping: AtomicBool,
    sent: AtomicU64,
    ok: AtomicU64,
    failed: AtomicU64,
    repeated: AtomicU64,
    redirected: AtomicU64,
    last_failure: Mutex<Option<String>>,
}

/// Statistics of the requests so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestCounts {
    /// Number of requests. Retries are not counted.
    pub sent: u64,
    /// Number of successful requests.
    pub ok: u64,
    /// Number of failed requests.
    pub failed: u64,
    /// Number of retries after `NotReady` or `Stale`.
    pub repeated: u64,
    /// Number of retries at another node because the first one was down.
    pub redirected: u64,
    /// The most recent failure.
    pub last_failure: Option<String>,
}

impl LoadGenerator {
    /// Starts the clients.
    ///
    /// # Errors
    /// The system cannot start another thread.
    pub fn start(workload: Workload, nodes: impl IntoIterator<Item = String>) -> std::io::Result<Self> {
        let traffic = Arc::new(Traffic {
            workload,
            nodes: nodes.into_iter().map(|node| (node, AtomicBool::new(true))).collect(),
            stopping: AtomicBool::new(false),
            sent: AtomicU64::new(0),
            ok: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            repeated: AtomicU64::new(0),
            redirected: AtomicU64::new(0),
            last_failure: Mutex::default(),
        });
        let start = |number| {
            let traffic = Arc::clone(&traffic);
            std::thread::Builder::new().name(format!("client-{number}")).spawn(move || traffic.run(number))
        };
        let clients = (0..CLIENTS).map(start).collect::<std::io::Result<_>>()?;
        Ok(Self { traffic, clients: Mutex::new(clients) })
    }

    /// Marks a node as up, so that clients use it again.
    pub fn mark_up(&self, node: usize) {
        self.traffic.nodes[node].1.store(true, Ordering::Relaxed);
    }

    /// Returns the statistics so far. Requests in flight count only as sent.
    pub fn counts(&self) -> RequestCounts {
        let Traffic { sent, ok, failed, repeated, redirected, last_failure, .. } = &*self.traffic;
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let last_failure = last_failure.lock().clone();
        // The results are read first, so that there are never more results than requests.
        let ok = read(ok);
        let failed = read(failed);
        let repeated = read(repeated);
        let redirected = read(redirected);
        RequestCounts { sent: read(sent), ok, failed, repeated, redirected, last_failure }
    }

    /// Stops the clients, waits for the requests in flight, and returns the final statistics.
    pub fn stop(&self) -> RequestCounts {
        self.stop_clients();
        self.counts()
    }

    /// Stops the clients. Their requests in flight are left to finish.
    pub fn stop_without_waiting(self) {
        self.clients.lock().clear();
    }

    fn stop_clients(&self) {
        self.traffic.stopping.store(true, Ordering::Relaxed);
        let clients = std::mem::take(&mut *self.clients.lock());
        for client in clients {
            if client.join().is_err() {
                self.traffic.record_failure("a client panicked".into());
            }
        }
    }
}

impl Drop for LoadGenerator {
    fn drop(&mut self) {
        self.stop_clients();
    }
}

impl Traffic {
    fn run(&self, number: usize) {
        let client = HttpClient::new();
        let mut turn = number;
        while !self.stopping.load(Ordering::Relaxed) {
            self.sent.fetch_add(1, Ordering::Relaxed);
            match self.workload {
                Workload::Keys => {
                    let key = format!("user-{}", (turn * CLIENTS + number) % KEYS);
                    self.request(turn, &key, |node| match turn % 2 {
                        0 => client.put(node, &key, &format!("value {turn} of {key}")),
                        _ => client.get(node, &key),
                    });
                }
                Workload::Transfers => {
                    let from = rand::random_range(0..ACCOUNTS);
                    let to = bank::name(from + rand::random_range(1..ACCOUNTS));
                    let from = bank::name(from);
                    let amount = rand::random_range(1..=AMOUNT_MAX);
                    self.request(turn, &from, |node| client.transfer(node, &from, &to, amount));
                }
            }
            turn = turn.wrapping_add(1);
            std::thread::sleep(PAUSE);
        }
    }

    /// Sends one request and retries until it succeeds or fails for good. A retry at another node is safe even if the first
    /// node went down during the request, because writing the same bytes twice has the same effect as once, and a second
    /// transfer is as good as any other.
    fn request(&self, turn: usize, key: &str, send: impl Fn(&str) -> RequestOutcome) {
        let since = Instant::now();
        let mut at = self.next_running(turn % self.nodes.len());
        loop {
            let (node, is_up) = &self.nodes[at];
            let outcome = send(node);
            let is_late = since.elapsed() > GIVE_UP_AFTER;
            match outcome {
                RequestOutcome::Done => {
                    self.ok.fetch_add(1, Ordering::Relaxed);
                    return;
                }
                RequestOutcome::Retry if !is_late => {
                    self.repeated.fetch_add(1, Ordering::Relaxed);
                    std::thread::sleep(RETRY_DELAY);
                }
                RequestOutcome::Unreachable if !is_late => {
                    self.redirected.fetch_add(1, Ordering::Relaxed);
                    is_up.store(false, Ordering::Relaxed);
                    at = self.next_running((at + 1) % self.nodes.len());
                }
                RequestOutcome::Retry => {
                    return self.record_failure(format!("{node} does not become ready for {key}"));
                }
                RequestOutcome::Unreachable => return self.record_failure("no node is reachable".into()),
                RequestOutcome::Failed(reason) => return self.record_failure(reason),
            }
        }
    }

    /// Returns this node if it is assumed to be up, otherwise the next one that is. If none is, returns this node.
    fn next_running(&self, at: usize) -> usize {
        let count = self.nodes.len();
        let mut all = (0..count).map(|step| (at + step) % count);
        all.find(|node| self.nodes[*node].1.load(Ordering::Relaxed)).unwrap_or(at)
    }

    fn record_failure(&self, reason: String) {
        self.failed.fetch_add(1, Ordering::Relaxed);
        *self.last_failure.lock() = Some(reason);
    }
}
