//! Measures the time from a node's death to the first reply for each of its keys, as seen by clients of the other nodes.

use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::http_client::{HttpClient, RequestOutcome};

/// Maximum number of concurrent clients. The keys are distributed over them.
const PROBES_MAX: usize = 32;
/// Maximum time to wait for a reply.
const GIVE_UP_AFTER: Duration = Duration::from_secs(60);

/// Clients with open connections and assigned keys, waiting for the start signal.
#[derive(Debug)]
pub struct Probes {
    start_signals: Vec<Sender<Instant>>,
    outages: Receiver<Option<Duration>>,
    threads: Vec<JoinHandle<()>>,
    keys: usize,
}

impl Probes {
    /// Opens connections to these nodes and requests each key once.
    ///
    /// # Errors
    /// The system cannot start another thread.
    pub fn prepare(nodes: &[String], keys: &[String]) -> std::io::Result<Self> {
        let count = keys.len().min(PROBES_MAX);
        let (results, outages) = mpsc::channel();
        let (ready, all_ready) = mpsc::channel();
        let mut start_signals = Vec::new();
        let mut threads = Vec::new();

        for number in 0..count {
            let keys: Vec<String> = keys.iter().skip(number).step_by(count).cloned().collect();
            let (signal, start) = mpsc::channel();
            let probe = Probe {
                client: HttpClient::new(),
                node: nodes[number % nodes.len()].clone(),
                keys,
                results: results.clone(),
            };

            let ready = ready.clone();
            let run = move || {
                // The warm-up opens the connection and fills the node's caches, because both would otherwise delay the first
                // reply.
                probe.keys.iter().for_each(|key| drop(probe.client.get(&probe.node, key)));
                drop(ready);
                if let Ok(since) = start.recv() {
                    probe.run(since);
                }
            };
            threads.push(std::thread::Builder::new().name(format!("probe-{number}")).spawn(run)?);
            start_signals.push(signal);
        }

        drop(ready);
        // The wait ends when the last client is ready.
        let _: Result<(), _> = all_ready.recv();
        Ok(Self { start_signals, outages, threads, keys: keys.len() })
    }

    /// Starts the requests after the keys' node died or froze at `since`. Each key is requested until there is a reply.
    /// Returns the outages in ascending order, or `None` if a key was never served again.
    pub fn run(self, since: Instant) -> Option<Vec<Duration>> {
        for signal in &self.start_signals {
            // A client that panicked sends no results, which is detected below.
            let _: Result<(), _> = signal.send(since);
        }
        let results: Option<Vec<Duration>> = self.outages.iter().collect();
        for thread in self.threads {
            thread.join().ok()?;
        }
        let mut outages = results.filter(|told| told.len() == self.keys)?;
        outages.sort_unstable();
        Some(outages)
    }
}

struct Probe {
    client: HttpClient,
    node: String,
    keys: Vec<String>,
    results: Sender<Option<Duration>>,
}

impl Probe {
    fn run(&self, since: Instant) {
        for key in &self.keys {
            let outage = loop {
                match self.client.get(&self.node, key) {
                    RequestOutcome::Done => break Some(since.elapsed()),
                    _ if since.elapsed() > GIVE_UP_AFTER => break None,
                    RequestOutcome::Retry | RequestOutcome::Unreachable | RequestOutcome::Failed(_) => {
                        std::thread::yield_now();
                    }
                }
            };
            // The receiver is gone if another key was never served again.
            let _: Result<(), _> = self.results.send(outage);
        }
    }
}
