//! The examples, each with its test from `examples/tests`. `cart` and `task_queue` also run their handlers twice here.

#![expect(dead_code, reason = "the test kit replaces each `main`")]

#[path = "../../examples/assistant/main.rs"]
mod assistant;
#[path = "../../examples/bank.rs"]
mod bank;
#[path = "../../examples/cart.rs"]
mod cart;
#[path = "../../examples/chat.rs"]
mod chat;
#[path = "../../examples/checkout.rs"]
mod checkout;
#[path = "../../examples/consumer.rs"]
mod consumer;
#[path = "../../examples/counter.rs"]
mod counter;
#[path = "../../examples/embedded.rs"]
mod embedded;
#[path = "../../examples/kv_store.rs"]
mod kv_store;
#[path = "../../examples/matchmaking.rs"]
mod matchmaking;
#[path = "../../examples/scheduler.rs"]
mod scheduler;
#[path = "../../examples/singleton.rs"]
mod singleton;
#[path = "../../examples/task_queue.rs"]
mod task_queue;
#[path = "../../examples/web_shop.rs"]
mod web_shop;

use std::cell::Cell;

use futures_util::future::{join, join_all};
use serde_json::{Value, json};
use tokio::time::sleep;
use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::http_client::http;

const ITEMS: [&str; 2] = ["tea", "jam"];
const USERS: usize = 6;
/// So few that carts compete for the last ones.
const SUPPLIED: u64 = 40;

fn shop(node: Builder) -> Builder {
    node.mode(Mode::Sync).partitions(4).register::<cart::Cart>().register::<cart::Stock>()
}

async fn post(cluster: &TestCluster, node: usize, path: &str, body: Value) -> (u16, String) {
    http(cluster, node, &format!("POST /entities/{path}"), &[], &body.to_string()).await
}

/// `null` if the entity isn't stored.
async fn state(cluster: &TestCluster, id: &str) -> Value {
    let (status, body) = http(cluster, 0, &format!("GET /entities/{id}"), &[], "").await;
    assert!(matches!(status, 200 | 404), "{body}");
    if status == 200 { body.parse().unwrap() } else { Value::Null }
}

/// Checks that each piece is in the stock or in one cart. Returns the number in carts.
async fn count_pieces(cluster: &TestCluster) -> u64 {
    let mut in_carts = 0;
    for item in ITEMS {
        let mut held = 0;
        for user in 0..USERS {
            held += state(cluster, &format!("cart/{user}")).await["items"][item].as_u64().unwrap_or(0);
        }
        let left = state(cluster, &format!("stock/{item}")).await["left"].as_u64().unwrap();
        assert_eq!(left + held, SUPPLIED, "{item}");
        in_carts += held;
    }
    in_carts
}

/// Fills carts without any retry until `work` has finished. Many are abandoned along the way.
async fn shop_during(cluster: &TestCluster, work: impl Future<Output = ()>) {
    for item in ITEMS {
        assert_eq!(
            post(cluster, 0, &format!("stock/{item}/supply"), json!({ "count": SUPPLIED })).await.0,
            200
        );
    }
    let is_done = Cell::new(false);
    let added = Cell::new(0);
    let client = async |node| {
        while !is_done.get() {
            let item = ITEMS[cluster.random(2)];
            let count = cluster.random(9) + 1;
            let body = json!({ "item": item, "count": count, "hold_seconds": cluster.random(2) });
            let (status, _) = post(cluster, node, &format!("cart/{}/add", cluster.random(USERS)), body).await;
            added.set(added.get() + u32::from(status == 200));
            sleep(SECOND / 20).await;
        }
    };
    let work = async {
        work.await;
        is_done.set(true);
    };
    join(work, join_all((0..3).map(client))).await;
    assert!(added.get() > 20, "{}", added.get());
    sleep(10 * SECOND).await;
    assert_eq!(count_pieces(cluster).await, 0);
    assert_eq!(cluster.node(0).entities::<cart::Cart>().count("").await.unwrap(), 0);
    cluster.assert_invariants();
}

#[tokio::test]
async fn carts_leak_no_stock_through_faults() {
    for seed in 0..tumen_harness::quick_or_long(1, 50) {
        let cluster = TestCluster::new(3).seed(seed).start(shop).await;
        shop_during(&cluster, async {
            for _ in 0..5 {
                cluster.random_fault().await;
            }
        })
        .await;
    }
}

#[tokio::test]
async fn carts_leak_no_stock_when_handlers_run_twice_and_get_no_more_than_there_is() {
    let cluster = TestCluster::new(3).seed(1).handlers_twice().start(shop).await;
    shop_during(&cluster, sleep(3 * SECOND)).await;

    let add = async |user: usize| {
        post(&cluster, user % 3, &format!("cart/{user}/add"), json!({ "item": "tea", "count": 30 })).await
    };
    let answers = join_all((0..USERS).map(add)).await;
    assert!(answers.iter().filter(|(status, _)| *status == 200).count() > 1, "{answers:?}");
    sleep(SECOND).await;
    assert_eq!(count_pieces(&cluster).await, SUPPLIED);
    let (status, reason) = add(0).await;
    assert!(status == 422 && reason.contains("only 0 of tea"), "{reason}");
    cluster.advance(901 * SECOND).await;
    assert_eq!(count_pieces(&cluster).await, 0);
}

#[tokio::test]
async fn a_successor_is_enqueued_once_or_becomes_a_dead_letter_of_its_sender() {
    let queues = |node: Builder| node.partitions(4).register::<task_queue::Queue>();
    let cluster = TestCluster::new(1).seed(1).handlers_twice().start(queues).await;
    let call = async |path: &str, body| {
        let (status, reply) = post(&cluster, 0, &format!("queue/{path}"), body).await;
        assert_eq!(status, 200, "{reply}");
    };
    for _ in 0..999 {
        call("mail/enqueue", json!({ "payload": "" })).await;
    }
    for (id, payload) in [(1, "fits"), (2, "too many")] {
        call("users/enqueue", json!({ "payload": "" })).await;
        call("users/lease", json!({ "millis": 9000 })).await;
        let then = json!({ "queue": "mail", "payload": payload });
        call("users/complete", json!({ "id": id, "attempt": 1, "then": then })).await;
    }
    sleep(SECOND).await;
    assert_eq!(state(&cluster, "queue/mail").await["ready"][999]["payload"], "fits");
    let dead = json!([{ "id": 3, "payload": "too many", "attempt": 0 }]);
    assert_eq!(state(&cluster, "queue/users").await["dead"], dead);
}
