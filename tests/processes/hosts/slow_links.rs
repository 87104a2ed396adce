//! A node receives its share of 100 MB over links of 100 Mbit/s, while clients write to all partitions.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::{is_whole, show, time_until, with_checked_history, writer};
use crate::history::Stops;
use tumen_core::random::SeededRng;
use tumen_harness::{Cluster, Http, PATIENCE, check, hosts, wait_until};

const BITS_PER_SECOND: u64 = 100_000_000;
const VALUES: u64 = 1000;
const VALUE_BYTES: u64 = 100_000;

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn an_added_node_receives_its_share() {
    if hosts::has_passed() {
        return;
    }
    let mut cluster = start();
    fill(&cluster);
    let added = cluster.add(&[0, 1, 2]);
    copy_to(&mut cluster, added);
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn a_node_with_a_new_disk_receives_everything() {
    if hosts::has_passed() {
        return;
    }
    let mut cluster = start();
    fill(&cluster);
    cluster.kill9(2);
    std::fs::remove_dir_all(cluster.node(2).data_dir()).unwrap();
    copy_to(&mut cluster, 2);
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn a_returning_node_receives_the_writes_that_it_missed() {
    if hosts::has_passed() {
        return;
    }
    let mut cluster = start();
    cluster.kill9(2);
    cluster.wait_until_settled();
    fill(&cluster);
    copy_to(&mut cluster, 2);
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn a_copy_whose_connection_dies_is_repeated() {
    if hosts::has_passed() {
        return;
    }
    let mut cluster = start();
    fill(&cluster);
    let added = cluster.add(&[0, 1, 2]);
    // A bulk connection begins with `tumen`, and its ninth byte is 3. The first one that has carried 100 kB is
    // dropped. A smaller limit would hit the handshake instead of a copy.
    cluster.hosts().run_on(
        added,
        "nft 'add table ip wall; add chain ip wall in { type filter hook input priority 0; }'
         nft 'add set ip wall bulk { type inet_service; flags dynamic; }'
         nft 'add set ip wall dead { type inet_service; flags dynamic; size 1; }'
         nft 'add rule ip wall in tcp dport 7100 @th,256,32 0x74756d65 @th,320,8 3 add @bulk { tcp sport }'
         nft 'add rule ip wall in tcp sport @bulk ct original bytes > 100000 add @dead { tcp sport }'
         nft 'add rule ip wall in tcp sport @dead drop'",
    );
    copy_to(&mut cluster, added);

    let log = cluster.node(added).log();
    assert_eq!(log.matches("connection delivers nothing").count(), 1);
}

fn start() -> Cluster {
    // The test learns from health that the copy has finished.
    let mut cluster = Cluster::prepare(3, super::options().flags(&["--health-interval", "500ms"]));
    super::start(&mut cluster);
    cluster
}

/// Bytes that do not compress.
fn value(number: u64) -> Vec<u8> {
    let mut chance = SeededRng(number);
    (0..VALUE_BYTES / 8).flat_map(|_| chance.draw().to_le_bytes()).collect()
}

fn fill(cluster: &Cluster) {
    for number in 0..VALUES {
        wait_until("a value is stored", PATIENCE, || {
            let put =
                cluster.http.put(&cluster.node(0).http, &format!("/kv/large-{number}"), value(number))?;
            check(matches!(put.status, 201 | 204), || put.text())
        });
    }
}

/// Starts `receiver` on slow links, and checks the copy and all that clients see during it.
fn copy_to(cluster: &mut Cluster, receiver: usize) {
    cluster.wait_until_settled();
    cluster.hosts().limit_bandwidth(BITS_PER_SECOND);
    let others = cluster.awake();
    let share = VALUES * VALUE_BYTES * 3 / cluster.len() as u64;
    let link_time = Duration::from_secs_f64((share * 8) as f64 / BITS_PER_SECOND as f64);
    let keys = writer::each_partition(cluster);
    let (writes, (unready, (took, sent))) = with_checked_history(cluster, |cluster| {
        writer::write_during(cluster, &others, keys, |cluster| {
            probe_during(cluster, &others, |cluster| time_copy(cluster, receiver, share))
        })
    });
    let times = sent as f64 / share as f64;
    eprintln!("  the copy of {} MB ended {}; the link needs {link_time:.1?}", share / 1_000_000, show(took));
    eprintln!("  all nodes sent {} MB, {times:.2} times the data", sent / 1_000_000);
    eprintln!("  {} probes found another node not ready", unready.len());
    writer::print(&writes);
    assert!(writer::failed(&writes).is_empty(), "{:?}", writer::failed(&writes)[0]);
    assert!(took.is_some_and(|took| took <= 2 * link_time), "the copy took more than twice the link's time");
    assert!(times <= 1.5, "too much was sent");
    assert!(unready.is_empty(), "{}", unready[0]);
    for number in (0..VALUES).step_by(10) {
        let read = cluster.http.get(&cluster.node(receiver).http, &format!("/kv/large-{number}")).unwrap();
        assert!(read.body == value(number), "large-{number} has changed: {}", read.status);
    }
}

/// Returns the time until the receiver has its replicas, and the bytes that all nodes sent until it also has its primaries.
fn time_copy(cluster: &mut Cluster, receiver: usize, share: u64) -> (Option<Duration>, u64) {
    let sent =
        |cluster: &Cluster| (0..cluster.len()).map(|n| cluster.hosts().traffic(n).sent_bytes).sum::<u64>();
    let sent_before = sent(cluster);
    let before = cluster.hosts().traffic(receiver);
    let begun = Instant::now();
    cluster.launch(receiver);
    let took = time_until(begun, Duration::from_secs(45), || {
        // Health alone may still describe the cluster without the receiver. Partitions differ a little in size.
        (cluster.hosts().traffic(receiver) - before).received_bytes >= share * 9 / 10
            && cluster.try_get(receiver, "/ready").is_ok()
            && is_whole(cluster, receiver).is_ok()
    });
    if took.is_some() {
        super::wait_until_whole(cluster);
    }
    let sent = sent(cluster) - sent_before;
    // A copy that is stuck must end too, or the history cannot be checked.
    cluster.hosts().limit_bandwidth(100 * BITS_PER_SECOND);
    (took, sent)
}

/// Runs `trouble` while `GET /ready` probes these nodes ten times a second. Returns all responses other than 200.
fn probe_during<T>(
    cluster: &mut Cluster,
    probed: &[usize],
    trouble: impl FnOnce(&mut Cluster) -> T,
) -> (Vec<String>, T) {
    let addresses: Vec<String> = probed.iter().map(|number| cluster.node(*number).http.clone()).collect();
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let probes = scope.spawn(|| {
            let http = Http::new();
            let mut unready = Vec::new();
            while !stop.load(Ordering::SeqCst) {
                for address in &addresses {
                    let ready = http.get(address, "/ready");
                    unready.extend(ready.and_then(|ready| check(ready.status == 200, || ready.text())).err());
                }
                thread::sleep(Duration::from_millis(100));
            }
            unready
        });
        let stops = Stops(&stop);
        let outcome = trouble(cluster);
        drop(stops);
        (probes.join().unwrap(), outcome)
    })
}
