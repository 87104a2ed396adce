//! The lease changes: automatically on slow links, and by an operator during faults.
//!
//! | Variable | Default | Meaning |
//! |---|---|---|
//! | `TUMEN_HOSTS_SECONDS` | 15 on slow links, 40 with faults | duration of the load |
//! | `TUMEN_HOSTS_ROUND_TRIP_MS` | 300 | round trip of the slow links |
//! | `TUMEN_HISTORY_SEED` | 1 | seed of the faults and the changes |

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};
use tumen_core::random::SeededRng;
use tumen_harness::{Cluster, Http, PATIENCE, check, hosts, serving_log, wait_until};

use super::{env_number, with_checked_history, writer};
use crate::history::{self, Load, Stops, nemesis};

/// The lease in force at the first running node.
pub(super) fn in_force(cluster: &Cluster) -> Duration {
    Duration::from_millis(cluster.get(cluster.awake()[0], "/cluster/lease")["length_ms"].as_u64().unwrap())
}

/// The sum of all partitions' epochs. Each failover raises it, and a change of the lease doesn't.
pub(super) fn epochs(cluster: &Cluster) -> u64 {
    let shown = cluster.get(0, "/partitions");
    shown["partitions"].as_array().unwrap().iter().map(|one| one["epoch"].as_u64().unwrap()).sum()
}

/// Waits, and prints the lease at each change and once a minute. Returns whether it has changed.
pub(super) fn watch(cluster: &Cluster, lasting: Duration) -> bool {
    let begun = Instant::now();
    let mut printed_at = begun;
    let mut last = Json::Null;
    let mut has_changed = false;
    loop {
        let lease = cluster.get(0, "/cluster/lease");
        has_changed |= lease != last && !last.is_null();
        if lease != last || printed_at.elapsed() >= Duration::from_secs(60) {
            eprintln!("  after {:.1?} the lease is {}", begun.elapsed(), lease["message"].as_str().unwrap());
            printed_at = Instant::now();
        }
        if begun.elapsed() >= lasting {
            return has_changed;
        }
        last = lease;
        thread::sleep(Duration::from_millis(200));
    }
}

fn round_trip() -> Duration {
    Duration::from_millis(env_number("TUMEN_HOSTS_ROUND_TRIP_MS", 300))
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn a_cluster_that_is_bootstrapped_on_slow_links_serves_and_fails_over() {
    if hosts::has_passed() {
        return;
    }
    let mut cluster = Cluster::prepare(3, super::options());
    cluster.hosts().delay(round_trip() / 2, Duration::ZERO);
    let begun = Instant::now();
    super::start(&mut cluster);
    eprintln!(
        "\n  with round trips of {:?} the cluster is whole after {:.1?}",
        round_trip(),
        begun.elapsed()
    );
    with_checked_history(&mut cluster, assert_serves);

    let leader = cluster.leader(0);
    let key = cluster.key_of(leader);
    let begun = Instant::now();
    cluster.kill9(leader);
    cluster.put((leader + 1) % 3, &key, "written");
    eprintln!("  kill of the leader: {:.2?}", begun.elapsed());
    serving_log::check(&cluster);
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn a_cluster_whose_links_become_slow_lengthens_its_lease_and_serves() {
    if hosts::has_passed() {
        return;
    }
    let mut cluster = Cluster::prepare(3, super::options());
    super::start(&mut cluster);
    let before = epochs(&cluster);
    let keys = writer::each_partition(&cluster);
    with_checked_history(&mut cluster, |cluster| {
        let (writes, ()) = writer::write_during(cluster, &[0, 1, 2], keys, |cluster| {
            cluster.hosts().delay(round_trip() / 2, Duration::ZERO);
            watch(cluster, Duration::from_secs(10));
            wait_until("the lease fits", PATIENCE, || {
                let lease = in_force(cluster);
                check(lease >= 3 * round_trip(), || format!("{lease:?}"))
            });
            super::wait_until_whole(cluster);
        });
        eprintln!("  while the lease adapted, {} epochs began", epochs(cluster) - before);
        writer::print(&writes);
        assert!(writer::failed(&writes).is_empty(), "{:?}", writer::failed(&writes)[0]);
        assert_serves(cluster);
    });
}

/// Checks that writes through all nodes succeed, without a failover.
fn assert_serves(cluster: &mut Cluster) {
    let keys = writer::each_partition(cluster);
    let before = epochs(cluster);
    let lasting = Duration::from_secs(env_number("TUMEN_HOSTS_SECONDS", 15));
    let (writes, _) = writer::write_during(cluster, &[0, 1, 2], keys, |cluster| watch(cluster, lasting));
    writer::print(&writes);
    assert!(writer::failed(&writes).is_empty(), "{:?}", writer::failed(&writes)[0]);
    assert_eq!(epochs(cluster), before, "a node was taken for dead");
    assert!(in_force(cluster) >= 3 * round_trip());
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn histories_are_linearizable_while_the_lease_changes_under_faults() {
    if hosts::has_passed() {
        return;
    }
    let seed = env_number("TUMEN_HISTORY_SEED", 1);
    let lasting = Duration::from_secs(env_number("TUMEN_HOSTS_SECONDS", 40));
    // Without the pause a node that has failed gets primaries again, so each fault hits some.
    let mut cluster =
        Cluster::prepare(3, super::options().flags(&["--partitions", "8", "--failback-pause", "0s"]));
    super::start(&mut cluster);
    let addresses = [0, 1, 2].map(|number| cluster.node(number).http.clone());
    let keys = (0..8).map(|number| format!("k{number}")).collect();
    let load = Load { clients: 6, keys, think_max_us: 20_000, staying: (0, 0), seed };
    let stop = AtomicBool::new(false);
    let mut changes = 0;
    let (recorded, summary) = history::record(&mut cluster, &load, |cluster| {
        thread::scope(|scope| {
            let operator = scope.spawn(|| keep_changing(&addresses, seed, &stop));
            let stops = Stops(&stop);
            eprintln!("{:#?}", nemesis::rage(cluster, seed, lasting));
            drop(stops);
            changes = operator.join().unwrap();
        });
    });
    let checked = history::explain(&recorded, seed);
    serving_log::check(&cluster);
    eprintln!("  {summary}\n  {} operations across {changes} changes are linearizable", checked.operations);
    assert!(changes >= 2, "the lease has hardly changed");
    // No interrupted change blocks the next one.
    wait_until("the lease is set", PATIENCE, || {
        let answer = cluster.http.put(&addresses[0], "/cluster/settings/lease", r#"{"value":"1100ms"}"#)?;
        check(answer.status == 200, || answer.text())
    });
    assert_eq!(in_force(&cluster), Duration::from_millis(1100));
}

/// Sets long and short leases in turn, through any node. Returns the number of confirmed changes.
fn keep_changing(addresses: &[String], seed: u64, stop: &AtomicBool) -> usize {
    let http = Http::new();
    let mut chance = SeededRng(!seed);
    let mut changes = 0;
    for values in [["1.5s", "2s", "3s"], ["600ms", "800ms", "auto"]].iter().cycle() {
        if stop.load(Ordering::SeqCst) {
            break;
        }
        let body = json!({ "value": chance.pick(values) }).to_string();
        let address: &String = chance.pick(addresses);
        let answer = http.put(address, "/cluster/settings/lease", body);
        changes += usize::from(answer.is_ok_and(|it| it.status == 200 && it.json()["changed"] == true));
        thread::sleep(Duration::from_millis(chance.below(500)));
    }
    changes
}
