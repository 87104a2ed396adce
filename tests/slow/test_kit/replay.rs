//! The same seed gives the same run.

use std::cell::Cell;
use std::process::Command;

use futures_util::future::join_all;
use tokio::time::sleep;
use tracing_subscriber::EnvFilter;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use super::{Add, Counter, Pass, counters};
use crate::SECOND;

impl Child for Counter {
    const KIND: &'static str = "counter";
    type Args = ();

    async fn start((): (), _: &mut ChildContext<Self>) -> Result<Self> {
        Ok(Self(0))
    }
}

impl Receive<Add> for Counter {
    async fn receive(&mut self, Add(amount): Add, _: &mut ChildContext<Self>) -> Result<u64> {
        self.0 += amount;
        Ok(self.0)
    }
}

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().unwrap())
}

/// Runs clients through faults. Returns the hash of the trace, and the sum of all replies.
async fn run(seed: u64) -> (u64, u64) {
    let builder = TestCluster::new(3 + seed as usize % 3).seed(seed);
    let builder = if seed.is_multiple_of(2) { builder.disks() } else { builder };
    let cluster = builder.start(|node| counters(node).child::<Counter>(|c| c.receives::<Add>())).await;
    cluster.node(0).start_singleton::<Counter>("one", ()).await.unwrap();
    let is_done = Cell::new(false);
    let client = async |number: usize| {
        let mut sum = 0;
        while !is_done.get() {
            let node = cluster.node(number);
            let key = cluster.random(10);
            let reply = match key {
                0 => node.call_name("one", Add(1)).await,
                _ => node.entity::<Counter>(key.to_string()).call(Pass((key - 1).to_string())).await,
            };
            sum += reply.unwrap_or_default();
            sleep(SECOND / 10).await;
        }
        sum
    };
    let faults = async {
        for _ in 0..number("TUMEN_REPLAY_FAULTS", 3) {
            cluster.random_fault().await;
        }
        is_done.set(true);
    };
    let (sums, ()) = tokio::join!(join_all((0..3).map(client)), faults);
    cluster.advance(900 * SECOND).await;
    cluster.assert_invariants();
    (cluster.trace_hash(), sums.iter().sum())
}

/// Runs a seed as a test of its own would.
fn run_alone(seed: u64) -> (u64, u64) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(run(seed))
}

/// `TUMEN_REPLAY_SEEDS` sets the number of seeds, and `TUMEN_REPLAY_RUNS` that of the runs of each.
#[test]
fn a_seed_gives_the_same_run_each_time_and_another_seed_does_not() {
    let mut previous = None;
    for seed in 0..number("TUMEN_REPLAY_SEEDS", 2) {
        let first = run_alone(seed);
        for nth in 1..number("TUMEN_REPLAY_RUNS", 2) {
            assert_eq!(run_alone(seed), first, "run {nth} of seed {seed}");
        }
        assert!(first.1 > 0 && previous.replace(first.0) != Some(first.0));
    }
}

#[tokio::test]
#[ignore = "the next test runs it"]
async fn one_run() {
    // `RUST_LOG=tumen::testing=trace` shows where two runs part. Another test of this process may have a subscriber.
    drop(tracing_subscriber::fmt().with_env_filter(EnvFilter::from_default_env()).without_time().try_init());
    run(0).await;
}

#[tokio::test]
async fn a_run_in_a_loop_over_seeds_repeats_alone_in_another_process() {
    run(3).await;
    let (hash, _) = run(6).await;
    let mut test = Command::new(std::env::current_exe().unwrap());
    test.args(["--ignored", "--nocapture", "replay::one_run"]).env("TUMEN_TEST_SEED", "6");
    let text = String::from_utf8(test.output().unwrap().stderr).unwrap();
    assert!(text.contains(&format!("trace hash {hash:016x}")), "{text}");
}
