//! What an idle cluster costs, and how long a join and a crash take. `TUMEN_HOSTS_NODES` sets its size (default 10).

use std::time::{Duration, Instant};

use super::env_number;
use tumen_harness::{Cluster, hosts, serving_log};

const IDLE_FOR: Duration = Duration::from_secs(10);
/// Unit of the processor times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn an_idle_cluster_keeps_its_snapshot_and_settles_after_a_join_and_a_crash() {
    if hosts::has_passed() {
        return;
    }
    let nodes = env_number("TUMEN_HOSTS_NODES", 10) as usize;
    let mut cluster = Cluster::prepare(nodes, super::options().flags(&["--partitions", "512"]));
    super::start(&mut cluster);
    std::thread::sleep(Duration::from_secs(2));
    let leader = cluster.leader(0);
    let version = cluster.version(0);
    let mut costs = idle_costs(&cluster);
    assert_eq!(cluster.version(0), version, "an idle cluster changes nothing");
    eprintln!("\n  {nodes} nodes, the leader sends {}", describe(costs.remove(leader)));
    costs.sort_by(|one, other| one[1].total_cmp(&other[1]));
    eprintln!("  {nodes} nodes, the median member sends {}", describe(costs[costs.len() / 2]));

    let added = cluster.add(&[0]);
    let begun = Instant::now();
    cluster.launch(added);
    super::wait_until_whole(&cluster);
    let join = begun.elapsed();
    let begun = Instant::now();
    cluster.kill9(added);
    cluster.wait_until_settled();
    eprintln!("  {nodes} nodes, a join settled after {join:.2?}, a crash after {:.2?}", begun.elapsed());
    serving_log::check(&cluster);
}

/// Packets, bytes and processor ticks a second, for each node.
fn idle_costs(cluster: &Cluster) -> Vec<[f64; 3]> {
    let totals = |number: usize| {
        let traffic = cluster.hosts().traffic(number);
        [traffic.sent_packets, traffic.sent_bytes, ticks(cluster.node(number).id().unwrap())]
    };
    let before: Vec<_> = (0..cluster.len()).map(totals).collect();
    let begun = Instant::now();
    std::thread::sleep(IDLE_FOR);
    let rates = |(number, before): (usize, [u64; 3])| {
        let after = totals(number);
        [0, 1, 2].map(|at| (after[at] - before[at]) as f64 / begun.elapsed().as_secs_f64())
    };
    before.into_iter().enumerate().map(rates).collect()
}

/// The time that a process has run, in user and kernel mode.
fn ticks(process: u32) -> u64 {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap();
    let after_name = stat.rsplit(')').next().unwrap().split_whitespace();
    after_name.skip(11).take(2).map(|ticks| ticks.parse::<u64>().unwrap()).sum()
}

fn describe([packets, bytes, ticks]: [f64; 3]) -> String {
    let percent = 100.0 * ticks / TICKS_PER_SECOND;
    format!("{packets:.0} packets/s and {:.1} kB/s, with {percent:.1} % of a core", bytes / 1000.0)
}
