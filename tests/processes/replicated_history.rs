//! Clients read, write and compare-and-set keys while nodes are killed, frozen, restarted and disconnected. The history must
//! be linearizable, and no acknowledged write may be lost.
//!
//! `TUMEN_HISTORY_RUNS` and `TUMEN_HISTORY_SECONDS` extend the test, and `TUMEN_HISTORY_SEED` sets the first seed.

use std::time::{Duration, Instant};

use crate::history::{Load, env_number, nemesis};
use tumen_harness::{Cluster, Options, serving_log};

/// A few keys in a few partitions, so that the log of a partition contains writes to several keys.
fn keys() -> Vec<String> {
    (0..6).map(|number| format!("k{number}")).collect()
}

fn options(mode: &str) -> Options {
    Options::default().flags(&["--mode", mode, "--partitions", "8"]).proxies().automatic_lease()
}

#[test]
#[ignore = "another mode: .ci/full runs it"]
fn one_order_explains_all_replies_to_clients() {
    run("sync", &options("sync"), env_number("TUMEN_HISTORY_RUNS", 1));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: its proxies read /proc")]
fn with_disks_one_order_explains_all_replies_to_clients() {
    run("strong", &options("strong").disks(), env_number("TUMEN_HISTORY_RUNS", 1).div_ceil(2));
}

fn run(mode: &str, options: &Options, runs: u64) {
    let first = env_number("TUMEN_HISTORY_SEED", 1);
    let seconds = env_number("TUMEN_HISTORY_SECONDS", 6);
    let mut checked = 0;
    for seed in first..first + runs {
        let begun = Instant::now();
        eprintln!("{mode}, seed {seed}, {seconds} s");
        let mut cluster = Cluster::start(3, options.clone());
        let load = Load { clients: 10, keys: keys(), think_max_us: 4_000, staying: (0, 0), seed };
        let mut done = Vec::new();
        let (history, summary) = crate::history::record(&mut cluster, &load, |cluster| {
            done = nemesis::rage(cluster, seed, Duration::from_secs(seconds));
        });
        eprintln!("  {done:#?}\n  {summary}");
        let explained = crate::history::explain(&history, seed);
        serving_log::check(&cluster);
        eprintln!("  {explained:?}, after {:?}", begun.elapsed());
        checked += explained.operations;
    }
    eprintln!(
        "{mode}: {checked} operations in {runs} runs of {seconds} s were checked, all of them are explained"
    );
}
