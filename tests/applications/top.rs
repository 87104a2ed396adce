//! The busiest actors, keys and methods: `Admin::top`, its route, and the metrics.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tumen::Builder;
use tumen::limits::Limit;
use tumen::prelude::*;
use tumen::supervision::{ClusterTop, TopEntry, Trouble};
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::http_client::http;

const TICK: Duration = Duration::from_millis(100);

static POOL: Semaphore = Semaphore::const_new(1);

#[derive(Default, Serialize, Deserialize)]
struct Cart;

#[tumen::entity("cart")]
impl Cart {
    #[http]
    async fn work(&mut self, ms: u64) {
        sleep(Duration::from_millis(ms)).await;
    }

    #[limit("pool")]
    async fn use_pool(&mut self) {
        let _connection = POOL.acquire().await;
        sleep(TICK).await;
    }

    fn look(&self) {}
}

#[derive(Default)]
struct Cache;

#[tumen::worker("cache")]
impl Cache {
    #[http]
    async fn work(&mut self, ms: u64) {
        sleep(Duration::from_millis(ms)).await;
    }
}

#[derive(Default)]
struct Job;

#[tumen::child("job")]
impl Job {
    #[http]
    async fn work(&mut self, ms: u64) {
        sleep(Duration::from_millis(ms)).await;
    }
}

fn shop(node: Builder) -> Builder {
    let node = node.limit("pool", Limit::concurrent(1));
    node.partitions(4).register::<Cart>().register::<Cache>().register::<Job>().shards::<Job>("orders", 2, ())
}

async fn start(nodes: usize) -> TestCluster {
    let cluster = TestCluster::new(nodes).seed(1).start(shop).await;
    cluster.wait_for_shards().await;
    for name in ["a", "b", "c"] {
        cluster.node(0).start_child::<Job>(name, ()).await.unwrap();
    }
    cluster
}

async fn top(cluster: &TestCluster, query: &str) -> ClusterTop {
    serde_json::from_str(&http(cluster, 0, &format!("GET /cluster/top?{query}"), &[], "").await.1).unwrap()
}

#[track_caller]
fn named<'a>(entries: &'a [TopEntry], name: &str) -> &'a TopEntry {
    entries.iter().find(|it| it.name == name).unwrap_or_else(|| panic!("{name} is not among {entries:#?}"))
}

#[track_caller]
fn assert_near(seen: f64, expected: f64) {
    assert!((seen - expected).abs() <= 0.2 * expected, "{seen} is not near {expected}");
}

/// Adds up the samples that begin with this text.
async fn metric(cluster: &TestCluster, node: usize, start: &str) -> f64 {
    let page = http(cluster, node, "GET /metrics", &[], "").await.1;
    let lines = page.lines().filter(|line| line.starts_with(start));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
}

/// Calls each of these actors twice in every tick. Returns the responses.
async fn call_in_pairs(cluster: &TestCluster, paths: &[&str], ticks: u32, ms: u64) -> Vec<(u16, String)> {
    let calls = (0..2 * ticks).flat_map(|nth| {
        paths.iter().map(move |path| async move {
            sleep(nth / 2 * TICK).await;
            http(cluster, 0, &format!("POST /{path}"), &[], &format!(r#"{{"ms":{ms}}}"#)).await
        })
    });
    join_all(calls).await
}

const PATHS: [&str; 6] = [
    "entities/cart/ann/work",
    "workers/cache/tea/work",
    "children/job/orders/work?shard_key=rice",
    "children/job/a/work",
    "children/job/b/work",
    "children/job/c/work",
];

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn calls_to_each_sort_of_actor_are_measured_and_then_forgotten() {
    let cluster = start(3).await;
    call_in_pairs(&cluster, &PATHS, 60, 30).await;

    let seen = top(&cluster, "").await;
    assert_eq!(seen.actors.len(), 6, "{seen:#?}");
    for entry in seen.actors.iter().chain([named(&seen.keys, "tea"), named(&seen.keys, "rice")]) {
        assert_near(entry.per_second, 20.0);
        assert_near(entry.busy, 0.6);
        // The second call of each pair waits for the first.
        assert_near(entry.wait_ms.unwrap(), 15.0);
        assert_near(entry.refused_per_second, 0.0);
    }
    assert_near(seen.methods.iter().map(|it| it.per_second).sum(), 120.0);

    let host = cluster.node(cluster.primary_of("ann"));
    let on_host = top(&cluster, &format!("node={}", host.name())).await;
    assert_eq!(named(&on_host.actors, "ann").kind, "cart");
    assert!(on_host.actors.iter().all(|it| it.node.as_ref() == Some(host.name())));
    assert_eq!(top(&cluster, "kind=job").await.actors.len(), 4);
    assert_eq!(top(&cluster, "limit=2").await.actors.len(), 2);

    sleep(11 * SECOND).await;
    assert_eq!(top(&cluster, "").await.actors, []);
    let total = r#"tumen_actor_messages_total{role="entity",kind="cart",method="cart.work"}"#;
    assert_eq!(metric(&cluster, cluster.primary_of("ann"), total).await, 120.0);
}

#[tokio::test]
async fn casts_count_and_keys_share_the_time_of_their_actor() {
    let cluster = start(2).await;
    let node = cluster.node(0);
    let owner = tumen::shards::index_of("rice", 2);
    let neighbour =
        (0..100).map(|it| it.to_string()).find(|it| tumen::shards::index_of(it, 2) == owner).unwrap();
    for _ in 0..60 {
        for key in ["rice", "rice", &neighbour] {
            node.shard::<Job>("orders", key).cast().work(20).unwrap();
            node.child::<Job>("a").cast().work(20).unwrap();
            node.child::<Job>("b").cast().work(20).unwrap();
            node.worker::<Cache>("tea").cast().work(20).unwrap();
        }
        sleep(TICK).await;
    }

    let seen = top(&cluster, "").await;
    assert_eq!(seen.actors.len(), 4, "{seen:#?}");
    for entry in &seen.actors {
        assert_near(entry.per_second, 30.0);
        assert_near(entry.busy, 0.6);
    }
    assert_near(named(&seen.keys, "tea").busy, 0.6);
    assert_near(named(&seen.keys, "rice").busy, 0.4);
    assert_near(named(&seen.keys, &neighbour).busy, 0.2);
}

#[tokio::test]
async fn a_backlog_of_casts_is_a_wait_and_its_rejections_count_on_any_node() {
    let cluster = start(2).await;
    for node in [cluster.node(0), cluster.node(1)] {
        for _ in 0..50 {
            node.child::<Job>("a").cast().work(100).unwrap();
            node.worker::<Cache>("tea").cast().work(100).unwrap();
        }
    }
    sleep(4 * SECOND).await;
    let seen = top(&cluster, "").await;
    assert_eq!(seen.actors.len(), 2);
    seen.actors.iter().for_each(|it| assert_near(it.wait_ms.unwrap(), 6000.0));

    let sender = cluster.node(1 - cluster.primary_of("tea"));
    while sender.worker::<Cache>("tea").cast().work(0).is_ok() {}
    while sender.child::<Job>("a").cast().work(0).is_ok() {}
    for before in &seen.actors {
        let after = top(&cluster, "").await;
        assert!(named(&after.actors, &before.name).refused_per_second > 0.0, "{after:?}");
        assert_eq!(named(&after.actors, &before.name).node, before.node);
    }
}

#[tokio::test]
async fn a_handler_counts_while_it_runs() {
    let cluster = start(1).await;
    cluster.node(0).child::<Job>("a").cast().work(20_000).unwrap();
    sleep(8 * SECOND).await;
    assert_near(named(&top(&cluster, "").await.actors, "a").busy, 1.0);

    sleep(12 * SECOND + TICK).await;
    assert_near(top(&cluster, "").await.methods[0].busy, 1.0);
    assert_near(metric(&cluster, 0, "tumen_actor_busy_seconds_total").await, 20.0);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_hot_entity_and_a_slow_one_stand_out_among_more_than_the_tables_hold() {
    let cluster = start(1).await;
    let node = cluster.node(0);
    for round in 0..9 {
        let key = |nth| if nth % 10 == 0 { "hot".to_owned() } else { format!("{round}-{nth}") };
        for part in 0..8 {
            let carts: Vec<_> =
                (500 * part..500 * (part + 1)).map(|nth| node.entity::<Cart>(key(nth))).collect();
            try_join_all(carts.iter().map(|cart| cart.look())).await.unwrap();
        }
        node.entity::<Cart>("slow").work(500).await.unwrap();
    }

    assert_eq!(top(&cluster, "").await.actors[0].name, "slow");
    let by_rate = top(&cluster, "sort=rate").await;
    assert_eq!(by_rate.actors[0].name, "hot");
    assert_near(by_rate.actors[0].per_second, 800.0);
    assert_near(metric(&cluster, 0, "tumen_actor_messages_total").await, 36_000.0);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn every_overloaded_actor_is_listed_counted_and_named_in_its_rejections() {
    let cluster = start(1).await;
    let responses = call_in_pairs(&cluster, &PATHS, 120, 200).await;

    let seen = top(&cluster, "sort=refused").await;
    let troubled = cluster.node(0).admin().troubled_actors();
    assert_eq!(seen.actors.len(), 6, "{seen:#?}");
    for actor in &seen.actors {
        assert!(actor.refused_per_second > 1.0, "{actor:?}");
        let listed = troubled.iter().find(|it| it.name == actor.name);
        assert_eq!(listed.map(|it| it.trouble), Some(Trouble::Overloaded), "{actor:?}");
    }
    for actor in ["entity cart/ann", "worker cache of partition-", "child b (kind job)", "child orders"] {
        assert!(responses.iter().any(|(_, text)| text.contains(&format!("in a call to {actor}"))), "{actor}");
    }

    let failed = responses.iter().filter(|(status, _)| *status != 200).count();
    assert_near(metric(&cluster, 0, "tumen_actor_refused_total").await, failed as f64);
    assert_eq!(seen.nodes[0].fullness, Some(0.0), "further nodes wouldn't help these actors");
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_node_is_as_full_as_its_declared_pool() {
    let cluster = start(1).await;
    for _ in 0..60 {
        cluster.node(0).entity::<Cart>("ann").use_pool().await.unwrap();
        sleep(TICK).await;
    }
    assert_near(metric(&cluster, 0, "tumen_node_fullness_ratio").await, 0.5);

    for nth in 0..900 {
        let cart = cluster.node(0).entity::<Cart>(nth.to_string());
        tokio::spawn(async move { cart.use_pool().await });
        sleep(TICK / 3).await;
    }
    assert_near(metric(&cluster, 0, "tumen_node_fullness_ratio").await, 2.0);

    sleep(20 * SECOND).await;
    assert_eq!(top(&cluster, "").await.nodes[0].fullness, Some(0.0));
}

#[tokio::test]
async fn a_node_is_full_while_many_of_its_workers_reject() {
    let cluster = TestCluster::new(1).seed(1).start(|node| node.partitions(6).register::<Cache>()).await;
    for nth in 0..900 {
        let node = cluster.node(0);
        tokio::spawn(async move { node.worker::<Cache>(&nth.to_string()).work(400).await });
        sleep(TICK / 5).await;
    }
    assert_near(metric(&cluster, 0, "tumen_node_fullness_ratio").await, 2.0);
}

#[tokio::test]
async fn silent_nodes_are_named_beside_the_others() {
    let cluster = TestCluster::new(3).seed(1).start(shop).await;
    cluster.crash(2).await;

    let nodes = top(&cluster, "").await.nodes;
    let have_answered: Vec<_> = nodes.iter().map(|it| it.fullness.is_some()).collect();
    assert_eq!(have_answered, [true, true, false]);
    assert!(nodes[2].error.is_some());
}

#[tokio::test]
async fn the_route_needs_a_token_and_valid_parameters() {
    let cluster = TestCluster::new(1)
        .seed(1)
        .start(|node| shop(node).http_token("a-token-of-an-operator").authorize(|_| async { Ok(true) }))
        .await;
    assert_eq!(http(&cluster, 0, "GET /cluster/top", &[], "").await.0, 401);

    let token = [("authorization", "Bearer a-token-of-an-operator")];
    for (query, status) in [("", 200), ("node=nobody", 404), ("sort=size", 400), ("limit=-1", 400)] {
        assert_eq!(
            http(&cluster, 0, &format!("GET /cluster/top?{query}"), &token, "").await.0,
            status,
            "{query}"
        );
    }
}
