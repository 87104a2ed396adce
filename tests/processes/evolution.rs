//! A rolling deployment of an application whose types change: each node is restarted with the other version while clients
//! continue. All acknowledged writes exist and all replicas are equal. Other nodes keep serving state that a version cannot
//! read.
//!
//! The nodes are processes of this test binary, which runs as a node if the environment variable is set.

mod collections;
mod names;
mod shop;
mod values;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::line_nodes::{LineNodes, PATIENCE};

/// Number of writes, large enough that both partitions have written state snapshots.
const FIRST_WRITES: u64 = 80_000;
const KEYS: u64 = 500;

fn run_node(version: &str) {
    match version {
        "plain" => shop::run::<shop::Plain>(),
        "noted" => shop::run::<shop::Noted>(),
        "texts" => shop::run::<shop::Texts>(),
        // The test rolls back to this version, which its cluster has never had.
        "old depot" => {
            collections::run(|node| node.register::<collections::OldDepot>().without_recorded_types());
        }
        "new depot" => collections::run(tumen::Builder::register::<collections::NewDepot>),
        other => panic!("there is no version {other}"),
    }
}

/// Results of the clients during the deployment.
#[derive(Default)]
struct Done {
    /// Per key: the confirmed sum, and the additional sum that may have been added.
    added: BTreeMap<u64, (u64, u64)>,
}

/// Increments one key after the other through all nodes in turn, until `over` is set.
fn write_on(shops: &LineNodes, over: &AtomicBool) -> Done {
    let mut done = Done::default();
    let mut turn = 0_u64;
    while !over.load(Ordering::Relaxed) {
        turn += 1;
        let key = turn % KEYS;
        let counts = done.added.entry(key).or_default();
        match shops.ask(usize::try_from(turn % 3).unwrap(), &format!("add {key} 1")).as_deref() {
            Some(answer) if answer.starts_with("total") => counts.0 += 1,
            // No node received the request, or it had no effect.
            Some(answer) if answer.starts_with("unchanged") => {}
            None if shops.places[usize::try_from(turn % 3).unwrap()].process.lock().is_none() => {}
            Some(_) | None => counts.1 += 1,
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    done
}

/// Replaces one version with the other under load, and checks that all data exists and all replicas are equal.
fn deploy(from: &str, to: &str) {
    let shops = LineNodes::start(from, run_node);
    assert_eq!(shops.ask(0, &format!("fill {FIRST_WRITES} {KEYS}")).as_deref(), Some("filled"));
    let over = AtomicBool::new(false);
    let done = std::thread::scope(|scope| {
        let writing = scope.spawn(|| write_on(&shops, &over));
        for at in 0..3 {
            shops.stop(at);
            shops.launch(at, to);
            shops.wait_until_ready(at);
            // The new version writes some values while other nodes still run the old one.
            std::thread::sleep(Duration::from_millis(500));
        }
        over.store(true, Ordering::Relaxed);
        writing.join().unwrap()
    });
    let written: u64 = done.added.values().map(|(surely, _)| surely).sum();
    assert!(written > 100, "{written} writes were acknowledged meanwhile");
    let mut wrong = String::new();
    for (key, (surely, perhaps)) in done.added {
        let total = shops.ask(1, &format!("get {key}")).unwrap();
        let count: u64 = total.split_whitespace().nth(1).and_then(|count| count.parse().ok()).unwrap_or(0);
        let least = FIRST_WRITES / KEYS + surely;
        if !(least..=least + perhaps).contains(&count) {
            writeln!(wrong, "key {key} has {total}, not {least} to {}", least + perhaps).unwrap();
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
    // Every replica has the values that the new version wrote while another node did not know the new field.
    shops.wait_until("all copies hold the same", 0, "compare", |answer| answer == "equal");
}

#[test]
fn a_field_is_added_node_by_node() {
    deploy("plain", "noted");
}

#[test]
#[ignore = "another mode: .ci/full runs it"]
fn a_field_is_removed_node_by_node() {
    deploy("noted", "plain");
}

#[test]
fn a_partition_that_one_version_cannot_read_is_served_by_others() {
    let shops = LineNodes::start("plain", run_node);
    assert_eq!(shops.ask(0, "fill 40000 10").as_deref(), Some("filled"));
    // The deployment continues although the first node reports that it cannot read its replicas.
    for at in [0, 1] {
        shops.stop(at);
        shops.launch(at, "texts");
        let reason = shops.wait_until("it says what it cannot read", at, "ready", |answer| {
            answer.contains("cannot be read")
        });
        assert!(
            reason.contains("shop: ") && reason.contains("count") && reason.contains("new-versions.md"),
            "{reason}"
        );
        let doctor = Command::new(env!("CARGO_BIN_EXE_tumen"))
            .args(["doctor", "--http", &shops.places[at].http.to_string()])
            .output()
            .unwrap();
        let printed = String::from_utf8_lossy(&doctor.stdout).into_owned();
        assert!(printed.contains("shop: ") && printed.contains("count"), "{printed}");
    }
    for key in 0..10 {
        let total = shops.wait_until("the third node serves all", 2, &format!("add {key} 1"), |answer| {
            answer.starts_with("total")
        });
        let count: u64 = total.split_whitespace().nth(1).unwrap().parse().unwrap();
        assert!(count > 4_000, "{total}");
    }
    // After a return to the version that wrote them, the replicas are complete and have all later writes.
    for at in [0, 1] {
        shops.stop(at);
        shops.launch(at, "plain");
        shops.wait_until_ready(at);
    }
    shops.wait_until("all copies hold the same", 0, "compare", |answer| answer == "equal");
}
