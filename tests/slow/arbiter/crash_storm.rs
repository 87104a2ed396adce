//! Crashes in a row, each aimed at a takeover or a join that the previous one has caused. Once the crashes stop, the cluster
//! must serve again, with all its children and their saved state.
//!
//! `TUMEN_SEEDS` and `TUMEN_FIRST_SEED` select the seeds, and `RUST_LOG` shows the logs.

use std::panic::catch_unwind;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen::testing::TestCluster;

use super::{Account, Job, SECOND, TRACES, WINDOW, draw, setup, trace};
use crate::clients::leader_first;

/// Number of seeds without `TUMEN_SEEDS`.
const SEEDS: u64 = 8;
const CHILDREN: usize = 8;
/// The storm notices a step of the cluster within this time.
const LOOK_EVERY: Duration = Duration::from_millis(2);

/// The step of the cluster at which a pod crashes.
#[derive(Clone, Copy, Debug)]
enum Aim {
    /// A pod has claimed the arbiter's record, and has yet to begin its generation.
    Claim,
    /// A pod has got its lease: it has taken over, or was admitted.
    Lease,
    /// A pod has received a snapshot, as a joining one does before its lease.
    Snapshot,
    /// A pod has received its first replica.
    Replica,
    /// The leader has changed the voters.
    Voters,
}

#[derive(Clone, Copy, Debug)]
enum Victim {
    /// The pod that has taken the step.
    Itself,
    Others,
    All,
}

struct Storm {
    cluster: TestCluster,
    has_disks: bool,
    begun: Instant,
}

#[test]
fn the_cluster_serves_again_after_crashes_during_takeovers_and_joins() {
    let _logs = crate::show_logs();

    let mut seeds = tumen_harness::storm_seeds(0, 200);
    if std::env::var_os("TUMEN_SEEDS").is_none() {
        seeds.end = seeds.end.max(seeds.start + SEEDS);
    }
    let failures: Vec<String> = seeds.filter_map(failure_of).collect();
    assert!(failures.is_empty(), "{} seeds failed:\n{}", failures.len(), failures.join("\n"));
}

fn failure_of(seed: u64) -> Option<String> {
    let outcome = catch_unwind(|| {
        TRACES.take();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(Box::pin(Storm::run(seed)));
    });
    let panic = outcome.err()?;
    let message = panic.downcast_ref::<String>().map_or("see its output", String::as_str);
    Some(format!("seed {seed}: {message}"))
}

fn children() -> impl Iterator<Item = String> {
    (0..CHILDREN).map(|number| format!("child-{number}"))
}

impl Storm {
    async fn run(seed: u64) {
        let storm = Self::start(seed).await;
        let cluster = &storm.cluster;

        // The loss of the majority begins the first takeover.
        let mut majority = leader_first(cluster, cluster.numbers().len());
        majority.pop();
        storm.crash_and_replace(&majority).await;
        for _ in 0..storm.pick(&[1, 1, 2, 4]) {
            storm.crash_at_next_step().await;
        }

        cluster.settle().await;
        for child in children() {
            assert_eq!(draw(cluster, &child).await, 2, "the saved state of {child}");
            trace(&child);
        }
        for account in children() {
            cluster.any_node().entity::<Account>(&account).add().await.unwrap();
        }
        cluster.assert_invariants();
    }

    async fn start(seed: u64) -> Self {
        let pods = if seed % 4 == 3 { 3 } else { 2 };
        let has_disks = seed % 5 == 4;
        let builder = TestCluster::new(1).seed(seed).fleet().arbiter();
        let builder = if has_disks { builder.disks() } else { builder };
        let cluster =
            builder.start(|node| setup(node).register::<Account>().arbiter_may_lose_data(true)).await;

        // Each join moves partitions, so their epochs are above those with which a later cluster begins.
        for _ in 1..pods {
            cluster.add_node().await;
            cluster.settle().await;
        }

        for child in children() {
            cluster.any_node().start_child::<Job>(child.as_str(), ()).await.unwrap();
            assert_eq!(draw(&cluster, &child).await, 1);
        }
        // The arbiter's copy receives the saved state, so that no crash may undo it.
        sleep(WINDOW).await;
        Self { cluster, has_disks, begun: Instant::now() }
    }

    async fn crash_at_next_step(&self) {
        let aim = self.pick(&[Aim::Claim, Aim::Lease, Aim::Lease, Aim::Snapshot, Aim::Replica, Aim::Voters]);
        let pod = self.wait_for(aim).await;
        let delay_max_ms = self.pick(&[1, 10, 100, 100, 500]);
        sleep(Duration::from_millis(self.cluster.random(delay_max_ms) as u64)).await;

        let mut victims = self.cluster.numbers();
        match self.pick(&[Victim::Itself, Victim::Itself, Victim::Itself, Victim::Others, Victim::All]) {
            Victim::Itself => victims = vec![pod],
            Victim::Others => victims.retain(|it| *it != pod),
            Victim::All => {}
        }
        eprintln!("seed {}: {aim:?} of {pod}", self.cluster.seed());
        self.crash_and_replace(&victims).await;
    }

    /// Returns the next pod that takes this step. If the cluster comes to rest without it, any pod will do.
    async fn wait_for(&self, aim: Aim) -> usize {
        let pods = self.cluster.numbers();
        let deadline = Instant::now() + 3 * WINDOW;
        let mut before: Vec<_> = pods.iter().map(|pod| self.observe(aim, *pod)).collect();

        while Instant::now() < deadline {
            sleep(LOOK_EVERY).await;
            for (pod, before) in pods.iter().zip(&mut before) {
                let present = self.observe(aim, *pod);
                if present.is_some() && present != *before {
                    return *pod;
                }
                *before = present;
            }
        }
        self.pick(&pods)
    }

    /// Returns a value that appears or changes when the pod takes this step.
    fn observe(&self, aim: Aim, pod: usize) -> Option<String> {
        let node = self.cluster.node(pod);
        let runtime = node.runtime();
        match aim {
            Aim::Claim => {
                // A claim has no term yet, and lists only its writer.
                let record = tumen_core::cluster::arbiter::Record::parse(&self.cluster.arbiter().record()?)?;
                let is_writer = record.addresses == [format!("127.0.0.1:{}", 7000 + pod)];
                (record.term.0 == 0 && is_writer).then(|| format!("{:?}", record.holder))
            }
            Aim::Lease => runtime.lease_guard().is_open().then(String::new),
            Aim::Snapshot => node.snapshot().map(|it| format!("{:?}", (it.cluster, it.generation))),
            Aim::Replica => runtime.replication().partitions().first().map(|_| String::new()),
            Aim::Voters => runtime.leadership().borrow().is_leader.then(|| format!("{:?}", runtime.voters())),
        }
    }

    /// A container restarts under its name. A pod without a volume may also be replaced by one with another name.
    async fn crash_and_replace(&self, victims: &[usize]) {
        eprintln!("seed {} at {:.3?}: {victims:?} crash", self.cluster.seed(), self.begun.elapsed());
        for victim in victims {
            self.cluster.kill(*victim).await;
        }
        sleep(self.pick(&[Duration::ZERO, SECOND / 10, 2 * SECOND])).await;

        for victim in victims {
            if self.has_disks || self.cluster.random(4) > 0 {
                self.cluster.restart(*victim).await;
            } else {
                self.cluster.remove_node(*victim).await;
                self.cluster.add_node().await;
            }
        }
    }

    fn pick<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.cluster.random(choices.len())]
    }
}
