//! A deploy leaves the replicas of a worker equal, and its check fails if a worker can't accept writes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tumen::prelude::*;
use tumen_harness::http::Http;
use tumen_harness::wait_until;

use crate::line_nodes::{LineNodes, PATIENCE, serve};

const KEYS: [&str; 4] = ["a", "b", "c", "d"];

/// Defines a version of the worker, with the counters that `apply` updates.
macro_rules! version {
    ($name:ident $(, $counter:ident)?) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name {
            pages: BTreeMap<u32, Bytes>,
            $(#[serde(default)] $counter: u64,)?
        }

        #[tumen::worker("pages", replicated)]
        impl $name {
            fn apply(&mut self, (number, page): (u32, Bytes)) {
                self.pages.insert(number, page);
                $(self.$counter += 1;)?
            }

            fn store(&mut self, cx: &mut Context<Self>, number: u32, len: usize) -> Result<()> {
                cx.commit(self, (number, vec![0; len].into()))
            }

            fn counters(&self) -> Vec<u64> {
                vec![$(self.$counter)?]
            }
        }
    };
}

version!(Old);
version!(New, stores);

async fn respond(node: &Node, words: &[&str]) -> Result<String> {
    match words {
        ["store", key, number, len] => {
            node.worker::<Old>(key).store(number.parse().unwrap(), len.parse().unwrap()).await?;
            Ok("stored".to_owned())
        }
        ["counters"] => {
            let mut all = Vec::new();
            for key in KEYS {
                all.extend(node.worker::<Old>(key).counters().await?);
            }
            Ok(format!("{all:?}"))
        }
        _ => Ok(node.admin().full_sync_everywhere().await?.is_equal().to_string()),
    }
}

fn run_node(version: &str) {
    match version {
        // One test begins with the new version, so its cluster doesn't know the old one as a rollback.
        "old" => serve(|node| node.partitions(3).register::<Old>().removed("pages.stores"), respond),
        _ => serve(|node| node.partitions(3).register::<New>(), respond),
    }
}

fn probe(nodes: &LineNodes, at: usize, query: &str) -> Result<(), String> {
    let answer = Http::new().get(&nodes.places[at].http.to_string(), &format!("/ready?{query}"))?;
    if answer.status == 200 { Ok(()) } else { Err(answer.text()) }
}

fn replace(nodes: &LineNodes, at: usize, version: &str) {
    nodes.stop(at);
    nodes.launch(at, version);
    wait_until("the next node may stop", PATIENCE, || probe(nodes, at, "replicas=all"));
}

fn counters(nodes: &LineNodes, at: usize) -> String {
    nodes.wait_until("the counters are read", at, "counters", |counters| counters.starts_with('['))
}

/// Stores enough for a state snapshot of each partition.
fn store_pages(nodes: &LineNodes, at: usize) {
    for key in KEYS.repeat(20) {
        nodes.wait_until("a page is stored", at, &format!("store {key} 0 262144"), |reply| reply == "stored");
    }
}

#[test]
fn a_counter_that_a_deploy_adds_under_writes_survives_every_failover() {
    let nodes = LineNodes::start("old", run_node);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for (turn, key) in
                KEYS.iter().cycle().enumerate().take_while(|_| !is_over.load(Ordering::Relaxed))
            {
                nodes.ask(turn % 3, &format!("store {key} 1 10"));
                std::thread::sleep(std::time::Duration::from_millis(10));
            }
        });
        for at in 0..3 {
            store_pages(&nodes, at);
            replace(&nodes, at, "new");
        }
        is_over.store(true, Ordering::Relaxed);
    });

    let read = counters(&nodes, 0);
    assert_ne!(read, "[0, 0, 0, 0]");
    for at in 0..3 {
        // Dropping a process kills it.
        nodes.places[at].process.lock().take();
        assert_eq!(counters(&nodes, (at + 1) % 3), read);
        nodes.launch(at, "new");
        wait_until("the node is back", PATIENCE, || probe(&nodes, at, "replicas=all"));
    }
    nodes.wait_until("the replicas are equal", 0, "compare", |is_equal| is_equal == "true");
    assert!(!nodes.ask(0, "health").unwrap().contains("ReplicasDiffered"));
}

#[test]
fn a_rollback_that_makes_a_large_worker_read_only_fails_the_check_of_its_release() {
    let nodes = LineNodes::start("new", run_node);
    for number in (0..9).cycle().take(30) {
        nodes.wait_until("a page is stored", 0, &format!("store a {number} 1048576"), |reply| {
            reply == "stored"
        });
    }

    nodes.stop(0);
    nodes.launch(0, "old");
    wait_until("the check names the worker", PATIENCE, || {
        match probe(&nodes, 0, "replicas=all&actors=tried") {
            Err(reason) if reason.contains("can't accept writes in this version: pages") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });

    nodes.stop(0);
    nodes.launch(0, "new");
    wait_until("the check passes", PATIENCE, || probe(&nodes, 0, "replicas=all&actors=tried"));
}
