//! Regular maintenance: one node after the other is stopped or killed, and restarted with its own command line.
//!
//! ```text
//! README ─ command lines ─▶ node-1, node-2, node-3 ◀─ clients, through every HTTP port, all the time
//!                             │ SIGTERM or kill -9, the same command again, wait until all replicas exist
//!                             ▼
//!                           one cluster, every key
//! ```
//!
//! `TUMEN_RESTART_RUNS` sets the number of runs, `TUMEN_RESTART_SECONDS` their duration, and `TUMEN_RESTART_SEED` the seed
//! of the first run. `TUMEN_RESTART_AT_ONCE` sets how many runs share the machine.
//! `TUMEN_QUICK_START_KILLS` sets the number of kills of node-1.

use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::history::{Load, Recorded, Stops, wire};
use serde_json::Value as Json;
use tumen_core::random::SeededRng;
use tumen_harness::{Cluster, PATIENCE, check, quick_start, wait_until};
use tumen_lab::history::{Call, Reply};

/// Maximum time for which only one node has a write that it acknowledged in `async` mode.
const ALONE_FOR: Duration = Duration::from_secs(1);
/// Maximum time to kill a process.
const KILLED_WITHIN: Duration = Duration::from_millis(200);
/// The pause grows to 32 times this as a node keeps failing. With the default it outlasts the wait for a healthy cluster.
const FAILBACK_PAUSE: &str = "250ms";

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} is a number")))
}

/// Modes, and whether the nodes have disks. Each run uses the next combination.
const KINDS: [(&str, bool); 6] =
    [("sync", false), ("strong", true), ("async", false), ("sync", true), ("strong", false), ("async", true)];

#[test]
#[ignore = "a soak: .ci/full runs it"]
fn nodes_that_are_restarted_at_random_by_their_own_command_lines_stay_one_cluster_with_all_its_data() {
    let runs = env_number("TUMEN_RESTART_RUNS", 1);
    let seconds = env_number("TUMEN_RESTART_SECONDS", 3);
    let first = env_number("TUMEN_RESTART_SEED", 0);
    let at_once = env_number("TUMEN_RESTART_AT_ONCE", 1).max(1);
    thread::scope(|scope| {
        for offset in 0..at_once {
            let seeds = (first + offset..first + runs).step_by(at_once as usize);
            scope.spawn(move || seeds.for_each(|seed| restart_at_random(seed, seconds)));
        }
    });
}

fn restart_at_random(seed: u64, seconds: u64) {
    let (mode, disks) = KINDS[seed as usize % KINDS.len()];
    eprintln!("seed {seed}: {mode}, {} disks, {seconds} s", if disks { "with" } else { "without" });
    let mut cluster = quick_start::prepare(&["--mode", mode, "--failback-pause", FAILBACK_PAUSE], disks);
    run(&mut cluster, seed, mode != "async", |cluster, kept| {
        let mut chance = SeededRng(seed);
        let begun = Instant::now();
        while begun.elapsed() < Duration::from_secs(seconds) {
            thread::sleep(Duration::from_millis(chance.below(500)));
            let victim = chance.below(cluster.len() as u64) as usize;
            let is_killed = chance.below(2) == 0;
            let pause = Duration::from_millis(*chance.pick(&[0, 0, 0, 200, 2000]));
            let name = &cluster.node(victim).name;
            let how = if is_killed { "killed" } else { "stopped" };
            eprintln!(
                "  seed {seed}, {:?}: {name} is {how}, and started again after {pause:?}",
                begun.elapsed()
            );
            if is_killed {
                kept.handle_kill();
                cluster.kill9(victim);
            } else {
                cluster.terminate(victim);
            }
            thread::sleep(pause);
            cluster.launch(victim);
            kept.settle(cluster);
        }
    });
}

#[test]
fn the_quick_start_stays_one_cluster_with_all_keys_when_node_1_is_killed_and_started_again_at_once() {
    let kills = env_number("TUMEN_QUICK_START_KILLS", 1);
    let flags: &[&str] = if kills > 1 { &["--failback-pause", FAILBACK_PAUSE] } else { &[] };
    let mut cluster = quick_start::prepare(flags, false);
    run(&mut cluster, 1, false, |cluster, kept| {
        for _ in 0..kills {
            kept.handle_kill();
            cluster.restart(0);
            kept.settle(cluster);
        }
    });
}

/// Starts the nodes one after the other, as in the README, and runs clients while `trouble` injects faults. At the end the
/// nodes must form the same cluster and have all expected data. `keeps_all` means that every acknowledged write must exist.
fn run(cluster: &mut Cluster, seed: u64, keeps_all: bool, trouble: impl FnOnce(&mut Cluster, &Kept)) {
    for number in 0..cluster.len() {
        cluster.launch(number);
        wait_until("it is ready", PATIENCE, || cluster.try_get(number, "/ready?replicas=all"));
    }
    let kept = Kept::of(cluster.get(0, "/cluster")["id"].clone());
    let nodes: Vec<String> = (0..cluster.len()).map(|number| cluster.node(number).http.clone()).collect();
    let load = Load {
        clients: 6,
        keys: (0..12).map(|number| format!("k{number}")).collect(),
        think_max_us: 20_000,
        staying: (0, 0),
        seed,
    };
    let stop = AtomicBool::new(false);
    kept.write(&nodes, 0..200, &stop);
    kept.settle(cluster);
    let (history, summary) = thread::scope(|scope| {
        let stops = Stops(&stop);
        scope.spawn(|| kept.write(&nodes, 200..u64::MAX, &stop));
        crate::history::record(cluster, &load, |cluster| {
            trouble(cluster, &kept);
            drop(stops);
        })
    });
    eprintln!("  {summary}");
    let settled = cluster.wait_until_settled();
    assert_eq!(settled["id"], kept.cluster, "seed {seed}: it is another cluster");
    let count = kept.check(&nodes, keeps_all, seed);
    if keeps_all {
        let explained = crate::history::explain(&history, seed);
        eprintln!("  {count} keys are there, {explained:?}");
    } else {
        check_sources(&history, &load.keys, seed);
        eprintln!("  {count} keys are there, {} answers are right", history.len());
    }
}

/// Waits as an operator does before the next restart: until each node is ready and reports that all nodes and all replicas
/// exist.
///
/// # Panics
/// A node is ready in another cluster.
fn wait_until_whole(cluster: &Cluster, id: &Json) {
    for number in 0..cluster.len() {
        let name = &cluster.node(number).name;
        wait_until(&format!("{name} says that all copies are there"), PATIENCE, || {
            cluster.try_get(number, "/ready?replicas=all")?;
            let shown = cluster.try_get(number, "/cluster")?;
            assert_eq!(&shown["id"], id, "{name} is ready in another cluster: {shown}");
            let health = cluster.try_get(number, "/health/cluster")?;
            let whole = |what: &str| health[what]["total"] == health[what]["healthy"];
            let all = health["nodes"]["total"] == cluster.len();
            check(all && ["nodes", "partitions", "replicas"].into_iter().all(whole), || health.to_string())
        });
    }
}

/// Checks that each value that was read had been written to its key before. This holds even if acknowledged writes may be
/// lost.
fn check_sources(history: &Recorded, keys: &[String], seed: u64) {
    for key in keys {
        for read in history.operations(key) {
            let Some((at, Reply::Value(Some(value)))) = &read.reply else { continue };
            let wrote = |call: &Call<u64>| matches!(call, Call::Write(v) | Call::Swap { to: Some(v), .. } if v == value);
            let source = history.operations(key).any(|other| wrote(&other.call) && other.called_at < *at);
            assert!(source, "seed {seed}: {key} is {value}, which nobody wrote there: {read}");
        }
    }
}

/// Keys that are written once each, and their cluster.
struct Kept {
    cluster: Json,
    /// Numbers of the acknowledged keys, with their times.
    acknowledged: Mutex<Vec<(u64, Instant)>>,
    /// Number of keys that were acknowledged before all replicas were last known to exist.
    settled: Mutex<usize>,
    /// Times at which nodes were killed.
    kills: Mutex<Vec<Instant>>,
}

impl Kept {
    fn of(cluster: Json) -> Self {
        Self { cluster, acknowledged: Mutex::default(), settled: Mutex::default(), kills: Mutex::default() }
    }

    /// Writes one key after the other through all nodes in turn, until it is stopped.
    fn write(&self, nodes: &[String], numbers: Range<u64>, stop: &AtomicBool) {
        let mut nodes: Vec<_> = nodes.iter().map(|node| wire::Wire::new(node)).collect();
        for number in numbers {
            if stop.load(Ordering::SeqCst) {
                return;
            }
            let node = number as usize % nodes.len();
            let body = format!("value-{number}");
            let path = format!("/kv/kept-{number}");
            let answer = nodes[node].ask(Duration::from_secs(2), "PUT", &path, "", body.as_bytes());
            if answer.is_ok_and(|answer| matches!(answer.status, 201 | 204)) {
                self.acknowledged.lock().unwrap().push((number, Instant::now()));
            }
            thread::sleep(Duration::from_millis(3));
        }
    }

    /// Records the kill of a node.
    fn handle_kill(&self) {
        self.kills.lock().unwrap().push(Instant::now());
    }

    /// Returns whether a write that did not wait for other replicas may be lost, because its node was killed at about that
    /// time.
    fn may_be_gone(&self, acknowledged: Instant) -> bool {
        let kills = self.kills.lock().unwrap();
        kills.iter().any(|kill| (*kill - ALONE_FOR..*kill + KILLED_WITHIN).contains(&acknowledged))
    }

    /// Waits until all replicas exist. From then on no earlier write depends on a single node.
    fn settle(&self, cluster: &Cluster) {
        let before = self.acknowledged.lock().unwrap().len();
        wait_until_whole(cluster, &self.cluster);
        *self.settled.lock().unwrap() = before;
    }

    /// Reads all keys that must exist, each at another node than the one that wrote it. Returns their number.
    fn check(&self, nodes: &[String], keeps_all: bool, seed: u64) -> usize {
        let acknowledged = self.acknowledged.lock().unwrap();
        let count = if keeps_all { acknowledged.len() } else { *self.settled.lock().unwrap() };
        let mut wires: Vec<_> = nodes.iter().map(|node| wire::Wire::new(node)).collect();
        let mut missing = Vec::new();
        for (number, at) in &acknowledged[..count] {
            let wire = &mut wires[(*number as usize + 1) % nodes.len()];
            let read = wait_until(&format!("kept-{number} is answered"), PATIENCE, || {
                let path = format!("/kv/kept-{number}");
                let read = wire
                    .ask(Duration::from_secs(10), "GET", &path, "", b"")
                    .map_err(|err| format!("{err:?}"))?;
                check(matches!(read.status, 200 | 404), || read.status.to_string()).map(|()| read)
            });
            if read.status == 404 {
                if keeps_all || !self.may_be_gone(*at) {
                    missing.push(*number);
                }
            } else {
                assert_eq!(String::from_utf8_lossy(&read.body), format!("value-{number}"), "seed {seed}");
            }
        }
        assert!(
            missing.is_empty(),
            "seed {seed}: {} of {count} acknowledged keys are gone: {:?}",
            missing.len(),
            &missing[..missing.len().min(20)]
        );
        count
    }
}
