//! A node joins a cluster whose partitions have fewer replicas than there are nodes. It ends up with exactly its own
//! partitions, equal to their primaries and including all writes made during the join. A stale replica has no effect on
//! the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use crate::history::wire::Wire;
use serde_json::Value as Json;
use tumen_harness::{Cluster, Options, PATIENCE, check, serving_log, wait_until};

/// Together these writes exceed the length of a log, so a new replica receives a state placements.
const LARGE_LEN: usize = 1 << 20;
const LARGE_WRITES: usize = 10;

/// The nodes that are assigned replicas of each partition, by the partition's id.
fn planned(cluster: &Cluster, asked: usize) -> BTreeMap<String, BTreeSet<usize>> {
    let shown = cluster.get(asked, "/partitions");
    let partitions = shown["partitions"].as_array().unwrap();
    let one =
        |one: &Json| (one["id"].as_str().unwrap().to_owned(), cluster.holders(one).into_iter().collect());
    partitions.iter().map(one).collect()
}

/// Number of replicas on a node, whether assigned or not.
fn held(cluster: &Cluster, number: usize) -> u64 {
    let kinds = ["tumen_partitions_led{", "tumen_partitions_opening{", "tumen_replicas{"];
    kinds.map(|kind| cluster.counted(number, kind)).iter().sum()
}

/// Compares replicas with `POST path` at a node and returns the result.
fn compared(cluster: &Cluster, asked: usize, path: &str) -> Json {
    let answer =
        Wire::new(&cluster.node(asked).http).ask(Duration::from_secs(60), "POST", path, "", b"").unwrap();
    let text = String::from_utf8_lossy(&answer.body).into_owned();
    assert_eq!(answer.status, 200, "{path}: {text}");
    serde_json::from_str(&text).unwrap()
}

/// Checks that every node has exactly its assigned partitions, and that each replica equals its primary at the same log
/// position.
fn check_copies(cluster: &Cluster, asked: usize) {
    let placements = planned(cluster, asked);
    for number in 0..cluster.len() {
        // The metric counts all replicas, including those of the name registry.
        let names = cluster.get(asked, "/partitions?group=names");
        let names = names["partitions"].as_array().unwrap().iter();
        let names = names.filter(|one| cluster.holders(one).contains(&number)).count();
        let planned = placements.values().filter(|holders| holders.contains(&number)).count() + names;
        let planned = planned as u64;
        wait_until("a node has its own copies only", PATIENCE, || {
            let held = held(cluster, number);
            check(held == planned, || format!("node {number} has {held} copies, and is to have {planned}"))
        });
    }
    let shown = compared(cluster, asked, "/partitions/full-sync");
    assert_eq!(shown["equal"], true, "{shown}");
    let partitions = shown["partitions"].as_array().unwrap();
    assert_eq!(partitions.len(), placements.len());
    for partition in partitions {
        let hash = &partition["hash"];
        let sequence = &partition["sequence"];
        assert!(hash.is_string() && sequence.as_u64().unwrap() > 0, "{partition}");
        let copies = partition["copies"].as_array().unwrap();
        for copy in copies {
            assert_eq!((&copy["hash"], &copy["sequence"]), (hash, sequence), "{partition}");
        }
        let names = copies.iter().map(|copy| &copy["node"]).chain([&partition["primary_node"]]);
        let holders: BTreeSet<usize> = names.map(|name| cluster.number_of(name.as_str().unwrap())).collect();
        assert_eq!(holders, placements[partition["id"].as_str().unwrap()], "{partition}");
    }
}

/// Writes one key after the other until `stop` is set. Returns the acknowledged keys.
fn write_on(node: &str, name: &str, count: &AtomicUsize, stop: &AtomicBool) -> Vec<String> {
    let mut wire = Wire::new(node);
    let mut written = Vec::new();
    while !stop.load(Ordering::SeqCst) {
        let key = format!("{name}-{}", written.len());
        let put = wire.ask(Duration::from_secs(7), "PUT", &format!("/kv/{key}"), "", key.as_bytes());
        // If the result is unknown, the same write is repeated, which does no harm.
        if put.is_ok_and(|answer| matches!(answer.status, 201 | 204)) {
            written.push(key);
            count.fetch_add(1, Ordering::SeqCst);
        }
    }
    written
}

/// Stops the writers when it is dropped.
struct Stops<'a>(&'a AtomicBool);

impl Drop for Stops<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[test]
fn a_joiner_ends_with_its_own_partitions_as_they_are_while_writes_go_on() {
    let flags = ["--mode", "sync", "--partitions", "8", "--replication", "2"];
    let mut cluster = Cluster::start(3, Options::default().flags(&flags));
    let large = "x".repeat(LARGE_LEN);
    for key in cluster.key_of_each(0).keys() {
        (0..LARGE_WRITES).for_each(|_| cluster.put(0, key, &large));
    }
    let sent = |cluster: &Cluster| cluster.counted_everywhere("tumen_states_sent_total");
    let sent_before = sent(&cluster);

    let count = AtomicUsize::new(0);
    let stop = AtomicBool::new(false);
    let nodes = [0, 1, 2].map(|number| cluster.node(number).http.clone());
    let joiner = cluster.add(&[0, 1, 2]);
    let written: Vec<String> = thread::scope(|scope| {
        // The writers must also stop if the test fails.
        let stops = Stops(&stop);
        let writing: Vec<_> = (nodes.iter().enumerate())
            .map(|(number, node)| {
                let count = &count;
                let stop = &stop;
                scope.spawn(move || write_on(node, &format!("meanwhile-{number}"), count, stop))
            })
            .collect();
        let wait_for_more = || {
            let before = count.load(Ordering::SeqCst);
            wait_until("more is written", PATIENCE, || {
                check(count.load(Ordering::SeqCst) >= before + 100, || "too little".to_owned())
            });
        };
        wait_for_more();
        cluster.launch(joiner);
        cluster.wait_until_balanced();
        wait_for_more();
        drop(stops);
        writing.into_iter().flat_map(|writes| writes.join().unwrap()).collect()
    });

    let placements = planned(&cluster, joiner);
    let own = placements.values().filter(|holders| holders.contains(&joiner)).count();
    let of_all = placements.len();
    assert!(own > 0 && own < of_all, "the test shows nothing: {placements:?}");
    check_copies(&cluster, joiner);
    assert!(sent(&cluster) - sent_before >= own as u64, "whole states were sent");
    for key in &written {
        let read = wait_until("what was written is read", PATIENCE, || {
            let read = cluster.http.get(&cluster.node(joiner).http, &format!("/kv/{key}"))?;
            check(matches!(read.status, 200 | 404), || read.text()).map(|()| read)
        });
        assert_eq!((read.status, &read.text()), (200, key), "it was acknowledged");
    }
    eprintln!("{} writes went on; {own} of {of_all} partitions are the joiner's", written.len());
    serving_log::check(&cluster);
}

#[test]
fn a_replica_that_missed_a_write_never_restores_the_old_value() {
    let flags = ["--mode", "sync", "--partitions", "8", "--replication", "2"];
    let mut cluster = Cluster::start(4, Options::default().flags(&flags));
    let leader = cluster.leader(0);
    let keys = cluster.key_of_each(leader);
    keys.keys().for_each(|key| cluster.put(leader, key, "old"));
    // The frozen node has replicas of some partitions and is primary of others.
    let sleeps = (0..4).find(|number| *number != leader).unwrap();
    let old = keys.values().filter(|holders| holders[1] == sleeps).count();
    assert!(old > 0, "the test shows nothing: {keys:?}");
    cluster.freeze(sleeps);
    // The writes succeed once the frozen replicas are no longer valid.
    keys.keys().for_each(|key| cluster.put(leader, key, "new"));
    cluster.thaw(sleeps);
    // The node still has the old values when it receives the command to bring all replicas up to date.
    wait_until("it is a member again", PATIENCE, || {
        let shown = cluster.try_get(sleeps, "/cluster")?;
        check(tumen_harness::up(&shown).len() == 4, || shown.to_string())
    });
    compared(&cluster, sleeps, "/partitions/full-sync");
    cluster.wait_until_settled();
    check_copies(&cluster, sleeps);
    for key in keys.keys() {
        for number in 0..4 {
            for query in ["", "?read=replica"] {
                let read = wait_until("it is read", PATIENCE, || {
                    let path = format!("/kv/{key}{query}");
                    let read = cluster.http.get(&cluster.node(number).http, &path)?;
                    check(read.status == 200, || read.text()).map(|()| read)
                });
                assert_eq!(read.text(), "new", "{key}{query} at {number}");
            }
        }
    }
    serving_log::check(&cluster);
}
