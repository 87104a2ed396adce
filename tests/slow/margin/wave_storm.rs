//! Waves: nodes that stop together. Each seed draws a cluster, the nodes that stop, the gaps between their signals, and
//! the speed of copies. A client writes to every partition throughout.
//!
//! If the time allowed the copies, no write may fail. Otherwise a stopping node must have named each partition that fails.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io::{Read, Seek};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::broadcast;
use tokio::time::{Instant, sleep, timeout};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen_actors::replication::TransferEvent;
use tumen_core::ids::GroupId;
use tumen_core::random::SeededRng;

use super::storm::key_of_each_partition;
use crate::SECOND;

const PARTITIONS: u32 = 24;
/// Size of each partition's state.
const STATE_LEN: u64 = 256 << 10;
const STOP_DEADLINE: Duration = Duration::from_secs(40);
/// A write that takes longer counts as stalled. An election and a move take less.
const WRITE_WITHIN: Duration = Duration::from_secs(3);
/// The bound of the manual's section "Stop several nodes". A copy begins again if its sender exits or its partition moves.
const COPIES_PER_NEEDED_MAX: f64 = 1.5;

#[derive(Default, Serialize, Deserialize)]
struct Store {
    ballast: String,
    writes: u64,
}

#[derive(Serialize, Deserialize)]
enum Change {
    Ballast(String),
    /// Only makes the log long.
    Padding(String),
    Write,
}

#[tumen::worker("store", replicated)]
impl Store {
    fn apply(&mut self, change: Change) {
        match change {
            Change::Ballast(ballast) => self.ballast = ballast,
            Change::Padding(_) => {}
            Change::Write => self.writes += 1,
        }
    }

    fn fill(&mut self, cx: &mut Context<Self>, ballast: String) -> Result<()> {
        cx.commit(self, Change::Ballast(ballast))
    }

    fn pad(&mut self, cx: &mut Context<Self>, len: usize) -> Result<()> {
        cx.commit(self, Change::Padding("x".repeat(len)))
    }

    fn write(&mut self, cx: &mut Context<Self>) -> Result<u64> {
        cx.commit(self, Change::Write)?;
        Ok(self.writes)
    }
}

/// A cluster, and the nodes that stop in it.
#[derive(Debug)]
struct Wave {
    seed: u64,
    nodes: usize,
    /// 0: the nodes have none.
    zones: usize,
    mode: Mode,
    /// The minimum write quorum, if an operator sets one.
    min_replicas: Option<u32>,
    has_disks: bool,
    /// The nodes that stop, each with the delay of its signal.
    stops: Vec<(usize, Duration)>,
    /// Time in which a node sends one state.
    copy_time: Duration,
}

/// What a wave has caused.
#[derive(Debug)]
struct Outcome {
    /// True if the needed copies fit into the time of the stop.
    has_time: bool,
    /// The partitions in which a write has failed.
    failed: BTreeSet<u32>,
    /// Those of them that no stopping node has named.
    unnamed: BTreeSet<u32>,
    /// Number of states that were sent, including the parts of abandoned copies.
    copies: f64,
    least_copies: usize,
    /// Time until the last node had exited.
    took: Duration,
}

#[test]
fn no_partition_stalls_in_a_wave_that_has_time_for_its_copies() {
    let mut failing_seeds = Vec::new();
    let mut copies = 0.0;
    let mut least_copies = 0;

    for seed in tumen_harness::storm_seeds(1, 40) {
        let wave = Wave::draw(seed);
        eprintln!("{wave:?}");
        let outcome = wave.run_on_own_runtime();
        eprintln!("seed {seed}: {outcome:?}");

        if !outcome.unnamed.is_empty() || (outcome.has_time && !outcome.failed.is_empty()) {
            failing_seeds.push(seed);
        }
        if outcome.has_time {
            copies += outcome.copies;
            least_copies += outcome.least_copies;
        }
    }

    eprintln!("{copies:.0} copies in the waves that had time, and at least {least_copies} were needed");
    assert_eq!(failing_seeds, Vec::<u64>::new());
    assert!(copies <= COPIES_PER_NEEDED_MAX * least_copies as f64, "{copies:.1} copies for {least_copies}");
    // Otherwise the events miss the copies, and the bound above proves nothing.
    assert!(copies >= least_copies as f64 / 2.0, "{copies:.1} copies for {least_copies}");
}

/// Three of six nodes have all replicas of some partitions, and no copy can end in time.
#[test]
fn nodes_whose_copies_are_too_slow_use_their_time_and_name_the_partitions() {
    let wave = Wave {
        seed: 1,
        nodes: 6,
        zones: 0,
        mode: Mode::Strong,
        min_replicas: None,
        has_disks: true,
        stops: [0, 1, 2].map(|number| (number, Duration::ZERO)).into(),
        copy_time: 50 * SECOND,
    };
    let outcome = wave.run_on_own_runtime();
    assert!(!outcome.failed.is_empty());
    assert_eq!(outcome.unnamed, BTreeSet::new());
    assert_eq!(outcome.took.as_secs(), STOP_DEADLINE.as_secs() * 9 / 10);
}

#[test]
fn with_a_minimum_of_one_the_last_replica_continues_if_copies_are_too_slow() {
    let wave = Wave {
        seed: 1,
        nodes: 4,
        zones: 0,
        mode: Mode::Sync,
        min_replicas: Some(1),
        has_disks: true,
        stops: [0, 1].map(|number| (number, Duration::ZERO)).into(),
        copy_time: 50 * SECOND,
    };
    let outcome = wave.run_on_own_runtime();
    assert_eq!(outcome.failed, BTreeSet::new());
    assert_eq!(outcome.took.as_secs(), STOP_DEADLINE.as_secs() * 9 / 10);
}

impl Wave {
    fn draw(seed: u64) -> Self {
        let mut random = SeededRng(seed);
        let nodes = 4 + random.index(13);
        let zones = *random.pick(&[0, 0, 2, 3, 4]);
        let mode = *random.pick(&[Mode::Async, Mode::Sync, Mode::Strong, Mode::Strong]);
        let has_disks = random.index(4) > 0;
        let gap_max_ms = *random.pick(&[0, 20, 500, 4000]);
        let copy_time = Duration::from_millis(*random.pick(&[100, 500, 1000, 2000, 5000, 13_000]));

        let mut running: Vec<usize> = (0..nodes).collect();
        let mut stops = Vec::new();
        let mut delay = Duration::ZERO;
        for _ in 0..2 + random.index(nodes / 2 - 1) {
            stops.push((running.remove(random.index(running.len())), delay));
            delay += Duration::from_millis(random.below(gap_max_ms + 1));
        }
        Self { seed, nodes, zones, mode, min_replicas: None, has_disks, stops, copy_time }
    }

    /// The end of the runtime frees the cluster's memory.
    fn run_on_own_runtime(&self) -> Outcome {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(self.run())
    }

    async fn run(&self) -> Outcome {
        // With only one subscriber, tracing lets the first thread that reaches a line decide whether anybody wants it.
        let _other = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
        let mut file = tempfile::tempfile().unwrap();
        let log = tracing_subscriber::fmt()
            .with_env_filter("tumen::node::deploys::stop_report=warn")
            .with_ansi(false);
        let _log = tracing::subscriber::set_default(log.with_writer(file.try_clone().unwrap()).finish());

        let cluster = self.start().await;
        let client = cluster.node((0..self.nodes).find(|number| !self.is_stopped(*number)).unwrap());
        let keys = key_of_each_partition(&client, PARTITIONS);
        fill(&client, &keys).await;

        let rows = rows(&cluster);
        let mut events: Vec<_> = (0..self.nodes).map(|number| transfer_events(&cluster, number)).collect();
        let is_over = Cell::new(false);
        let stop = async {
            let took = self.stop(&cluster).await;
            sleep(SECOND).await;
            is_over.set(true);
            took
        };
        let writers = join_all(keys.iter().map(|key| keep_writing(&client, *key, &is_over)));
        let (took, writes) = tokio::join!(biased; stop, writers);
        let failed: BTreeSet<u32> =
            (0..).zip(&writes).filter(|(_, it)| it.is_none()).map(|(at, _)| at).collect();

        // A node without a disk returns as a new one, whose copies don't belong to the wave.
        if self.has_disks {
            cluster.restart_all().await;
            events.extend(self.stops.iter().map(|(number, _)| transfer_events(&cluster, *number)));
            wait_for_three_replicas(&cluster).await;
            self.check_writes(&client, &keys, &writes).await;
        }
        cluster.assert_invariants();

        let mut last_lines = String::new();
        file.rewind().unwrap();
        file.read_to_string(&mut last_lines).unwrap();
        let words: BTreeSet<&str> = last_lines.split([' ', ',', '"', '=', '\n']).collect();
        let is_unnamed = |index: &u32| !words.contains(format!("partition-{index}").as_str());

        Outcome {
            has_time: self.has_time(&rows),
            unnamed: failed.iter().copied().filter(is_unnamed).collect(),
            failed,
            copies: events.iter_mut().map(sent_states).sum(),
            least_copies: rows.iter().map(|row| self.least_copies(row)).sum(),
            took,
        }
    }

    async fn start(&self) -> TestCluster {
        let mut builder = TestCluster::new(self.nodes).seed(self.seed);
        for number in (0..self.nodes).filter(|_| self.zones > 0) {
            builder = builder.zone(number, &format!("zone-{}", number % self.zones));
        }
        let builder = if self.has_disks { builder.disks() } else { builder };

        let mode = self.mode;
        let rate = u128::from(STATE_LEN) * 1000 / self.copy_time.as_millis();
        let setup = move |node: tumen::Builder| {
            let node = node.partitions(PARTITIONS).mode(mode).stop_deadline(STOP_DEADLINE);
            node.set("handover_bytes_per_second", rate.to_string()).register::<Store>()
        };
        let cluster = builder.start(setup).await;
        if self.min_replicas.is_some() {
            cluster.any_node().admin().set_min_replicas(self.min_replicas).await.unwrap();
        }
        cluster
    }

    /// Returns the time until all these nodes have exited.
    async fn stop(&self, cluster: &TestCluster) -> Duration {
        let begun = Instant::now();
        let stops = self.stops.iter().map(async |(number, delay)| {
            sleep(*delay).await;
            cluster.stop(*number).await;
        });
        join_all(stops).await;
        begun.elapsed()
    }

    /// Checks that each partition serves again, and has its acknowledged writes.
    async fn check_writes(&self, client: &Node, keys: &[u64], writes: &[Option<u64>]) {
        for (key, acknowledged) in keys.iter().zip(writes) {
            let found = client.worker::<Store>(key.to_string()).write().await.unwrap();
            assert!(
                Some(found) > *acknowledged,
                "seed {}: {found} writes, after {acknowledged:?}",
                self.seed
            );
        }
    }

    fn is_stopped(&self, number: usize) -> bool {
        self.stops.iter().any(|(stopped, _)| *stopped == number)
    }

    /// Number of copies after which two of a partition's three replicas are on nodes that stay.
    fn needed_copies(&self, row: &[usize]) -> usize {
        row.iter().filter(|number| self.is_stopped(**number)).count().saturating_sub(1)
    }

    /// Without disks each replica of a stopping node is replaced, as far as nodes stay.
    fn least_copies(&self, row: &[usize]) -> usize {
        if self.has_disks {
            return self.needed_copies(row);
        }
        let staying = row.iter().filter(|number| !self.is_stopped(**number)).count();
        (self.nodes - self.stops.len()).min(3) - staying
    }

    /// Returns whether each node could send the needed copies of all its partitions, whichever of them it leads.
    fn has_time(&self, rows: &[Vec<usize>]) -> bool {
        let copies_from = |number: usize| -> usize {
            rows.iter().filter(|row| row.contains(&number)).map(|row| self.needed_copies(row)).sum()
        };
        let most_copies = (0..self.nodes).map(copies_from).max().unwrap() as u32;
        let last_signal = self.stops.last().unwrap().1;

        // The two seconds are for the snapshots before and after the copies.
        last_signal + most_copies * self.copy_time + 2 * SECOND < STOP_DEADLINE * 9 / 10
    }
}

/// Gives each partition its state, and a log long enough to be trimmed. A new replica then needs a copy of the state.
async fn fill(client: &Node, keys: &[u64]) {
    // Random letters, because repeated ones would compress to a few bytes.
    let mut random = SeededRng(0);
    let ballast: String = (0..STATE_LEN).map(|_| char::from(b'0' + random.below(64) as u8)).collect();

    for key in keys {
        let store = client.worker::<Store>(key.to_string());
        store.fill(ballast.clone()).await.unwrap();
        store.pad(4 << 20).await.unwrap();
        store.pad(4 << 20).await.unwrap();
    }
    sleep(3 * SECOND).await;
}

/// Writes twice a second. Returns the partition's number of writes, or `None` after a failure.
async fn keep_writing(client: &Node, key: u64, is_over: &Cell<bool>) -> Option<u64> {
    loop {
        let is_last = is_over.get();
        let writes =
            timeout(WRITE_WITHIN, client.worker::<Store>(key.to_string()).write()).await.ok()?.ok()?;
        if is_last {
            return Some(writes);
        }
        sleep(SECOND / 2).await;
    }
}

/// The nodes with the replicas of each partition.
fn rows(cluster: &TestCluster) -> Vec<Vec<usize>> {
    let snapshot = cluster.any_node().snapshot().unwrap();
    let number_of = |at: &u32| cluster.number_of(snapshot.members[*at as usize].name());
    snapshot.users().assignments.iter().map(|it| it.copies.iter().map(number_of).collect()).collect()
}

/// Waits until the further replicas have gone again.
async fn wait_for_three_replicas(cluster: &TestCluster) {
    let deadline = Instant::now() + 60 * SECOND;
    while rows(cluster).iter().any(|row| row.len() != 3) {
        assert!(Instant::now() < deadline, "{:?}", rows(cluster));
        sleep(SECOND).await;
    }
    cluster.settle().await;
}

fn transfer_events(
    cluster: &TestCluster,
    number: usize,
) -> (tumen::cluster::NodeName, broadcast::Receiver<TransferEvent>) {
    let node = cluster.node(number);
    (node.name().clone(), node.runtime().replication().transfer_events())
}

/// Number of the users' states that a node has sent.
fn sent_states((node, events): &mut (tumen::cluster::NodeName, broadcast::Receiver<TransferEvent>)) -> f64 {
    let mut sent_len = 0;
    while !events.is_empty() {
        if let TransferEvent::Finished { handover, bytes, .. } = events.try_recv().unwrap()
            && handover.from == *node
            && handover.partition.group == GroupId::Users
        {
            sent_len += bytes;
        }
    }
    sent_len as f64 / STATE_LEN as f64
}
