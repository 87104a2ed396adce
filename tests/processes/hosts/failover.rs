//! What a lease costs between hosts, where no crash can be proven: the pause after a failure, and false alarms without one.
//!
//! | Variable | Default | Meaning |
//! |---|---|---|
//! | `TUMEN_HOSTS_LEASE_MS` | automatic | the lease. Below 625 the election timeouts shrink with it |
//! | `TUMEN_HOSTS_ROUNDS` | 1 | number of failures of each kind |
//! | `TUMEN_HOSTS_SECONDS` | 15 | time in which false alarms are counted |
//! | `TUMEN_HOSTS_LOSS` | 1 | percentage of packets that are lost meanwhile |
//! | `TUMEN_HOSTS_BUSY` | 2 | number of threads that keep the processor busy meanwhile |

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::{env_number, lease, with_checked_history, writer};
use crate::history::Stops;
use tumen_core::random::SeededRng;
use tumen_harness::{Cluster, Options, hosts};

fn start() -> Cluster {
    let options = match env_number("TUMEN_HOSTS_LEASE_MS", 0) {
        0 => super::options(),
        lease => with_lease(lease),
    };
    // A node that fails in every round would wait ever longer for its primaries.
    let mut cluster = Cluster::prepare(3, options.flags(&["--failback-pause", "0s"]));
    super::start(&mut cluster);
    cluster
}

fn with_lease(lease: u64) -> Options {
    let election = (lease * 48 / 100).min(300);
    let [length, max, min, heartbeat] =
        [lease, election, election / 2, election / 6].map(|ms| format!("{ms}ms"));
    let options = super::options().flags(&["--lease", &length, "--heartbeat", &heartbeat]);
    options.flags(&["--election-timeout-min", &min, "--election-timeout-max", &max])
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn the_pause_after_a_kill_or_a_freeze_ends_soon_after_the_lease() {
    if hosts::has_passed() {
        return;
    }
    let mut cluster = start();
    let rounds = env_number("TUMEN_HOSTS_ROUNDS", 1);
    let failures = [
        ("kill of the leader", 0, Failure::Kill),
        ("freeze of the leader", 0, Failure::Freeze),
        ("kill of a follower", 1, Failure::Kill),
        ("freeze of a follower", 1, Failure::Freeze),
    ];
    let mut chance = SeededRng(1);
    let pauses = with_checked_history(&mut cluster, |cluster| {
        failures.map(|(name, offset, failure)| {
            let mut pauses = Vec::new();
            for _ in 0..rounds {
                let lease = lease::in_force(cluster);
                // The leader must be past its own first lease, and a restarted voter must report its contacts again.
                // The failure falls anywhere between two renewals.
                thread::sleep(lease.max(Duration::from_secs(2)) + lease * chance.below(100) as u32 / 300);
                let length = time_pause(cluster, (cluster.leader(0) + offset) % 3, failure);
                eprintln!("  {name} at a lease of {lease:?}: {length:.2?}");
                pauses.push(Pause { length, lease });
            }
            pauses.sort_unstable_by_key(|pause| pause.length);
            (name, pauses[pauses.len() / 2], pauses[pauses.len() - 1].length)
        })
    });
    for (name, Pause { length, lease }, longest) in pauses {
        eprintln!("  lease {lease:?}, {name}: {length:.2?}, longest of {rounds}: {longest:.2?}");
    }
    assert!(pauses.iter().all(|(_, median, _)| median.length < median.lease + Duration::from_millis(1500)));
}

#[derive(Clone, Copy)]
struct Pause {
    length: Duration,
    /// The lease in force before the failure.
    lease: Duration,
}

#[derive(Clone, Copy)]
enum Failure {
    Kill,
    Freeze,
}

/// Time from the failure of a node until one of its keys is written again. The node is back afterwards.
fn time_pause(cluster: &mut Cluster, victim: usize, failure: Failure) -> Duration {
    let key = cluster.key_of(victim);
    let begun = Instant::now();
    match failure {
        Failure::Kill => cluster.kill9(victim),
        Failure::Freeze => cluster.freeze(victim),
    }
    cluster.put((victim + 1) % 3, &key, "written");
    let pause = begun.elapsed();
    match failure {
        Failure::Kill => cluster.launch(victim),
        Failure::Freeze => {
            // Repeated short freezes count as overload, which lengthens an automatic lease.
            thread::sleep(Duration::from_secs(2));
            cluster.thaw(victim);
        }
    }
    cluster.wait_until_settled();
    super::wait_until_whole(cluster);
    pause
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn delay_loss_and_a_busy_processor_cause_no_failover() {
    if hosts::has_passed() {
        return;
    }
    let mut cluster = start();
    let seconds = env_number("TUMEN_HOSTS_SECONDS", 15);
    let loss = env_number("TUMEN_HOSTS_LOSS", 1);
    cluster.hosts().delay(Duration::from_millis(1), Duration::from_millis(4));
    cluster.hosts().lose(loss as u32);
    let keys = writer::each_partition(&cluster);
    let before = alarms(&cluster);
    let mut has_lease_changed = false;
    let (writes, after) = with_checked_history(&mut cluster, |cluster| {
        writer::write_during(cluster, &[0], keys, |cluster| {
            keep_busy(env_number("TUMEN_HOSTS_BUSY", 2), || {
                has_lease_changed = lease::watch(cluster, Duration::from_secs(seconds));
            });
            alarms(cluster)
        })
    });
    let [pauses, elections, snapshots, epochs] = [0, 1, 2, 3].map(|at| after[at] - before[at]);
    writer::print(&writes);
    eprintln!(
        "  {loss} % loss, {seconds} s: {pauses} expired leases, {elections} elections, {snapshots} snapshots, {epochs} epochs"
    );
    assert_eq!(epochs, 0, "a node was taken for dead");
    assert!(snapshots == 0 || has_lease_changed, "only a change of the lease needs snapshots");
    assert!(writer::failed(&writes).is_empty(), "{:?}", writer::failed(&writes)[0]);
}

/// The numbers of expired leases, of elections, of snapshots and of epochs so far.
fn alarms(cluster: &Cluster) -> [u64; 4] {
    let expired = (0..3).map(|number| cluster.node(number).log().matches("lease expired").count() as u64);
    let shown = cluster.get(0, "/cluster");
    [
        expired.sum(),
        shown["term"].as_u64().unwrap(),
        shown["version"].as_u64().unwrap(),
        lease::epochs(cluster),
    ]
}

pub(super) fn keep_busy(threads: u64, during: impl FnOnce()) {
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stops = Stops(&stop);
        for _ in 0..threads {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        during();
    });
}
