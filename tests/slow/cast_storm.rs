//! A storm of numbered casts and calls from all nodes, through moves, restarts, pauses, stops and kills. No message is doubled
//! or overtaken, and each missing cast is counted.
//!
//! ```text
//!  one round for each fault:  bursts from each node to each receiver ─ fault ─ recovery ─ a last call ─▶ checks
//! ```
//!
//! Each round has its own accounts, so the casts that one fault may cost hide no loss in another. `TUMEN_SEEDS` and
//! `TUMEN_FIRST_SEED` select the seeds. Without `TUMEN_SEEDS` or `TUMEN_LONG`, only the first three rounds run.

mod application;
mod cases;
mod stream;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;

use futures_util::future::join_all;
use tokio::time::sleep;
use tracing_subscriber::EnvFilter;
use tumen::Node;
use tumen::supervision::ActorId;
use tumen::testing::TestCluster;

use self::application::{Act, CHILD, MILLI, Metrics, PARTITIONS, RUN_LEN_MAX, Target, until};
use self::stream::{Outcome, Stream};
use crate::SECOND;
use crate::http_client::HttpClient;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    /// Only the handlers fail.
    Calm,
    Drain,
    /// Ends the drain of the round before.
    Rebalance,
    Join,
    RestartActors,
    Freeze,
    Split,
    Cut,
    Stop,
    Kill,
}

struct Storm {
    cluster: TestCluster,
    nodes: Cell<usize>,
    /// The node that the last fault has hit.
    victim: Cell<usize>,
    /// The kinds of traffic that each receiver has had.
    traffic: RefCell<BTreeSet<(Target, Traffic)>>,
    /// The faults that began while casts were waiting.
    hits: RefCell<BTreeSet<Fault>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Traffic {
    Local,
    Remote,
    /// One stream was both.
    Changing,
}

/// One boot of a node in one round.
struct Sender {
    node: Node,
    /// It outlives the boot.
    http: HttpClient,
    before: Metrics,
    streams: Vec<Stream>,
}

#[test]
fn no_message_is_doubled_or_overtaken_and_each_missing_cast_is_counted() {
    let logs = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::builder().with_default_directive("off".parse().unwrap()).from_env_lossy())
        .without_time()
        .with_test_writer();
    let _logs = tracing::subscriber::set_default(logs.finish());
    let fails = |&seed: &u64| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        std::panic::catch_unwind(AssertUnwindSafe(|| runtime.block_on(Box::pin(Storm::run(seed))))).is_err()
    };
    let failed: Vec<u64> = tumen_harness::storm_seeds(5, 20).filter(fails).collect();
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}

impl Storm {
    async fn run(seed: u64) {
        let storm = Self {
            cluster: application::start(seed).await,
            nodes: Cell::new(3),
            victim: Cell::new(0),
            traffic: RefCell::default(),
            hits: RefCell::default(),
        };
        let is_whole = tumen_harness::quick_or_long(std::env::var("TUMEN_SEEDS").is_ok(), true);
        let mut faults = storm.draw_faults();
        if !is_whole {
            faults.truncate(3);
        }
        for fault in &faults {
            storm.round(*fault).await;
        }

        storm.cluster.assert_invariants();
        assert_eq!(storm.hits.take(), BTreeSet::from_iter(faults), "each fault meets waiting casts");

        let traffic = storm.traffic.take();
        for target in Target::ALL {
            let has = |kind| traffic.contains(&(target, kind));
            assert!(has(Traffic::Local) && has(Traffic::Remote), "{target:?} lacks traffic: {traffic:?}");
            assert!(has(Traffic::Changing) || !is_whole, "{target:?} never moved: {traffic:?}");
        }
    }

    /// Returns all faults, in an order that follows from the seed.
    fn draw_faults(&self) -> Vec<Fault> {
        use Fault::{Calm, Cut, Drain, Freeze, Join, Kill, Rebalance, RestartActors, Split, Stop};

        let mut left = vec![Calm, Drain, Join, RestartActors, Freeze, Split, Cut, Stop, Kill];
        let mut faults = Vec::new();
        while !left.is_empty() {
            let fault = left.swap_remove(self.cluster.random(left.len()));
            faults.push(fault);
            if fault == Drain {
                faults.push(Rebalance);
            }
        }
        faults
    }

    async fn round(&self, fault: Fault) {
        let partition = self.aim(fault).await;
        eprintln!("seed {}: {fault:?} of node {}", self.cluster.seed(), self.victim.get());
        let senders = join_all((0..self.nodes.get()).map(|number| self.sender(number, partition))).await;
        let streams = || senders.iter().flat_map(|sender| &sender.streams);

        let is_over = Cell::new(false);
        let faults = async {
            sleep(MILLI * (2 + self.cluster.random(20) as u32)).await;
            if streams().any(Stream::has_waiting_casts) {
                self.hits.borrow_mut().insert(fault);
            }
            self.inflict(fault, partition, &senders[self.victim.get()]).await;
            self.cluster.settle().await;
            is_over.set(true);
        };
        tokio::join!(biased; join_all(streams().map(|stream| stream.run(&self.cluster, &is_over))), faults);

        // The last kept replies end, and so do the casts that an ended node has left in a mailbox.
        sleep(SECOND / 4).await;
        self.check(fault, &senders).await;
    }

    /// Chooses the victim, and returns one of its partitions. If possible, it also runs the child.
    async fn aim(&self, fault: Fault) -> u32 {
        let any = self.cluster.random(PARTITIONS as usize) as u32;
        if fault == Fault::Rebalance {
            return any;
        }

        let host = application::host_of_child(&self.cluster).await;
        let partition = self.partition_on(host).unwrap_or(any);
        self.victim.set(self.cluster.primary_of(application::key_of(&self.cluster.any_node(), partition)));
        partition
    }

    fn partition_on(&self, number: usize) -> Option<u32> {
        let node = self.cluster.node(number);
        let is_primary =
            |index| node.admin().locate(index).is_ok_and(|it| it.primary_node() == Some(node.name()));
        (0..PARTITIONS).find(|index| is_primary(*index))
    }

    /// Most streams go to the victim's partition, and all of the victim's own.
    async fn sender(&self, number: usize, partition: u32) -> Sender {
        let node = self.cluster.node(number);
        let stream = |target| {
            let is_aimed = number == self.victim.get() || self.cluster.random(3) > 0;
            let partition =
                if is_aimed { partition } else { self.cluster.random(PARTITIONS as usize) as u32 };
            Stream::new(target, number, node.clone(), application::key_of(&node, partition))
        };
        let streams = Target::ALL.map(stream).into();

        let http = HttpClient::at(&self.cluster, number);
        Sender { node, before: Metrics::read(&http).await, http, streams }
    }

    /// Injects a fault and then heals it.
    async fn inflict(&self, fault: Fault, partition: u32, victim: &Sender) {
        let cluster = &self.cluster;
        let number = self.victim.get();
        let other_number = (number + 1 + cluster.random(self.nodes.get() - 1)) % self.nodes.get();
        let other = cluster.node(other_number);
        // Some pauses end within the lease, some within the grace, and some after both.
        let pause = MILLI * [300, 1500, 4500][cluster.random(3)];

        match fault {
            Fault::Calm => {}
            Fault::Drain => {
                other.admin().drain_node(victim.node.name().clone(), false).await.unwrap();
            }
            Fault::Rebalance => {
                assert!(other.admin().undrain_node(victim.node.name()).await.unwrap());
                other.admin().rebalance_partitions().await.unwrap();
                until("a partition returns", || self.partition_on(number).is_some()).await;
            }
            Fault::Join => {
                let joiner = cluster.add_node().await;
                self.nodes.set(joiner + 1);
                // The child may be between two instances.
                drop(other.admin().move_child(CHILD).await);
                until("the new node has a partition", || self.partition_on(joiner).is_some()).await;
            }
            Fault::RestartActors => self.restart_actors(&other, partition).await,
            Fault::Freeze => cluster.freeze(number),
            Fault::Split => cluster.split(&[number]),
            Fault::Cut if cluster.random(2) == 0 => cluster.cut(number, other_number),
            Fault::Cut => cluster.cut_one_way(number, other_number),
            Fault::Stop => cluster.stop(number).await,
            Fault::Kill => cluster.kill(number).await,
        }

        if matches!(fault, Fault::Freeze | Fault::Split | Fault::Cut) {
            sleep(pause).await;
            cluster.heal();
        }
        if matches!(fault, Fault::Stop | Fault::Kill) {
            victim.streams.iter().for_each(Stream::end);
            sleep(pause / 3).await;
            cluster.restart(number).await;
        }
    }

    async fn restart_actors(&self, node: &Node, partition: u32) {
        let mut restarts = 0;
        for target in [Target::ALL; 3].into_iter().flatten() {
            let actor = match target {
                Target::Child => ActorId::child(CHILD),
                _ => ActorId::worker(target.kind(), partition),
            };
            // The child may be between two instances.
            restarts += usize::from(node.admin().restart_actor(actor).await.is_ok());
        }
        assert!(restarts > Target::ALL.len(), "only {restarts} restarts");
    }

    async fn check(&self, fault: Fault, senders: &[Sender]) {
        let node = self.cluster.any_node();
        let mut entries = Vec::new();
        for partition in 0..PARTITIONS {
            entries.extend(application::take_entries(&node, &application::key_of(&node, partition)).await);
        }
        let after = join_all(senders.iter().map(|sender| Metrics::read(&sender.http))).await;

        // A child's node counts the casts that it can't return to their sender.
        let orphans_of = |metrics: &Metrics| metrics.dropped(Target::Child, "sender_stopped");
        let orphans_by_node: Vec<usize> = senders
            .iter()
            .zip(&after)
            .map(|(it, after)| orphans_of(after) - orphans_of(&it.before))
            .collect();

        for (number, (sender, after)) in senders.iter().zip(&after).enumerate() {
            for stream in &sender.streams {
                let target = stream.target();
                let outcome = stream.check_order(&entries);
                self.record_traffic(target, &outcome);

                let is_victim = number == self.victim.get();
                let mut counted = Counted::between(&sender.before, after, target);
                if target == Target::Child && matches!(fault, Fault::Stop | Fault::Kill) {
                    let own = orphans_by_node[number];
                    let orphans = if is_victim { orphans_by_node.iter().sum() } else { 0 };
                    counted.lost = counted.lost - own + orphans;
                    counted.all = counted.all - own + orphans;
                }

                let context = format!("{fault:?}, {target:?} from node {number}: {counted:?}, {outcome:?}");
                match fault {
                    // The node's counters and queues were lost with it. So it may lose its last casts, but none in
                    // between.
                    Fault::Kill if is_victim => assert!(outcome.lacks_only_the_end, "{context}"),
                    _ => check_losses(fault, target, is_victim, &outcome, &counted, &context),
                }
            }
        }
    }

    fn record_traffic(&self, target: Target, outcome: &Outcome) {
        let mut traffic = self.traffic.borrow_mut();
        if outcome.local > 0 {
            traffic.insert((target, Traffic::Local));
        }
        if outcome.remote > 0 {
            traffic.insert((target, Traffic::Remote));
        }
        if outcome.local > 0 && outcome.remote > 0 {
            traffic.insert((target, Traffic::Changing));
        }
    }
}

/// The casts of one stream that the metrics call dropped.
#[derive(Debug)]
struct Counted {
    all: usize,
    /// Without those whose handlers have failed. These would hide as many missing ones.
    lost: usize,
}

impl Counted {
    fn between(before: &Metrics, after: &Metrics, target: Target) -> Self {
        Self {
            all: after.dropped(target, "") - before.dropped(target, ""),
            lost: after.lost(target) - before.lost(target),
        }
    }
}

fn check_losses(
    fault: Fault,
    target: Target,
    is_victim: bool,
    outcome: &Outcome,
    counted: &Counted,
    context: &str,
) {
    let missing = outcome.missing.len();
    let failed = outcome.count(Act::Reject) + outcome.count(Act::Panic);
    assert!(missing <= counted.lost, "a missing cast is not counted. {context}");
    // A sender that has stopped doesn't learn of failures.
    if fault == Fault::Stop && is_victim {
        return;
    }
    assert!(missing + failed <= counted.all, "a failed cast is not counted. {context}");
    assert_eq!(outcome.missing_idempotent, 0, "an idempotent cast is missing. {context}");

    let is_orderly = !matches!(fault, Fault::Freeze | Fault::Split | Fault::Cut | Fault::Kill);
    if is_orderly || target == Target::Ledger {
        assert_eq!(missing, 0, "this fault must cost no cast. {context}");
    }
    if fault == Fault::Calm {
        // A panic also drops the replies that its instance has kept.
        let most = failed + outcome.count(Act::KeepReply);
        assert!(counted.all <= most, "a handled cast is counted. {context}");
    }
    if fault == Fault::Kill {
        let most = match target {
            Target::Plain | Target::Mixed => 1,
            Target::Streaming => RUN_LEN_MAX,
            Target::Ledger => 0,
            Target::Child => usize::MAX,
        };
        assert!(counted.lost <= most, "a lost node costs too many casts. {context}");
    }
}
