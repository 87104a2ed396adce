//! Optional moves of partitions spare workers that serve, and a drain ends a pin.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tumen::ReplyTo;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::{SECOND, assert_fails};

thread_local! {
    static IS_DATABASE_AWAY: Cell<bool> = const { Cell::new(false) };
    /// When the pool of each node has served all that wait for it.
    static POOLS_FREE_AT: RefCell<BTreeMap<String, Instant>> = const { RefCell::new(BTreeMap::new()) };
    static UNFINISHED: Cell<u32> = const { Cell::new(0) };
}

#[derive(Default)]
struct Desk;

#[tumen::worker("desk")]
impl Desk {
    fn on_start(&mut self) -> Result<()> {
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
    let node = &cluster.node(0);
    let calls = keys.iter().flat_map(|key| {
        (0..seconds).map(move |second| async move {
            sleep(second * SECOND).await;
            node.worker::<Desk>(key).answer_later().await
        })
    });
    join_all(calls).await.iter().filter(|reply| reply.is_err()).count()
}

/// Doesn't wait until the node has its share.
async fn add_node(cluster: &TestCluster) {
    let _ = timeout(15 * SECOND, cluster.add_node()).await;
    sleep(10 * SECOND).await;
}

fn led_by(cluster: &TestCluster, keys: &[String], node: usize) -> usize {
    keys.iter().filter(|key| cluster.primary_of(key) == node).count()
}

#[tokio::test]
async fn no_further_partition_moves_while_a_worker_runs_nowhere() {
    let (cluster, keys) = start(3, 10).await;
    IS_DATABASE_AWAY.set(true);
    for _ in 0..2 {
        add_node(&cluster).await;
        assert_eq!(call(&cluster, &keys, 1).await, 2, "only the share of the first new node is down");
    }

    IS_DATABASE_AWAY.set(false);
    sleep(60 * SECOND).await;
    assert_eq!(call(&cluster, &keys, 1).await, 0);
    assert_eq!([3, 4].map(|node| led_by(&cluster, &keys, node)), [2, 2]);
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
    let cluster = TestCluster::new(3).seed(1).start(|node| node.partitions(6).register::<Cart>()).await;
    let (cluster, keys) = with_keys(cluster);
    let load = async {
        for nth in 0_u32.. {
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
