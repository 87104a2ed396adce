//! Optional moves of partitions spare workers that serve, and a drain removes a pin.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::TryStreamExt;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tumen::cluster::RebalancePolicy;
use tumen::limits::Limit;
use tumen::prelude::*;
use tumen::streams::ReplyStream;
use tumen::testing::{Hook, Injection, TestCluster};
use tumen::{ReplyTo, StreamTo};

use crate::http_client::http;
use crate::{SECOND, assert_fails};

const ONE_CONNECTION: Limit = Limit::concurrent(1);

thread_local! {
    static IS_DATABASE_AWAY: Cell<bool> = const { Cell::new(false) };
    static START_TAKES: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// When the pool of each node has served all that wait for it.
    static POOLS_FREE_AT: RefCell<BTreeMap<String, Instant>> = const { RefCell::new(BTreeMap::new()) };
    static UNFINISHED: Cell<u32> = const { Cell::new(0) };
}

#[derive(Default)]
struct Desk;

#[tumen::worker("desk")]
impl Desk {
    async fn on_start(&mut self, cx: &mut Context<Self>) -> Result<()> {
        let myself = cx.myself();
        cx.spawn("poll", async move {
            myself.stopping().await;
            Ok(())
        })?;
        sleep(START_TAKES.get()).await;
        if IS_DATABASE_AWAY.get() { Err(Error::failed("the database is away")) } else { Ok(()) }
    }

    fn answer_later(&mut self, reply: ReplyTo<()>) {
        tokio::spawn(async move {
            sleep(3 * SECOND).await;
            reply.send(());
        });
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Cart;

#[tumen::entity("cart")]
impl Cart {
    /// The pool of each node serves 25 calls a second.
    #[limit("pool")]
    async fn use_pool(&mut self, cx: &mut EntityContext<Self>) {
        let end = POOLS_FREE_AT.with_borrow_mut(|pools| {
            let free_at = pools.entry(cx.node_handle().name().to_string()).or_insert_with(Instant::now);
            *free_at = Instant::now().max(*free_at) + SECOND / 25;
            *free_at
        });
        UNFINISHED.set(UNFINISHED.get() + 1);
        sleep_until(end).await;
        UNFINISHED.set(UNFINISHED.get() - 1);
    }

    fn touch(&mut self) {}

    fn count(&mut self, cx: &mut EntityContext<Self>, seconds: u32, items: StreamTo<u32>) -> Result<()> {
        cx.spawn("count", async move {
            for second in 0..seconds {
                if timeout(SECOND, items.closed()).await.is_ok() {
                    return Ok(());
                }
                items.send(second).await?;
            }
            items.finish()
        })
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Book;

#[tumen::worker("book", replicated)]
impl Book {
    fn apply(&mut self, (): ()) {}

    fn on_promote(&mut self) {}

    fn read(&mut self, _cx: &mut Context<Self>) {}
}

/// Also returns one key of each partition.
async fn start(nodes: usize, partitions: u32) -> (TestCluster, Vec<String>) {
    let cluster = TestCluster::new(nodes)
        .seed(1)
        .start(move |node| node.partitions(partitions).register::<Desk>())
        .await;
    with_keys(cluster)
}

fn with_keys(cluster: TestCluster) -> (TestCluster, Vec<String>) {
    let node = cluster.node(0);
    let mut keys: Vec<String> = (0..200).map(|number| format!("key-{number}")).collect();
    keys.sort_by_key(|key| node.locate(key).unwrap().id());
    keys.dedup_by_key(|key| node.locate(key.as_str()).unwrap().id());
    (cluster, keys)
}

/// Calls each key once a second, and returns the number of failures.
async fn call(cluster: &TestCluster, keys: &[String], seconds: u32) -> usize {
    let node = &cluster.ready_nodes()[0];
    let calls = keys.iter().flat_map(|key| {
        (0..seconds).map(move |second| async move {
            sleep(second * SECOND).await;
            node.worker::<Desk>(key).answer_later().await
        })
    });
    join_all(calls).await.iter().filter(|reply| reply.is_err()).count()
}

async fn add_node(cluster: &TestCluster) {
    cluster.add_node().await;
    sleep(10 * SECOND).await;
}

fn led_by(cluster: &TestCluster, keys: &[String], node: usize) -> usize {
    keys.iter().filter(|key| cluster.primary_of(key) == node).count()
}

#[tokio::test]
async fn an_outage_costs_one_partition_however_many_nodes_join() {
    // A start that hangs has neither succeeded nor failed.
    for start_takes in [15 * SECOND, Duration::ZERO].into_iter().take(tumen_harness::quick_or_long(1, 2)) {
        let (cluster, keys) = start(3, 12).await;
        IS_DATABASE_AWAY.set(true);
        START_TAKES.set(start_takes);
        tokio::join!(biased; add_node(&cluster), add_node(&cluster));
        assert_eq!(call(&cluster, &keys, 1).await, 1);
        add_node(&cluster).await;
        assert_eq!(call(&cluster, &keys, 1).await, 1);

        IS_DATABASE_AWAY.set(false);
        START_TAKES.set(Duration::ZERO);
        sleep(45 * SECOND).await;
        assert_eq!(call(&cluster, &keys, 1).await, 0);
        assert_eq!([3, 4, 5].map(|node| led_by(&cluster, &keys, node)), [2, 2, 2]);
    }
}

#[tokio::test]
async fn an_outage_costs_one_partition_of_replicated_workers() {
    let cluster = TestCluster::new(3).seed(1).start(|node| node.partitions(16).register::<Book>()).await;
    let (cluster, keys) = with_keys(cluster);
    cluster.inject(Injection::error().kind("book").hook(Hook::Start));
    add_node(&cluster).await;

    let node = cluster.node(0);
    let replies = join_all(keys.iter().map(async |key| node.worker::<Book>(key).read().await)).await;
    assert_eq!(replies.iter().filter(|reply| reply.is_err()).count(), 1);

    cluster.end_failures();
    sleep(60 * SECOND).await;
    assert_eq!(led_by(&cluster, &keys, 3), 4);
}

#[tokio::test]
async fn the_others_follow_the_first_partition_at_once() {
    let (cluster, keys) = start(3, 16).await;
    let begun = Instant::now();
    cluster.add_node().await;
    cluster.settle().await;
    assert_eq!(led_by(&cluster, &keys, 3), 4);
    assert!(begun.elapsed() < 5 * SECOND, "the join took {:?}", begun.elapsed());
}

#[tokio::test]
async fn a_requested_rebalance_returns_after_its_last_move() {
    let is_manual = |node: tumen::Builder| node.rebalance(RebalancePolicy::Manual);
    let cluster = TestCluster::new(3)
        .seed(1)
        .start(move |node| is_manual(node).partitions(16).register::<Desk>())
        .await;
    let (cluster, keys) = with_keys(cluster);
    START_TAKES.set(2 * SECOND);
    cluster.add_node().await;
    cluster.settle().await;
    assert_eq!(led_by(&cluster, &keys, 3), 0);

    cluster.node(0).admin().rebalance_partitions().await.unwrap();
    sleep(SECOND / 10).await;
    assert_eq!(led_by(&cluster, &keys, 3), 4);
}

#[tokio::test]
async fn a_busy_partition_lets_another_go_first() {
    let (cluster, keys) = start(3, 8).await;
    let moves = cluster.node(0).admin().preview(1, Vec::new()).await.unwrap().moves;
    let first = moves.iter().find(|it| it.from[0] != it.to[0]).unwrap().partition.index as usize;
    let join = async {
        add_node(&cluster).await;
        // The next plan may give the new node other partitions in place of the busy one.
        assert_ne!(cluster.primary_of(&keys[first]), 3);
        assert_ne!(led_by(&cluster, &keys, 3), 0);
    };
    let (failures, ()) = tokio::join!(biased; call(&cluster, &keys[first..=first], 15), join);
    assert_eq!(failures, 0);

    sleep(2 * SECOND).await;
    assert_eq!(led_by(&cluster, &keys, 3), 2);
}

/// Opens a stream in each partition, and lets a node join. Returns the number of streams that were aborted.
async fn join_beside_streams(seconds: u32) -> usize {
    let cluster = TestCluster::new(3)
        .seed(1)
        .start(|node| node.partitions(4).register::<Cart>().limit("pool", ONE_CONNECTION))
        .await;
    let (cluster, keys) = with_keys(cluster);
    let node = cluster.node(0);
    let read = async |key: &String| {
        let items = node.entity::<Cart>(key).count(seconds).await.unwrap();
        items.try_collect::<Vec<u32>>().await
    };
    let (streams, ()) = tokio::join!(biased; join_all(keys.iter().map(read)), add_node(&cluster));

    sleep(5 * SECOND).await;
    assert_eq!(led_by(&cluster, &keys, 3), 1);
    streams.iter().filter(|items| items.is_err()).count()
}

#[tokio::test]
async fn a_partition_waits_for_its_streams() {
    assert_eq!(join_beside_streams(80).await, 0);
}

#[tokio::test]
#[ignore = "simulates five minutes: .ci/full runs it"]
async fn a_partition_waits_only_five_minutes_for_its_streams() {
    assert_eq!(join_beside_streams(320).await, 1);
}

/// Starts a cluster with workers and entities.
async fn start_with_carts(partitions: u32) -> (TestCluster, Vec<String>) {
    let setup = move |node: tumen::Builder| {
        node.partitions(partitions).register::<Desk>().register::<Cart>().limit("pool", ONE_CONNECTION)
    };
    with_keys(TestCluster::new(3).seed(1).start(setup).await)
}

async fn open_streams(cluster: &TestCluster, keys: &[String], seconds: u32) -> Vec<ReplyStream<u32>> {
    let node = cluster.node(0);
    join_all(keys.iter().map(async |key| node.entity::<Cart>(key).count(seconds).await.unwrap())).await
}

#[tokio::test]
async fn a_postponed_move_does_not_delay_a_stop() {
    for stop_after in [SECOND, 3 * SECOND] {
        let (cluster, keys) = start_with_carts(12).await;
        let _streams = open_streams(&cluster, &keys, 60).await;
        cluster.add_node().await;
        sleep(stop_after).await;

        let begun = Instant::now();
        cluster.stop(2).await;
        assert!(begun.elapsed() < 2 * SECOND, "the stop took {:?}", begun.elapsed());
    }
}

#[tokio::test]
async fn the_trial_of_a_broken_node_cuts_no_stream() {
    let (cluster, keys) = start_with_carts(4).await;
    let failures = cluster.inject(Injection::error().kind("desk").hook(Hook::Start).node(3));
    cluster.add_node().await;
    sleep(6 * SECOND).await;
    let before = failures.hits();
    assert_ne!(before, 0);

    let streams = open_streams(&cluster, &keys, 15).await;
    for items in join_all(streams.into_iter().map(TryStreamExt::try_collect::<Vec<u32>>)).await {
        assert_eq!(items.unwrap().len(), 15);
    }
    sleep(2 * SECOND).await;
    assert!(failures.hits() > before, "the trial follows the streams");
}

#[tokio::test]
async fn the_check_of_a_release_waits_for_its_first_partition() {
    let (cluster, keys) = start_with_carts(4).await;
    let _streams = open_streams(&cluster, &keys, 12).await;
    cluster.deploy(|node| {
        node.partitions(4).register::<Desk>().register::<Cart>().limit("pool", ONE_CONNECTION)
    });
    let added = cluster.add_node().await;

    let probe = async |seconds: u32| {
        sleep(seconds * SECOND).await;
        http(&cluster, added, "GET /ready?actors=tried", &[], "").await
    };
    probe(1).await;
    let (status, reason) = probe(8).await;
    assert_eq!(status, 503);
    assert!(reason.contains("its first partition has not arrived"), "{reason}");
    assert_eq!(probe(10).await.0, 200);
}

#[tokio::test]
async fn a_partition_stays_while_its_later_replies_overlap() {
    let (cluster, keys) = start(3, 4).await;
    let (failures, ()) = tokio::join!(biased; call(&cluster, &keys, 155), add_node(&cluster));
    assert_eq!(failures, 0);

    sleep(10 * SECOND).await;
    assert_eq!(led_by(&cluster, &keys, 3), 1);
}

#[tokio::test]
async fn a_named_move_waits_only_for_a_minute() {
    let (cluster, keys) = start(3, 1).await;
    let to = (cluster.primary_of(&keys[0]) + 1) % 3;
    let node = cluster.node(to);
    let order = async {
        sleep(SECOND).await;
        node.admin().move_primary_to(node.locate(&keys[0]).unwrap().id(), node.name()).await.unwrap();
        sleep(69 * SECOND).await;
        assert_eq!(cluster.primary_of(&keys[0]), to);
    };
    tokio::join!(biased; call(&cluster, &keys, 70), order);
}

#[tokio::test]
async fn a_drain_ends_the_pins_of_its_node() {
    let (cluster, keys) = start(3, 3).await;
    let node = cluster.node(2);
    let pin =
        async |key: &str| node.admin().move_primary_to(node.locate(key).unwrap().id(), node.name()).await;
    for key in &keys {
        pin(key).await.unwrap();
    }
    sleep(5 * SECOND).await;
    assert_eq!(led_by(&cluster, &keys, 2), 3);

    node.admin().drain().await.unwrap();
    assert_fails(pin(&keys[0]).await, "is drained");
    assert!(node.admin().undrain_node(node.name()).await.unwrap());
    sleep(5 * SECOND).await;
    assert_eq!(led_by(&cluster, &keys, 2), 1);
}

#[tokio::test]
async fn partitions_leave_a_full_pool_quickly_and_kill_no_handler() {
    let cluster = TestCluster::new(3)
        .seed(1)
        .start(|node| node.partitions(6).register::<Cart>().limit("pool", ONE_CONNECTION))
        .await;
    let (cluster, keys) = with_keys(cluster);
    let load = async {
        for nth in 0..=u32::MAX {
            let cart = cluster.node(0).entity::<Cart>(nth.to_string());
            tokio::spawn(async move { cart.use_pool().await });
            sleep(SECOND / 125).await;
        }
    };
    let quick_calls = async {
        for key in keys.iter().cycle() {
            cluster.node(0).entity::<Cart>(key).touch().await.unwrap();
            sleep(SECOND / 10).await;
        }
    };
    let moves = async {
        sleep(25 * SECOND).await;
        let begun = Instant::now();
        cluster.stop(2).await;
        assert!(begun.elapsed() < 6 * SECOND, "the stop took {:?}", begun.elapsed());

        sleep(5 * SECOND).await;
        tokio::join!(biased; cluster.restart(2), sleep(10 * SECOND));
        assert_eq!(led_by(&cluster, &keys, 2), 2);
    };
    tokio::select! {
        biased;
        () = moves => {}
        _ = futures_util::future::join(load, quick_calls) => unreachable!("the calls never end"),
    }

    sleep(20 * SECOND).await;
    assert_eq!(UNFINISHED.get(), 0);
}

/// Pins, faults and operations take turns. After each, a node joins while the database is away.
#[tokio::test]
async fn in_a_storm_each_outage_costs_at_most_one_partition() {
    for seed in tumen_harness::storm_seeds(0, 40) {
        let setup = move |node: tumen::Builder| {
            let node = node.partitions(12).rebalance_by_load(seed % 2 == 0).register::<Desk>();
            if seed % 3 == 0 { node.register::<Book>() } else { node }
        };
        let (cluster, keys) = with_keys(TestCluster::new(3).seed(seed).disks().start(setup).await);
        for _ in 0..tumen_harness::quick_or_long(1, 3) {
            let node = cluster.any_node();
            let partition = node.locate(&keys[cluster.random(keys.len())]).unwrap().id();
            node.admin().move_primary_to(partition, node.name()).await.unwrap();
            cluster.random_fault().await;
            cluster.random_operation().await;
            cluster.settle().await;

            IS_DATABASE_AWAY.set(true);
            add_node(&cluster).await;
            let down = call(&cluster, &keys, 1).await;
            assert!(down <= 1, "seed {seed}: {down} partitions are down");

            IS_DATABASE_AWAY.set(false);
            sleep(40 * SECOND).await;
            assert_eq!(call(&cluster, &keys, 1).await, 0, "seed {seed}");
            let added = *cluster.numbers().last().unwrap();
            assert_ne!(led_by(&cluster, &keys, added), 0, "seed {seed}");
        }
    }
}
