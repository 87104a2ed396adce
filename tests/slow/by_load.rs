//! Children, shards and primaries follow their load, or an operator's order.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};
use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen_core::PartitionId;

use crate::{SECOND, assert_fails};

/// A node serves 20 calls a second.
const QUERY: Duration = Duration::from_millis(50);
const KEYS: usize = 24;

thread_local! {
    static FREE_AT: RefCell<BTreeMap<String, Instant>> = RefCell::default();
    static BROKEN_NODE: RefCell<String> = RefCell::default();
}

async fn query(node: String) {
    let done_at = FREE_AT.with_borrow_mut(|all| {
        let at = all.entry(node).or_insert_with(Instant::now);
        *at = Instant::now().max(*at) + QUERY;
        *at
    });
    sleep_until(done_at).await;
}

struct Tenant;

#[tumen::child("tenant")]
impl Tenant {
    fn start(_: (), cx: &mut ChildContext<Self>) -> Result<Self> {
        if BROKEN_NODE.with_borrow(|broken| broken == cx.node().as_str()) {
            return Err(Error::failed("no database"));
        }
        Ok(Self)
    }

    async fn work(&mut self, cx: &mut ChildContext<Self>) {
        query(cx.node().to_string()).await;
    }

    async fn ask_slow_service(&mut self) {
        sleep(SECOND / 2).await;
    }
}

thread_local! {
    static HEAVY: RefCell<Vec<String>> = RefCell::default();
}

struct Consumer;

#[tumen::child("consumer")]
impl Consumer {
    fn start(_: (), cx: &mut ChildContext<Self>) -> Result<Self> {
        cx.spawn("consume", std::future::pending::<Result<()>>())?;
        cx.timer("report").every(SECOND).report()?;
        Ok(Self)
    }

    fn report(&mut self, cx: &mut ChildContext<Self>) {
        let is_heavy = HEAVY.with_borrow(|heavy| heavy.contains(&cx.name().to_string()));
        cx.report_load(if is_heavy { 0.8 } else { f64::NAN });
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Account(u64);

#[tumen::entity("account")]
impl Account {
    async fn work(&mut self, cx: &mut EntityContext<Self>) -> u64 {
        query(cx.node_handle().name().to_string()).await;
        self.0 += 1;
        self.0
    }
}

#[derive(Clone, Copy)]
enum Actors {
    Children,
    Entities,
}

fn setup(node: Builder) -> Builder {
    let node = node.partitions(24).replication(2).rebalance_children_after(SECOND).rebalance_by_load(true);
    node.register::<Tenant>().register::<Account>().register::<Consumer>()
}

/// The names need escapes when they are printed.
fn key(number: usize) -> String {
    format!("k\"ü-{number}")
}

async fn start(setup: fn(Builder) -> Builder) -> TestCluster {
    FREE_AT.take();
    BROKEN_NODE.take();
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    for number in 0..KEYS {
        cluster.node(0).spawn_child::<Tenant>(key(number), ()).await.unwrap();
    }
    cluster.node(0).admin().rebalance_children().await.unwrap();
    sleep(2 * SECOND).await;
    cluster
}

fn host(cluster: &TestCluster, name: &str) -> usize {
    let node = cluster.node(0);
    let found = node
        .lookup(name)
        .ok()
        .flatten()
        .unwrap_or_else(|| panic!("{name} does not run: {:?}", node.health().reasons));
    cluster.number_of(&found.node.node)
}

fn places(cluster: &TestCluster, actors: Actors) -> Vec<usize> {
    let place = |key: String| match actors {
        Actors::Children => host(cluster, &key),
        Actors::Entities => cluster.primary_of(key),
    };
    (0..KEYS).map(key).map(place).collect()
}

/// Returns keys on the second node, each of another partition.
fn neighbours(cluster: &TestCluster, actors: Actors, count: usize) -> Vec<usize> {
    let places = places(cluster, actors);
    let keys = (0..KEYS).filter(|number| places[*number] == 1);
    let by_partition: BTreeMap<_, _> = keys.map(|number| (partition(cluster, number), number)).collect();
    by_partition.into_values().collect::<Vec<_>>()[..count].to_vec()
}

fn partition(cluster: &TestCluster, number: usize) -> PartitionId {
    cluster.node(0).partition_for_key(key(number)).unwrap().id
}

/// Calls the keys in turn. Returns the number of calls that have failed so far.
async fn call(cluster: &TestCluster, actors: Actors, keys: &[usize], rate: u32, seconds: u32) -> usize {
    let failed = Arc::new(AtomicUsize::new(0));
    for key in keys.iter().copied().map(key).cycle().take((rate * seconds) as usize) {
        let node = cluster.node(0);
        let failed = Arc::clone(&failed);
        tokio::spawn(async move {
            let result = match actors {
                Actors::Children => node.child::<Tenant>(key).work().await,
                Actors::Entities => node.entity::<Account>(&key).work().await.map(drop),
            };
            failed.fetch_add(result.is_err().into(), Ordering::Relaxed);
        });
        sleep(SECOND / rate).await;
    }
    failed.load(Ordering::Relaxed)
}

async fn check_relief(actors: Actors) {
    let cluster = start(setup).await;
    let hot = neighbours(&cluster, actors, 3);
    let before = places(&cluster, actors);
    assert_ne!(call(&cluster, actors, &hot, 36, 35).await, 0);

    let after = places(&cluster, actors);
    let mut hosts: Vec<usize> = hot.iter().map(|number| after[*number]).collect();
    hosts.sort_unstable();
    assert_eq!(hosts, [0, 1, 2]);
    for moved in (0..KEYS).filter(|number| before[*number] != after[*number]) {
        assert!(
            hot.iter().any(|hot| partition(&cluster, *hot) == partition(&cluster, moved)),
            "{moved} was idle"
        );
    }

    cluster.node(0).admin().rebalance_partitions().await.unwrap();
    cluster.node(0).admin().rebalance_children().await.unwrap();
    assert_eq!(call(&cluster, actors, &hot, 36, 25).await, 0);
    assert_eq!(places(&cluster, actors), after);
    cluster.settle().await;
}

#[tokio::test]
async fn children_leave_a_full_node_and_stay_away() {
    check_relief(Actors::Children).await;
}

#[tokio::test]
async fn primaries_leave_a_full_node_and_stay_away() {
    check_relief(Actors::Entities).await;
}

#[tokio::test]
async fn room_to_spare_and_a_burst_move_nothing() {
    let cluster = start(setup).await;
    let hot = neighbours(&cluster, Actors::Children, 3);
    let before = places(&cluster, Actors::Children);
    for (rate, seconds) in [(12, 25), (40, 2), (6, 20)] {
        call(&cluster, Actors::Children, &hot, rate, seconds).await;
    }
    assert_eq!(places(&cluster, Actors::Children), before);
}

#[tokio::test]
async fn a_child_that_waits_for_a_slow_service_displaces_no_neighbour() {
    let cluster = start(setup).await;
    let keys = neighbours(&cluster, Actors::Children, 4);
    let before = places(&cluster, Actors::Children);
    let overload = async {
        for _ in 0..18 * 35 {
            let slow = cluster.node(0).child::<Tenant>(key(keys[0]));
            tokio::spawn(async move { drop(slow.ask_slow_service().await) });
            sleep(SECOND / 18).await;
        }
    };
    tokio::join!(biased; overload, call(&cluster, Actors::Children, &keys[1..], 12, 35));
    assert_eq!(places(&cluster, Actors::Children), before);

    // Its neighbours have a load of 0.6.
    let balance = cluster.node(2).admin().load_balance().await.unwrap();
    assert!((1.4..1.8).contains(&balance.nodes[cluster.node(1).name().as_str()]), "{balance:?}");
    assert!(!balance.is_pressed, "{balance:?}");
}

#[tokio::test]
async fn without_the_setting_only_the_preview_has_moves() {
    let cluster = start(|node| setup(node).rebalance_by_load(false)).await;
    let hot = neighbours(&cluster, Actors::Children, 3);
    let before = places(&cluster, Actors::Children);
    call(&cluster, Actors::Children, &hot, 36, 30).await;

    let preview = cluster.node(2).admin().preview_rebalance().await.unwrap();
    assert_eq!(preview.moves.len(), 2, "{preview:?}");
    assert!(preview.moves[0].reason.starts_with("load"), "{preview:?}");
    assert_eq!(places(&cluster, Actors::Children), before);
}

#[tokio::test]
async fn a_crowded_node_counts_its_demand_and_not_its_waits() {
    let cluster = start(|node| setup(node).rebalance_by_load(false)).await;
    let places = places(&cluster, Actors::Children);
    let [quiet, crowded] = [0, 1].map(|node| (0..KEYS).filter(|it| places[*it] == node).collect::<Vec<_>>());
    tokio::join!(
        call(&cluster, Actors::Children, &quiet, 10, 25),
        call(&cluster, Actors::Children, &crowded, 40, 25)
    );

    // The node serves half of its calls, and eight handlers run all the time.
    let balance = cluster.node(2).admin().load_balance().await.unwrap();
    assert!((1.7..2.4).contains(&balance.nodes[cluster.node(1).name().as_str()]), "{balance:?}");
}

#[tokio::test]
async fn a_hot_key_stays_and_is_named() {
    let cluster = start(setup).await;
    let keys = neighbours(&cluster, Actors::Entities, 2);
    let mostly_hot = [keys[0], keys[0], keys[0], keys[1]];
    // Only another node shows that the neighbour's handlers could be quicker.
    let elsewhere = [places(&cluster, Actors::Entities).iter().position(|node| *node == 0).unwrap()];
    tokio::join!(
        call(&cluster, Actors::Entities, &mostly_hot, 36, 40),
        call(&cluster, Actors::Entities, &elsewhere, 1, 40)
    );
    assert_eq!(cluster.primary_of(key(keys[0])), 1);
    assert_ne!(cluster.primary_of(key(keys[1])), 1);

    let hot = cluster.node(2).admin().load_balance().await.unwrap().hot_keys;
    let subjects: Vec<_> = hot.into_iter().map(|it| it.subject).collect();
    assert_eq!(subjects, [format!("entity account/{}", key(keys[0]))]);
}

#[tokio::test]
async fn a_hot_child_on_each_node_is_named() {
    let cluster = start(setup).await;
    let places = places(&cluster, Actors::Children);
    let hot = [0, 1, 2].map(|node| places.iter().position(|it| *it == node).unwrap());
    call(&cluster, Actors::Children, &hot, 75, 12).await;

    let balance = cluster.node(2).admin().load_balance().await.unwrap();
    assert_eq!(balance.hot_keys.len(), 3, "{balance:?}");
    assert_eq!(balance.moves, []);
}

#[tokio::test]
async fn the_preview_lists_a_child_once_and_knows_a_broken_node() {
    let cluster = start(|node| node.partitions(1).register::<Tenant>()).await;
    BROKEN_NODE.set("node-3".to_owned());
    cluster.add_node().await;
    sleep(SECOND).await;
    let halted = cluster.node(0).admin().rebalance_children().await.unwrap_err();
    assert!(halted.to_string().contains("children of the kind tenant do not start on node-3"), "{halted}");

    let places = places(&cluster, Actors::Children);
    let hot: Vec<_> = (0..KEYS).filter(|it| places[*it] == 1).collect();
    call(&cluster, Actors::Children, &hot, 24, 12).await;

    let moves = cluster.node(0).admin().preview_rebalance().await.unwrap().moves;
    assert!(moves.iter().any(|it| it.reason.contains("; or to node-3 by count")), "{moves:#?}");
    for planned in &moves {
        assert_eq!(moves.iter().filter(|it| it.subject == planned.subject).count(), 1);
        if planned.to == "node-3" {
            assert!(
                planned.load.is_none() && planned.reason.ends_with("fails to start there"),
                "{planned:?}"
            );
        }
    }
}

fn shards(cluster: &TestCluster) -> Vec<(String, usize)> {
    let set = tumen_core::names::Name::new("orders").unwrap();
    let names = (0..9).map(|index| tumen_core::names::children::shards::name_of(&set, index).to_string());
    names.map(|name| (name.clone(), host(cluster, &name))).collect()
}

#[tokio::test]
async fn shards_follow_the_load_that_they_report() {
    let cluster = start(|node| setup(node).shards::<Consumer>("orders", 9, ())).await;
    let heavy: Vec<_> =
        shards(&cluster).into_iter().filter(|(_, node)| *node == 1).map(|(name, _)| name).collect();
    HEAVY.set(heavy.clone());
    sleep(45 * SECOND).await;

    let mut hosts: Vec<_> = heavy.iter().map(|name| host(&cluster, name)).collect();
    hosts.sort_unstable();
    assert_eq!(hosts, [0, 1, 2]);
    assert_eq!(shards(&cluster).iter().filter(|(_, node)| *node == 1).count(), 1);
}

#[tokio::test]
async fn pinned_shards_stay_until_a_drain() {
    let cluster = start(|node| setup(node).shards::<Consumer>("orders", 9, ())).await;
    for (name, _) in shards(&cluster) {
        cluster.node(0).admin().move_child_to(name, cluster.node(2).name()).await.unwrap();
    }
    sleep(15 * SECOND).await;
    assert_eq!(shards(&cluster).iter().filter(|(_, node)| *node == 2).count(), 9);

    cluster.node(2).admin().drain().await.unwrap();
    sleep(15 * SECOND).await;
    assert_eq!(shards(&cluster).iter().filter(|(_, node)| *node == 2).count(), 0);
    let refused = cluster.node(0).admin().move_child_to(key(0), cluster.node(2).name()).await;
    assert_fails(refused, "takes no children");
}

#[tokio::test]
async fn pinned_primaries_keep_their_data_and_their_zones() {
    for (replication, rebalance) in [(1, "auto"), (2, "auto"), (2, "manual")] {
        let zoned = TestCluster::new(4).seed(2).zone(0, "a").zone(1, "b").zone(2, "a").zone(3, "b");
        let cluster =
            zoned.start(move |node| setup(node).replication(replication).set("rebalance", rebalance)).await;
        let node = cluster.node(0);
        node.admin().rebalance_partitions().await.unwrap();
        cluster.settle().await;

        let id = partition(&cluster, 0);
        let others =
            || (0..KEYS).filter(|it| partition(&cluster, *it) != id).map(|it| cluster.primary_of(key(it)));
        let before: Vec<_> = others().collect();
        for (count, to) in (1..).zip([3, 0, 1, 2]) {
            node.admin().move_primary_to(id, cluster.node(to).name()).await.unwrap();
            sleep(4 * SECOND).await;
            assert_eq!(cluster.primary_of(key(0)), to);
            assert_eq!(node.entity::<Account>(&key(0)).work().await.unwrap(), count);

            let replicas = node.partition_for_key(key(0)).unwrap().replica_nodes;
            let zones: Vec<_> = replicas.iter().map(|it| cluster.number_of(it) % 2).collect();
            assert_eq!(zones, vec![1 - to % 2; replication as usize - 1]);
        }
        assert_eq!(others().collect::<Vec<_>>(), before, "{replication} replicas, {rebalance}");
    }
}

#[tokio::test]
async fn pins_outlast_the_leader_and_end_on_request() {
    let cluster = start(setup).await;
    let leader = cluster.number_of(&cluster.node(0).snapshot().unwrap().leader);
    let to = (leader + 1) % 3;
    let node = cluster.node(to);
    for number in 0..KEYS {
        node.admin().move_primary_to(partition(&cluster, number), node.name()).await.unwrap();
        node.admin().move_child_to(key(number), node.name()).await.unwrap();
    }
    sleep(5 * SECOND).await;
    cluster.crash(leader).await;
    cluster.restart(leader).await;
    cluster.add_node().await;
    cluster.settle().await;
    sleep(10 * SECOND).await;
    let version = node.admin().current_epoch();
    sleep(10 * SECOND).await;
    assert_eq!(node.admin().current_epoch(), version);
    assert_eq!(places(&cluster, Actors::Children), [to; KEYS]);
    assert_eq!(places(&cluster, Actors::Entities), [to; KEYS]);

    assert!(node.admin().unpin_all().await.unwrap());
    sleep(15 * SECOND).await;
    assert_eq!(node.admin().preview_rebalance().await.unwrap().moves, []);
    assert_ne!(places(&cluster, Actors::Children), [to; KEYS]);
    assert_ne!(places(&cluster, Actors::Entities), [to; KEYS]);
}
