//! A query with `#[waits]` returns its first `Some`, or `None` at its deadline.

use std::time::Duration;

use futures_util::future::join;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep};
use tumen::http::{identity, with_identity};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, CallOptions};

use crate::http_client::{HttpClient, http};
use crate::{SECOND, assert_fails};

const LONG: Duration = Duration::from_secs(600);

#[derive(Default, Serialize, Deserialize)]
struct Order {
    step: u32,
    is_cancelled: bool,
}

#[tumen::typed_error]
enum OrderError {
    #[error("cancelled")]
    Cancelled,
}

#[tumen::entity("order")]
impl Order {
    fn go_to(&mut self, step: u32) {
        self.step = step;
    }

    fn fail_at(&mut self, step: u32) -> Result<()> {
        self.step = step;
        Err(Error::rejected("no"))
    }

    fn cancel(&mut self) {
        self.is_cancelled = true;
    }

    fn forget(&mut self, cx: &mut EntityContext<Self>) {
        cx.delete();
    }

    async fn await_own(&mut self, cx: &mut EntityContext<Self>) -> Result<Option<u32>> {
        cx.entity::<Self>(cx.key()).at(99).await
    }

    #[http]
    #[waits]
    #[deadline(Duration::from_secs(20))]
    fn at(&self, step: u32) -> Option<u32> {
        (self.step == step).then_some(step)
    }

    #[waits]
    fn done(&self) -> Result<Option<()>, OrderError> {
        if self.is_cancelled {
            return Err(OrderError::Cancelled);
        }
        Ok((self.step > 0).then_some(()))
    }

    #[waits]
    fn greeting(&self) -> Option<Option<String>> {
        (self.step > 0).then(identity)
    }

    #[waits]
    fn text(&self, len: usize) -> Option<String> {
        (self.step > 0).then(|| "x".repeat(len))
    }
}

fn shop(node: Builder) -> Builder {
    node.partitions(4).register::<Order>()
}

async fn start(seed: u64) -> TestCluster {
    TestCluster::new(3).seed(seed).start(shop).await
}

/// Begins a wait for a step, and lets it reach the primary.
async fn begin(order: &EntityRef<Order>, step: u32) -> JoinHandle<Result<Option<u32>>> {
    let order = order.within(LONG);
    let waiting = tokio::spawn(async move { order.at(step).await });
    sleep(SECOND).await;
    assert!(!waiting.is_finished());
    waiting
}

/// Returns a node that is not the primary of this key, and the key's order through that node.
fn elsewhere(cluster: &TestCluster, key: &str) -> (usize, EntityRef<Order>) {
    let node = (cluster.primary_of(key) + 1) % 3;
    (node, cluster.node(node).entity(key))
}

/// Adds up the series of all nodes whose names begin with this text.
async fn total(cluster: &TestCluster, name: &str) -> f64 {
    let mut total = 0.0;
    for node in cluster.numbers() {
        let (_, metrics) = http(cluster, node, "GET /metrics", &[], "").await;
        let series: Vec<_> = metrics.lines().filter(|line| line.starts_with(name)).collect();
        total +=
            series.iter().map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum::<f64>();
    }
    total
}

#[tokio::test]
async fn a_wait_returns_the_first_committed_result() {
    let cluster = start(1).await;
    let (_, order) = elsewhere(&cluster, "a");
    let waiting = begin(&order, 2).await;
    assert_eq!(cluster.node(0).entities::<Order>().count("").await.unwrap(), 0);

    order.go_to(1).await.unwrap();
    assert_fails(order.fail_at(2).await, "no");
    sleep(SECOND).await;
    assert!(!waiting.is_finished());

    // The second handler ends the state before the reader has heard of it.
    let (first, second) = join(order.go_to(2), order.go_to(3)).await;
    first.and(second).unwrap();
    let committed_at = Instant::now();
    assert_eq!(waiting.await.unwrap().unwrap(), Some(2));
    assert!(committed_at.elapsed() <= Duration::from_millis(5));

    assert_eq!(order.at(3).await.unwrap(), Some(3));
    assert_eq!(order.query(Order::MESSAGES.at(4)).await.unwrap(), None);
    assert!(committed_at.elapsed() < SECOND);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_wait_returns_none_at_its_deadline() {
    let cluster = start(2).await;
    let (_, order) = elsewhere(&cluster, "a");
    let options = CallOptions { within: 9 * SECOND, ..CallOptions::default() };
    let begun = Instant::now();

    assert_eq!(order.done().await.unwrap(), None);
    assert_eq!(begun.elapsed().as_secs(), 5);
    assert_eq!(order.at(1).await.unwrap(), None);
    assert_eq!(begun.elapsed().as_secs(), 5 + 20);
    assert_eq!(order.within(2 * SECOND).at(1).await.unwrap(), None);
    assert_eq!(order.with_options(options).at(1).await.unwrap(), None);
    assert_eq!(begun.elapsed().as_secs(), 5 + 20 + 2 + 9);
}

#[tokio::test]
async fn each_wait_gets_its_own_reply_or_error() {
    let cluster = start(3).await;
    let (_, order) = elsewhere(&cluster, "a");
    let later = async {
        sleep(SECOND).await;
        order.go_to(1).await.unwrap();
    };
    let ann = with_identity("ann", order.greeting()).unwrap();
    let (ann, nobody, done, long, ()) =
        tokio::join!(ann, order.greeting(), order.done(), order.text(3 << 20), later);
    assert_eq!(ann.unwrap(), Some(Some("ann".to_owned())));
    assert_eq!(nobody.unwrap(), Some(None));
    assert_eq!(done.unwrap(), Some(()));
    assert_eq!(long.unwrap().unwrap().len(), 3 << 20);

    let (_, order) = elsewhere(&cluster, "b");
    let later = async {
        sleep(SECOND).await;
        order.cancel().await.unwrap();
    };
    let (done, ()) = join(order.done(), later).await;
    assert!(matches!(done, Err(OrderError::Cancelled)), "{done:?}");
    assert_fails(order.await_own().await, "order/b");
    assert_eq!(cluster.node(0).entity::<Order>("").at(1).await.unwrap_err().code(), "bad_key");
}

#[tokio::test]
async fn a_deletion_ends_a_wait() {
    let cluster = start(4).await;
    let (node, order) = elsewhere(&cluster, "a");
    let existing = cluster.node(node).existing_entity::<Order>("a");
    assert!(matches!(existing.at(2).await, Err(Error::NoSuchEntity)));

    order.go_to(1).await.unwrap();
    let waiting = begin(&order, 2).await;
    let (deleted, created) = join(order.forget(), order.go_to(2)).await;
    deleted.and(created).unwrap();
    assert!(matches!(waiting.await.unwrap(), Err(Error::NoSuchEntity)));

    let waiting = begin(&existing, 3).await;
    cluster.node(0).entities::<Order>().delete("a").await.unwrap();
    assert!(matches!(waiting.await.unwrap(), Err(Error::NoSuchEntity)));
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_wait_that_was_cut_off_learns_of_a_result_and_of_a_deletion() {
    let cluster = start(5).await;
    let orders = ["kept", "deleted"].map(|key| cluster.node(0).entity::<Order>(key));
    for order in &orders {
        order.go_to(1).await.unwrap();
    }
    let kept = begin(&orders[0], 2).await;
    let deleted = begin(&orders[1], 2).await;
    let hopeless = orders[0].within(15 * SECOND);
    let hopeless = tokio::spawn(async move { hopeless.at(7).await });
    sleep(SECOND).await;

    cluster.split(&[0]);
    sleep(20 * SECOND).await;
    cluster.node(1).entity::<Order>("kept").go_to(2).await.unwrap();
    cluster.node(1).entity::<Order>("deleted").forget().await.unwrap();
    // A node that can't ask doesn't say "not yet".
    assert_eq!(hopeless.await.unwrap().unwrap_err().code(), "no_quorum");
    assert_eq!(orders[0].within(LONG).at(2).await.unwrap_err().code(), "no_quorum");

    cluster.heal();
    assert_eq!(kept.await.unwrap().unwrap(), Some(2));
    assert!(matches!(deleted.await.unwrap(), Err(Error::NoSuchEntity)));
}

#[tokio::test]
async fn a_wait_continues_through_a_move_and_a_failover() {
    let cluster = start(6).await;
    let (node, order) = elsewhere(&cluster, "a");
    order.go_to(1).await.unwrap();
    let waiting = begin(&order, 2).await;
    let others = [(node + 1) % 3, (node + 2) % 3];

    // The primary is one of these in at least the first round.
    for other in others.into_iter().rev() {
        cluster.stop(other).await;
        cluster.restart(other).await;
        cluster.settle().await;
    }
    assert!(!waiting.is_finished());
    order.go_to(2).await.unwrap();
    assert_eq!(waiting.await.unwrap().unwrap(), Some(2));

    let (_, order) = elsewhere(&cluster, "a");
    let waiting = begin(&order, 3).await;
    cluster.freeze(cluster.primary_of("a"));
    order.within(LONG).go_to(3).await.unwrap();
    let committed_at = Instant::now();
    assert_eq!(waiting.await.unwrap().unwrap(), Some(3));
    assert!(committed_at.elapsed() < SECOND, "{:?}", committed_at.elapsed());
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn waits_are_neither_failures_nor_load() {
    let cluster = start(7).await;
    let (_, order) = elsewhere(&cluster, "a");
    order.go_to(1).await.unwrap();
    let calls_before = total(&cluster, "tumen_call_seconds_count").await;

    let mut waits = JoinSet::new();
    for nth in 0..1000 {
        let order = order.within(20 * SECOND + nth * SECOND / 100);
        waits.spawn(async move { order.at(2).await });
    }
    sleep(10 * SECOND).await;
    assert_eq!(total(&cluster, "tumen_waits ").await, 1000.0);
    // A queue with these waits would shed this call.
    order.within(SECOND / 20).go_to(3).await.unwrap();

    while let Some(ended) = waits.join_next().await {
        assert_eq!(ended.unwrap().unwrap(), None);
        for node in cluster.ready_nodes() {
            assert_eq!(node.health().reasons, []);
        }
    }
    sleep(5 * SECOND).await;
    assert_eq!(cluster.node(0).health().reasons, []);
    assert_eq!(total(&cluster, "tumen_call_seconds_count").await, calls_before + 1.0);
    assert_eq!(total(&cluster, "tumen_waits ").await, 0.0);
    assert_eq!(total(&cluster, r#"tumen_capacity_used_ratio{limit="waits"}"#).await, 0.0);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn an_entity_rejects_too_many_different_waits() {
    let cluster = TestCluster::new(1).seed(8).start(shop).await;
    let order = cluster.node(0).entity::<Order>("a").within(LONG);
    let mut waits = JoinSet::new();
    for step in 1..=4096 {
        let order = order.clone();
        waits.spawn(async move { order.at(step).await });
    }
    sleep(SECOND).await;

    assert_eq!(order.at(5000).await.unwrap_err().code(), "overloaded");
    assert_eq!(order.within(SECOND).at(1).await.unwrap(), None);
    assert_eq!(cluster.node(0).entity::<Order>("b").at(1).await.unwrap(), None);
    waits.shutdown().await;
    sleep(5 * SECOND).await;
    assert_eq!(order.within(SECOND).at(5000).await.unwrap(), None);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_route_answers_202_until_there_is_a_result() {
    let cluster = start(10).await;
    let (node, order) = elsewhere(&cluster, "a");
    let client = HttpClient::at(&cluster, node);
    let ask = |step: u32| client.send("POST /entities/order/a/at", format!(r#"{{"step":{step}}}"#));
    let not_yet = (202, "null".to_owned());

    let begun = Instant::now();
    assert_eq!(ask(1).await, not_yet);
    assert_eq!(begun.elapsed().as_secs(), 20);
    assert_eq!(client.send("POST /entities/order/a/at/if-exists", r#"{"step":1}"#).await.0, 404);

    let later = async {
        sleep(SECOND).await;
        order.go_to(1).await.unwrap();
    };
    assert_eq!(join(ask(1), later).await.0, (200, "1".to_owned()));
    let later = async {
        sleep(SECOND).await;
        order.forget().await.unwrap();
    };
    assert_eq!(join(ask(2), later).await.0.0, 404);

    // Only the first of these two requests counts with its duration.
    client.send("GET /metrics", "").await;
    let (_, metrics) = client.send("GET /metrics", "").await;
    let counts = metrics.lines().filter(|line| line.starts_with("tumen_http_request_seconds_count"));
    assert_eq!(counts.map(|line| line.rsplit(' ').next().unwrap().parse::<u32>().unwrap()).sum::<u32>(), 1);

    let (_, description) = client.send("GET /openapi.json", "").await;
    let description: serde_json::Value = serde_json::from_str(&description).unwrap();
    let responses = &description["paths"]["/entities/order/{key}/at"]["post"]["responses"];
    assert_eq!(responses["202"]["content"]["application/json"]["schema"]["type"], "null");

    let in_rust = begin(&order, 1).await;
    let stop = async {
        sleep(SECOND).await;
        cluster.stop(node).await;
    };
    assert_eq!(join(ask(1), stop).await.0, not_yet);
    assert!(matches!(in_rust.await.unwrap(), Err(Error::Stopped)));
    assert_eq!(ask(1).await.0, 503);
}
