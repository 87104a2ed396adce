//! Clients that record when each of their writes was sent and its outcome.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::history::Stops;
use crate::history::wire::Wire;
use tumen_harness::Cluster;

/// Longer than the node's own deadline.
const WITHIN: Duration = Duration::from_secs(6);
const PAUSE: Duration = Duration::from_millis(20);

/// One write. Its value is its key.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) key: String,
    pub(super) sent: Instant,
    pub(super) ended: Instant,
    pub(super) failure: Option<String>,
}

/// Runs `trouble` while one client at each of the nodes `at` writes. `key` receives the node and the number of the write.
pub(super) fn write_during<T>(
    cluster: &mut Cluster,
    at: &[usize],
    key: impl Fn(usize, usize) -> String + Sync,
    trouble: impl FnOnce(&mut Cluster) -> T,
) -> (Vec<Write>, T) {
    let stop = AtomicBool::new(false);
    let run = |node: usize, mut wire: Wire| {
        let mut writes = Vec::new();
        while !stop.load(Ordering::SeqCst) {
            writes.push(write(&mut wire, key(node, writes.len())));
            thread::sleep(PAUSE);
        }
        writes
    };
    thread::scope(|scope| {
        let wires = at.iter().map(|node| (*node, Wire::new(&cluster.node(*node).http)));
        let clients: Vec<_> = wires.map(|(node, wire)| scope.spawn(move || run(node, wire))).collect();
        let stops = Stops(&stop);
        let outcome = trouble(cluster);
        drop(stops);
        (clients.into_iter().flat_map(|client| client.join().unwrap()).collect(), outcome)
    })
}

/// Keys for [`write_during`] by which each client visits all partitions in turn.
pub(super) fn each_partition(cluster: &Cluster) -> impl Fn(usize, usize) -> String + Sync + use<> {
    let keys: Vec<String> = cluster.key_of_each(cluster.awake()[0]).into_keys().collect();
    move |node, number| keys[(node * keys.len() / 3 + number) % keys.len()].clone()
}

pub(super) fn failed(writes: &[Write]) -> Vec<&Write> {
    writes.iter().filter(|write| write.failure.is_some()).collect()
}

/// Prints the number of writes and failures, and the longest wait.
pub(super) fn print(writes: &[Write]) {
    let slowest = writes.iter().map(|write| write.ended - write.sent).max().unwrap();
    eprintln!("  {} of {} writes failed; the slowest took {slowest:.2?}", failed(writes).len(), writes.len());
}

fn write(wire: &mut Wire, key: String) -> Write {
    let sent = Instant::now();
    let failure = match wire.ask(WITHIN, "PUT", &format!("/kv/{key}"), "", key.as_bytes()) {
        Ok(answer) if matches!(answer.status, 201 | 204) => None,
        Ok(answer) => Some(String::from_utf8_lossy(&answer.body).into_owned()),
        Err(lost) => Some(format!("{lost:?}")),
    };
    Write { key, sent, ended: Instant::now(), failure }
}
