//! Clients that write through a fault, and the check that no acknowledged write is lost.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::{Cluster, Http, PATIENCE, check, wait_until};

/// Clients that write new keys continuously. After the first acknowledgements `meanwhile` runs, and when it returns the
/// clients stop. Returns the keys of all acknowledged writes.
pub fn write_during(
    cluster: &mut Cluster,
    round: usize,
    meanwhile: impl FnOnce(&mut Cluster),
) -> Vec<String> {
    const BEFORE: usize = 40;
    const CLIENTS: usize = 8;
    let addresses: Vec<String> = (0..cluster.len()).map(|number| cluster.node(number).http.clone()).collect();
    let over = AtomicBool::new(false);
    let count = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        let write = |client: usize| {
            let http = Http::new();
            let address = &addresses[client % addresses.len()];
            let mut acknowledged = Vec::new();
            for number in 0.. {
                if over.load(Ordering::SeqCst) {
                    break;
                }
                let key = format!("kept-{round}-{client}-{number}");
                if http
                    .put(address, &format!("/kv/{key}"), &key)
                    .is_ok_and(|put| matches!(put.status, 201 | 204))
                {
                    acknowledged.push(key);
                    count.fetch_add(1, Ordering::SeqCst);
                }
            }
            acknowledged
        };
        let clients: Vec<_> = (0..CLIENTS).map(|client| scope.spawn(move || write(client))).collect();
        wait_until("enough is written", PATIENCE, || {
            let count = count.load(Ordering::SeqCst);
            check(count >= BEFORE, || format!("{count} are"))
        });
        // The clients must also stop after a panic, or the scope would wait for them forever.
        let outcome = catch_unwind(AssertUnwindSafe(|| meanwhile(cluster)));
        over.store(true, Ordering::SeqCst);
        outcome.unwrap_or_else(|panic| resume_unwind(panic));
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    })
}

/// Returns those of the keys that are missing. The value of each key is the key itself.
pub fn missing(cluster: &Cluster, keys: &[String]) -> Vec<String> {
    let asked = cluster.awake()[0];
    let node = cluster.node(asked);
    let is_gone = |key: &&String| {
        let read = wait_until("a key is read", PATIENCE, || {
            let read = cluster.http.get(&node.http, &format!("/kv/{key}"))?;
            check(matches!(read.status, 200 | 404), || read.text()).map(|()| read)
        });
        assert!(read.status == 404 || read.text() == **key, "{key} has another value");
        read.status == 404
    };
    keys.iter().filter(is_gone).cloned().collect()
}
