//! Clusters whose nodes each have a host of their own. The tests measure times, so `.ci/full hosts` runs one after the other.

mod cut_link;
mod failover;
mod fleet;
mod full_nodes;
mod http_clients;
mod hung_disks;
mod large_data;
mod lease;
mod nginx;
mod partial;
mod size;
mod slow_links;
mod writer;

use std::process::Command;
use std::time::{Duration, Instant};

use crate::history::{self, Load};
use tumen_harness::node::bare;
use tumen_harness::{Cluster, Options, PATIENCE, check, hosts, serving_log, wait_until};

/// Hosts with disks, in the mode `sync`.
fn options() -> Options {
    Options::default().hosts().disks().flags(&["--mode", "sync"])
}

/// Starts the nodes, and waits until primaries and replicas are in place.
fn start(cluster: &mut Cluster) {
    cluster.start_all();
    wait_until_whole(cluster);
}

fn wait_until_whole(cluster: &Cluster) {
    cluster.wait_until_balanced();
    wait_until("all replicas are in place", PATIENCE, || is_whole(cluster, cluster.awake()[0]));
}

fn is_whole(cluster: &Cluster, asked: usize) -> Result<(), String> {
    let shown = cluster.try_get(asked, "/health/partitions")?;
    let healthy = &shown["healthy_replicas"];
    let total = &shown["total_replicas"];
    check(healthy == total, || format!("{healthy} of {total} replicas are complete"))
}

/// Runs `trouble` under a light load of clients, and checks that their history is linearizable.
fn with_checked_history<T>(cluster: &mut Cluster, trouble: impl FnOnce(&mut Cluster) -> T) -> T {
    let keys = (0..8).map(|number| format!("k{number}")).collect();
    let load = Load { clients: 3, keys, think_max_us: 200_000, staying: (0, 0), seed: 1 };
    let mut outcome = None;
    let (recorded, _) = history::record(cluster, &load, |cluster| outcome = Some(trouble(cluster)));
    let checked = history::explain(&recorded, load.seed);
    serving_log::check(cluster);
    eprintln!("\n  the history of {} operations is linearizable", checked.operations);
    outcome.unwrap()
}

/// Checks that the health at one of these nodes has this reason.
fn has_reason(cluster: &Cluster, asked: &[usize], code: &str) -> bool {
    let mut shown = asked.iter().filter_map(|number| cluster.try_get(*number, "/health/cluster").ok());
    shown.any(|shown| shown["reasons"].as_array().unwrap().iter().any(|reason| reason["code"] == code))
}

/// Time from `begun` until `holds`, or `None` after `within`. Unlike `wait_until`, it lets a test print all its figures first.
fn time_until(begun: Instant, within: Duration, mut holds: impl FnMut() -> bool) -> Option<Duration> {
    while !holds() {
        if begun.elapsed() > within {
            return None;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Some(begun.elapsed())
}

/// Returns an operator's command for the first node. The token travels in plain text, because the network is the test's own.
fn operator(cluster: &Cluster, arguments: &[&str]) -> Command {
    let mut tumen = bare();
    tumen.env("TUMEN_HTTP_TOKEN", hosts::authorization().unwrap().replace("Bearer ", ""));
    tumen.args(arguments).args(["--http", &cluster.node(0).http, "--http-tls", "optional"]);
    tumen
}

fn show(time: Option<Duration>) -> String {
    time.map_or_else(|| "never".to_owned(), |time| format!("after {time:.2?}"))
}

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} is a number")))
}
