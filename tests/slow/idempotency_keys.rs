//! Idempotency keys of entities, replicated workers and kv, through the Rust API and HTTP.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::join_all;
use tumen::health::Status;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, CallOptions, IdempotencyKey};

use crate::http_client::http;
use crate::{SECOND, assert_fails};

const REUSED: &str = "choose another key";

/// Counts the messages that it has carried out. It is registered as an entity and as a worker.
#[derive(Default, Serialize, Deserialize)]
struct Till(u64);

impl Entity for Till {
    const KIND: &'static str = "till";
}

impl Worker for Till {
    const KIND: &'static str = "tills";
}

impl Replicated for Till {
    type Change = ();

    fn apply(&mut self, (): ()) {
        self.0 += 1;
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Order {
    items: HashMap<String, Vec<HashSet<u32>>>,
    steps: Vec<u8>,
}

/// The next version of [`Order`].
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct NextOrder {
    channel: String,
    items: HashMap<String, Vec<HashSet<u32>>>,
    steps: Vec<u8>,
}

/// Has another value each time that it is read from `{}`.
#[derive(Serialize, Deserialize)]
struct Stamp {
    #[serde(default = "next_stamp")]
    at: u64,
}

fn next_stamp() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Two versions that cannot read each other.
#[derive(Serialize, Deserialize)]
enum Pay {
    Cash,
}

#[derive(Serialize, Deserialize)]
enum NextPay {
    Cash,
    Card,
}

#[derive(Serialize, Deserialize)]
struct Refund;

macro_rules! counted {
    ($($message:ident $name:literal)*) => {$(
        impl Message for $message {
            type Reply = u64;

            fn name() -> &'static str {
                $name
            }
        }

        impl EntityHandler<$message> for Till {
            async fn handle(&mut self, _: $message, _: &mut EntityContext<Self>) -> Result<u64> {
                self.0 += 1;
                Ok(self.0)
            }
        }

        impl Handle<$message> for Till {
            async fn handle(&mut self, _: $message, cx: &mut Context<Self>) -> Result<u64> {
                cx.commit(self, ())?;
                Ok(self.0)
            }
        }
    )*};
}
counted!(Order "order" NextOrder "order" Stamp "stamp" Pay "pay" NextPay "pay" Refund "refund");

messages! {
    Slow -> u64;
    Receipt(usize) -> String;
    Need(u64) -> ();
}

impl EntityHandler<Slow> for Till {
    async fn handle(&mut self, _: Slow, _: &mut EntityContext<Self>) -> Result<u64> {
        tokio::time::sleep(SECOND / 2).await;
        self.0 += 1;
        Ok(self.0)
    }
}

impl EntityHandler<Receipt> for Till {
    async fn handle(&mut self, Receipt(len): Receipt, _: &mut EntityContext<Self>) -> Result<String> {
        Ok("x".repeat(len))
    }
}

impl EntityHandler<Need> for Till {
    async fn handle(&mut self, Need(least): Need, _: &mut EntityContext<Self>) -> Result<()> {
        if self.0 < least { Err(Error::rejected("too little")) } else { Ok(()) }
    }
}

impl Handle<Need> for Till {
    async fn handle(&mut self, Need(least): Need, _: &mut Context<Self>) -> Result<()> {
        if self.0 < least { Err(Error::rejected("too little")) } else { Ok(()) }
    }
}

/// All keys share the one partition.
fn first(node: Builder) -> Builder {
    node.partitions(1)
        .kv()
        .entity::<Till>(|e| {
            let e = e
                .handles_http::<Order>("order")
                .extra_fields()
                .handles_http::<Stamp>("stamp")
                .handles::<Pay>();
            e.handles::<Slow>().handles::<Receipt>().handles::<Need>()
        })
        .replicated::<Till>(|w| {
            w.handles_http::<Order>("order")
                .extra_fields()
                .handles_http::<Stamp>("stamp")
                .handles::<Pay>()
                .handles::<Need>()
        })
}

fn next(node: Builder) -> Builder {
    node.partitions(1)
        .kv()
        .entity::<Till>(|e| e.handles_http::<NextOrder>("order").handles::<NextPay>().handles::<Refund>())
        .replicated::<Till>(|w| w.handles_http::<NextOrder>("order").handles::<NextPay>().handles::<Refund>())
}

fn keyed(key: &str) -> CallOptions {
    CallOptions { idempotency_key: Some(IdempotencyKey::new(key).unwrap()), ..CallOptions::default() }
}

fn order(steps: &[u8]) -> Order {
    let items = (0..4).map(|item| (format!("item-{item}"), vec![(item..item + 6).collect()])).collect();
    Order { items, steps: steps.to_vec() }
}

fn next_order(steps: &[u8]) -> NextOrder {
    let Order { items, steps } = order(steps);
    NextOrder { channel: "web".into(), items, steps }
}

/// Sends a message to the entity `ann` and to the worker, with the same idempotency key. Both must answer alike.
async fn both<M: Message<Reply = u64>>(node: &Node, key: &str, message: impl Fn() -> M) -> Result<u64>
where
    Till: EntityHandler<M>,
{
    let entity = node.entity::<Till>("ann").call_with(message(), keyed(key)).await;
    let worker = node.call_with("ann", message(), keyed(key)).await;
    assert_eq!(
        entity.as_ref().map_err(Error::code),
        worker.as_ref().map_err(Error::code),
        "{entity:?}, {worker:?}"
    );
    entity
}

/// The same over HTTP.
async fn post(cluster: &TestCluster, node: usize, name: &str, key: &str, json: &str) -> (u16, String) {
    let headers = [("idempotency-key", key)];
    let entity = http(cluster, node, &format!("POST /entities/till/ann/{name}"), &headers, json).await;
    assert_eq!(entity, http(cluster, node, &format!("POST /workers/tills/ann/{name}"), &headers, json).await);
    entity
}

#[tokio::test]
async fn a_retry_with_maps_and_sets_gets_the_first_reply_and_another_message_is_rejected() {
    let cluster = TestCluster::new(3).seed(1).start(first).await;
    let json = r#"{"items": {"a": [[1, 2, 3, 4]], "b": [], "c": [[5, 6], [7, 8]], "d": []}}"#;
    let reordered =
        r#"{"steps": [], "items": {"d": [], "c": [[6, 5], [8, 7]], "b": [], "a": [[4, 3, 2, 1]]}}"#;
    for node in (0..12).map(|attempt| attempt % 3) {
        assert_eq!(both(&cluster.node(node), "rust", || order(&[1, 2])).await.unwrap(), 1);
        assert_eq!(post(&cluster, node, "order", "http", json).await, (200, "2".into()));
        assert_eq!(post(&cluster, node, "order", "http", reordered).await, (200, "2".into()));
        assert_eq!(post(&cluster, node, "stamp", "stamp", "{}").await, (200, "3".into()));
    }
    cluster.crash(cluster.primary_of("ann")).await;
    cluster.settle().await;
    let node = cluster.any_node();
    assert_eq!(both(&node, "rust", || order(&[1, 2])).await.unwrap(), 1);
    assert_fails(both(&node, "rust", || order(&[2, 1])).await, REUSED);
    assert_fails(both(&node, "rust", || Pay::Cash).await, REUSED);
    let swapped = json.replace("[[5, 6], [7, 8]]", "[[7, 8], [5, 6]]");
    let (status, reason) = post(&cluster, cluster.number_of(node.name()), "order", "http", &swapped).await;
    assert!(status == 422 && reason.contains(REUSED), "{status} {reason}");
    assert_eq!(both(&node, "last", || Pay::Cash).await.unwrap(), 4, "nothing ran twice");
}

#[tokio::test]
async fn a_retry_gets_the_first_reply_after_a_deploy_has_added_a_field_or_taken_it_back() {
    let cluster = TestCluster::new(3).seed(2).start(first).await;
    let json = r#"{"steps": [1], "channel": "app"}"#;
    assert_eq!(both(&cluster.node(0), "old", || order(&[1])).await.unwrap(), 1);
    assert_eq!(post(&cluster, 0, "order", "http", json).await, (200, "2".into()));
    cluster.deploy(next);
    cluster.rolling_restart().await;
    assert_eq!(both(&cluster.node(1), "old", || next_order(&[1])).await.unwrap(), 1);
    assert_eq!(post(&cluster, 1, "order", "http", json).await, (200, "2".into()));
    assert_fails(both(&cluster.node(1), "old", || next_order(&[2])).await, REUSED);
    assert_eq!(both(&cluster.node(1), "new", || next_order(&[1])).await.unwrap(), 3);
    let other_channel = || NextOrder { channel: "app".into(), ..next_order(&[1]) };
    assert_fails(both(&cluster.node(1), "new", other_channel).await, REUSED);
    cluster.deploy(first);
    cluster.rolling_restart().await;
    assert_eq!(both(&cluster.node(2), "new", || order(&[1])).await.unwrap(), 3);
    assert_eq!(both(&cluster.node(2), "last", || Pay::Cash).await.unwrap(), 4, "nothing ran twice");
}

#[tokio::test]
async fn rejections_of_the_runtime_are_not_stored_and_those_of_a_handler_are() {
    let cluster = TestCluster::new(3).seed(3).start(first).await;
    let node = cluster.node(0);
    let need = async || {
        assert_fails(node.entity::<Till>("ann").call_with(Need(1), keyed("need")).await, "too little");
        assert_fails(node.call_with("ann", Need(1), keyed("need")).await, "too little");
    };
    need().await;
    assert_eq!(both(&node, "cash", || Pay::Cash).await.unwrap(), 1);
    need().await;
    assert_eq!(both(&node, "refund", || Refund).await.unwrap_err().code(), "rejected");
    assert_fails(both(&node, "card", || NextPay::Card).await, "cannot be read");
    cluster.deploy(next);
    cluster.rolling_restart().await;
    for _ in 0..2 {
        assert_eq!(both(&cluster.node(0), "refund", || Refund).await.unwrap(), 2);
        assert_eq!(both(&cluster.node(0), "card", || NextPay::Card).await.unwrap(), 3);
    }
}

#[tokio::test]
async fn a_key_belongs_to_one_entity_or_one_key_of_a_worker() {
    let cluster = TestCluster::new(3).seed(4).start(first).await;
    for node in 0..3 {
        let caller = cluster.node(node);
        let slow = async |name| caller.entity::<Till>(name).call_with(Slow, keyed("transfer")).await.unwrap();
        assert_eq!(join_all(["ann", "ben", "ann", "cy", "ben"].map(slow)).await, [1; 5]);
        for (count, name) in (1..).zip(["ann", "ben", "cy"]) {
            assert_eq!(caller.call_with(name, Pay::Cash, keyed("transfer")).await.unwrap(), count);
            assert_fails(caller.call_with(name, order(&[]), keyed("transfer")).await, REUSED);
            assert_fails(caller.entity::<Till>(name).call_with(Pay::Cash, keyed("transfer")).await, REUSED);
            let put = format!("PUT /kv/{name}");
            let key = [("idempotency-key", "transfer")];
            assert_eq!(http(&cluster, node, &put, &key, name).await.0, 201);
            assert_eq!(http(&cluster, node, &put, &key, "another value").await.0, 422);
            assert_eq!(http(&cluster, node, &format!("GET /kv/{name}"), &[], "").await, (200, name.into()));
        }
        cluster.restart(cluster.primary_of("ann")).await;
        cluster.settle().await;
    }
    assert_eq!(cluster.node(0).entity::<Till>("ben").call(Pay::Cash).await.unwrap(), 2, "nothing ran twice");
}

#[tokio::test]
async fn full_keys_reject_only_new_keys_and_health_names_the_limit() {
    let cluster = TestCluster::new(2).seed(5).start(|node| first(node).replication(1)).await;
    let other = 1 - cluster.primary_of("ann");
    let node = cluster.node(1 - other);
    let till = node.entity::<Till>("ann");
    for key in 0..64 {
        till.call_with(Receipt(4 << 20), keyed(&key.to_string())).await.unwrap();
    }
    let refusal = both(&cluster.node(other), "new", || Pay::Cash).await.unwrap_err();
    assert!(refusal.to_string().contains("256 MiB") && refusal.is_safe_to_retry(), "{refusal}");
    let (status, reason) = http(&cluster, other, "PUT /kv/a", &[("idempotency-key", "new")], "1").await;
    assert!(
        status == 503 && reason.contains("overloaded") && reason.contains("256 MiB"),
        "{status} {reason}"
    );
    assert_eq!(till.call_with(Receipt(4 << 20), keyed("0")).await.unwrap().len(), 4 << 20);
    assert_eq!((till.call(Pay::Cash).await.unwrap(), node.call("ann", Pay::Cash).await.unwrap()), (1, 1));
    assert_eq!(http(&cluster, other, "PUT /kv/a", &[], "1").await.0, 201);
    tokio::time::sleep(3 * SECOND).await;
    for node in 0..2 {
        assert_eq!(cluster.node(node).health().status, Status::Degraded);
        let (_, health) = http(&cluster, node, "GET /health/cluster", &[], "").await;
        assert!(health.contains("keys_full") && health.contains("256 MiB"), "{health}");
    }
}

#[tokio::test]
async fn keys_stay_for_their_retention_and_failovers_do_not_keep_them_for_ever() {
    let setup = |node| first(node).idempotency_retention(20 * SECOND);
    let cluster = TestCluster::new(3).seed(6).start(setup).await;
    let pay = async |key| both(&cluster.any_node(), key, || Pay::Cash).await.unwrap();
    assert_eq!(pay("before").await, 1);
    let begun = tokio::time::Instant::now();
    assert_eq!((pay("after").await, pay("before").await), (2, 1));
    let till = || cluster.any_node().entity::<Till>("ann");
    while till().call_with(Pay::Cash, keyed("after")).await.unwrap() == 2 {
        assert!(begun.elapsed() < 60 * SECOND, "the key stays");
        cluster.restart(cluster.primary_of("ann")).await;
        cluster.settle().await;
        tokio::time::sleep(4 * SECOND).await;
    }
    assert!(begun.elapsed() >= 20 * SECOND, "{:?}", begun.elapsed());
    assert!(cluster.any_node().admin().full_sync_everywhere().await.unwrap().is_equal());
}
