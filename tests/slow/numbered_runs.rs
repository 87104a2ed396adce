//! Casts of self-contained methods to a worker on another node: fast, never doubled or overtaken, and lost only with
//! their worker's process.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tumen::WorkerRef;
use tumen::partitions::PartitionId;
use tumen::prelude::*;
use tumen::supervision::ActorId;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::http_client::http;

const MILLI: Duration = Duration::from_millis(1);

thread_local! {
    /// The numbers whose handlers have run, for each of three senders.
    static HEARD: RefCell<[Vec<usize>; 3]> = RefCell::default();
}

#[derive(Default)]
struct Tape;

#[tumen::worker("tape")]
impl Tape {
    fn hear(&mut self, sender: usize, number: usize) {
        HEARD.with_borrow_mut(|heard| heard[sender].push(number));
    }

    fn hear_with_context(&mut self, _cx: &mut Context<Self>, number: usize) {
        self.hear(0, number);
    }

    fn reject(&mut self) -> Result<()> {
        Err(Error::rejected("as requested"))
    }

    fn flush(&mut self) {}
}

/// Returns a cluster, and the number of a node that doesn't run the worker.
async fn start(seed: u64) -> (TestCluster, usize) {
    HEARD.take();
    let cluster = TestCluster::new(3).seed(seed).start(|node| node.partitions(1).register::<Tape>()).await;
    let sender = (cluster.primary_of("k") + 1) % 3;
    (cluster, sender)
}

fn tape(cluster: &TestCluster, number: usize) -> WorkerRef<Tape> {
    cluster.node(number).worker::<Tape>("k").within(100 * SECOND)
}

async fn dropped(cluster: &TestCluster, number: usize, reason: &str) -> usize {
    let metrics = http(cluster, number, "GET /metrics", &[], "").await.1;
    let lines = metrics
        .lines()
        .filter(|it| it.starts_with("tumen_actor_dropped_casts_total{") && it.contains(reason));
    lines.map(|line| line.rsplit_once(' ').unwrap().1.parse::<usize>().unwrap()).sum()
}

#[tokio::test]
async fn runs_double_their_length_and_only_a_failing_cast_is_dropped() {
    let (cluster, sender) = start(1).await;
    cluster.set_latency(5 * MILLI);
    let tape = tape(&cluster, sender);
    let begun = Instant::now();
    (0..4000).for_each(|number| tape.cast().hear(0, number).unwrap());
    tape.cast().reject().unwrap();
    (4000..4010).for_each(|number| tape.cast().hear(0, number).unwrap());
    tape.flush().await.unwrap();

    // Ten runs reach the full length, three carry the rest, and four begin again after the failure.
    let round_trips = begun.elapsed().as_millis() / 10;
    assert!((17..25).contains(&round_trips), "{round_trips}");
    assert_eq!(HEARD.take()[0], Vec::from_iter(0..4010));
    assert_eq!(dropped(&cluster, sender, "").await, 1);
}

#[tokio::test]
async fn a_broken_connection_loses_nothing_unless_the_method_has_a_context() {
    for has_context in [false, true] {
        let (cluster, sender) = start(2).await;
        cluster.set_latency(5 * MILLI);
        let tape = tape(&cluster, sender);
        for number in 0..300 {
            let cast =
                if has_context { tape.cast().hear_with_context(number) } else { tape.cast().hear(0, number) };
            cast.unwrap();
        }
        // The sixth run has arrived, and its report is lost.
        sleep(57 * MILLI).await;
        cluster.split(&[sender]);
        sleep(20 * SECOND).await;
        cluster.heal();
        cluster.settle().await;

        tape.flush().await.unwrap();
        assert_eq!(dropped(&cluster, sender, "").await, usize::from(has_context));
        if !has_context {
            assert_eq!(HEARD.take()[0], Vec::from_iter(0..300));
        }
    }
}

#[tokio::test]
async fn a_burst_to_a_dead_process_risks_one_cast_and_a_busy_link_one_run() {
    for is_busy in [false, true] {
        let (cluster, sender) = start(3).await;
        let primary = cluster.primary_of("k");
        let tape = tape(&cluster, sender);
        (0..2000).for_each(|number| tape.cast().hear(1, number).unwrap());
        tape.flush().await.unwrap();
        if !is_busy {
            sleep(SECOND).await;
        }

        cluster.freeze(primary);
        (0..3000).for_each(|number| tape.cast().hear(0, number).unwrap());
        sleep(10 * MILLI).await;
        cluster.kill(primary).await;
        cluster.heal();
        tape.flush().await.unwrap();

        let lost = if is_busy { 1024 } else { 1 };
        assert_eq!(dropped(&cluster, sender, "node_lost").await, lost);
        assert_eq!(HEARD.take()[0], Vec::from_iter(lost..3000));
    }
}

#[test]
fn under_faults_no_cast_is_doubled_or_overtaken_and_each_missing_one_is_counted() {
    let fails = |&seed: &u64| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| runtime.block_on(storm(seed)))).is_err()
    };
    let failed: Vec<u64> = tumen_harness::storm_seeds(3, 20).filter(fails).collect();
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}

async fn storm(seed: u64) {
    let (cluster, _) = start(seed).await;
    let is_over = Cell::new(false);
    let send = async |sender: usize| {
        let tape = tape(&cluster, sender);
        let mut sent = 0;
        while !is_over.get() {
            for _ in 0..cluster.random(60) {
                sent += usize::from(tape.cast().hear(sender, sent).is_ok());
            }
            sleep(MILLI * (1 + cluster.random(80) as u32)).await;
        }
        tape.flush().await.unwrap();
        sent
    };
    let faults = async {
        for _ in 0..6 {
            inflict_fault(&cluster).await;
        }
        is_over.set(true);
    };
    let (sent, ()) = tokio::join!(biased; join_all([0, 1, 2].map(send)), faults);

    for (sender, heard) in HEARD.take().iter().enumerate() {
        assert!(heard.is_sorted_by(|one, next| one < next), "seed {seed}: the order of node {sender}");
        let dropped = dropped(&cluster, sender, "").await;
        assert!(sent[sender] - heard.len() <= dropped, "seed {seed}: node {sender} has counted {dropped}");
    }
}

async fn inflict_fault(cluster: &TestCluster) {
    let victim = cluster.random(3);
    let other = (victim + 1 + cluster.random(2)) % 3;
    let node = cluster.node(victim);
    match cluster.random(6) {
        0 => cluster.split(&[victim]),
        1 => cluster.cut(victim, other),
        2 => cluster.cut_one_way(victim, other),
        3 => cluster.freeze(victim),
        4 => drop(node.admin().move_primary_to(PartitionId::user(0), node.name()).await),
        _ => drop(node.admin().restart_actor(ActorId::worker("tape", 0)).await),
    }
    sleep(MILLI * [300, 1500, 4500][cluster.random(3)]).await;
    cluster.heal();
    cluster.settle().await;
}
