//! Health reports calls that keep failing, whatever their cause, and no others.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all};
use tokio::time::{sleep, timeout};
use tumen::prelude::*;
use tumen::testing::{Hook, Injection, TestCluster};

use crate::SECOND;
use crate::http_client::HttpClient;

const GAP: Duration = Duration::from_millis(100);

macro_rules! actor {
    (#[$kind:meta] $name:ident) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name;

        #[$kind]
        impl $name {
            #[http]
            async fn wait(&mut self, seconds: u32) {
                sleep(seconds * SECOND).await;
            }

            fn reject(&mut self) -> Result<()> {
                Err(Error::rejected("a node is full"))
            }

            fn pass_on(&mut self) -> Result<()> {
                Err(CallError::Overloaded.into())
            }
        }
    };
}

actor!(
    #[tumen::entity("cart")]
    Cart
);
actor!(
    #[tumen::worker("cache")]
    Cache
);
actor!(
    #[tumen::child("job")]
    Job
);

type Call<'a> = &'a dyn Fn(u32) -> LocalBoxFuture<'a, ()>;

async fn start() -> TestCluster {
    let setup = |node: tumen::Builder| {
        let node = node.partitions(2).replication(2).kv();
        node.register::<Cart>().register::<Cache>().register::<Job>().shards::<Job>("set", 1, ())
    };
    let cluster = TestCluster::new(2).seed(1).start(setup).await;
    cluster.node(0).start_singleton::<Job>("job", ()).await.unwrap();
    cluster.wait_for_shards().await;
    cluster
}

fn reason(node: &Node) -> Option<String> {
    node.health().reasons.iter().find(|it| it.code() == "calls_failing").map(ToString::to_string)
}

/// Makes ten calls a second for 5 s, whether or not replies come.
async fn offer(call: Call<'_>) {
    join_all((0..50).map(|number| sleep(GAP * number).then(move |()| call(number)))).await;
}

/// Each node names the receiver within 5 s, and stays ready. The reason clears without further calls.
async fn assert_reported(cluster: &TestCluster, receiver: &str, call: Call<'_>) {
    let check = async {
        sleep(5 * SECOND).await;
        for number in 0..2 {
            let reason = reason(&cluster.node(number)).unwrap_or_default();
            assert!(reason.contains(receiver), "{receiver} on node {number}: {reason:?}");
            assert_eq!(HttpClient::at(cluster, number).send("GET /ready", "").await.0, 200);
            assert_eq!(HttpClient::at(cluster, number).send("GET /health", "").await.0, 200);
        }
        let (_, metrics) = HttpClient::of(cluster).send("GET /metrics", "").await;
        assert!(metrics.contains("tumen_calls_failing_ratio{peer="));
    };
    tokio::join!(biased; offer(call), check);

    sleep(6 * SECOND + GAP).await;
    assert_eq!(reason(&cluster.node(0)), None);
    assert_eq!(reason(&cluster.node(1)), None);
    cluster.end_failures();
    // The next case begins without remembered failures.
    sleep(9 * SECOND).await;
}

async fn assert_not_reported(cluster: &TestCluster, call: Call<'_>) {
    let check = async {
        for _ in 0..130 {
            sleep(GAP).await;
            assert_eq!(reason(&cluster.node(0)), None);
        }
    };
    tokio::join!(biased; offer(call), check);
}

macro_rules! call {
    (|$number:pat_param| $call:expr) => {
        &|$number| async move { $call.await }.map(drop).boxed_local()
    };
}

#[tokio::test]
async fn hanging_calls_show_before_their_deadline() {
    let cluster = &start().await;
    let node = &cluster.node(0);
    assert_reported(cluster, "entity cart on", call!(|_| node.entity::<Cart>("k").wait(9))).await;
    assert_reported(cluster, "worker cache on", call!(|_| node.worker::<Cache>("k").wait(9))).await;
    assert_reported(cluster, "singleton job on", call!(|_| node.child::<Job>("job").wait(9))).await;
    assert_reported(cluster, " job on", call!(|_| node.shard::<Job>("set", "k").wait(9))).await;
}

#[tokio::test]
async fn calls_over_http_count() {
    let cluster = &start().await;
    let http = &HttpClient::of(cluster);
    let body = r#"{"seconds":9}"#;
    assert_reported(cluster, "entity cart", call!(|_| http.send("POST /entities/cart/k/wait", body))).await;

    let _fault = cluster.inject(Injection::slow(9 * SECOND).kind("kv"));
    assert_reported(cluster, "worker kv", call!(|_| http.send("PUT /kv/k", "1"))).await;
}

#[tokio::test]
async fn a_share_counts() {
    let cluster = &start().await;
    let node = &cluster.node(0);
    let cart = |number: u32| node.entity::<Cart>(&number.to_string());
    assert_reported(cluster, "cart", call!(|n| cart(n).wait(if n % 4 == 0 { 9 } else { 0 }))).await;
}

#[tokio::test]
async fn callers_that_leave_are_healthy() {
    let cluster = &start().await;
    let node = &cluster.node(0);
    let http = &HttpClient::of(cluster);
    let cart = |number: u32| node.entity::<Cart>(&number.to_string());
    assert_not_reported(cluster, call!(|n| timeout(8 * SECOND, cart(n).within(30 * SECOND).wait(25)))).await;

    let poll = async |number: u32| {
        let request = format!("POST /entities/cart/web-{number}/wait");
        timeout(3 * SECOND, http.send(&request, r#"{"seconds":4}"#)).await.unwrap_err()
    };
    let poll = &poll;
    assert_not_reported(cluster, call!(|n| poll(n))).await;
}

#[tokio::test]
async fn a_rejection_that_a_handler_passes_on_counts() {
    let cluster = &start().await;
    let node = &cluster.node(0);
    assert_reported(cluster, "cart", call!(|_| node.entity::<Cart>("k").pass_on())).await;
    assert_reported(cluster, "cache", call!(|_| node.worker::<Cache>("k").pass_on())).await;
    assert_reported(cluster, "job", call!(|_| node.child::<Job>("job").pass_on())).await;
}

#[tokio::test]
async fn calls_to_a_child_that_starts_slowly_count() {
    let cluster = &start().await;
    let node = &cluster.node(0);
    let _slow = cluster.inject(Injection::slow(9 * SECOND).name("job").hook(Hook::Start));
    let _crash = cluster.inject(Injection::panic().name("job").hook(Hook::Message).times(1));
    assert_eq!(node.child::<Job>("job").wait(0).await.unwrap_err().code(), "worker_failed");
    assert_reported(cluster, "singleton job", call!(|_| node.child::<Job>("job").wait(0))).await;
}

#[tokio::test]
async fn slow_calls_that_succeed_are_healthy() {
    let cluster = &start().await;
    let node = &cluster.node(0);
    let cart = |number: u32| node.entity::<Cart>(&number.to_string());
    assert_not_reported(cluster, call!(|n| cart(n).wait(3))).await;
    assert_not_reported(cluster, call!(|n| cart(n).within(20 * SECOND).wait(8))).await;
}

#[tokio::test]
async fn rejections_and_mistakes_are_healthy() {
    let cluster = &start().await;
    let node = &cluster.node(0);
    let http = &HttpClient::of(cluster);
    let cart = |number: u32| node.entity::<Cart>(&number.to_string());
    assert_not_reported(cluster, call!(|n| cart(n).reject())).await;
    assert_not_reported(cluster, call!(|_| node.worker::<Cache>("k").reject())).await;
    assert_not_reported(cluster, call!(|_| node.child::<Job>("job").reject())).await;
    assert_not_reported(cluster, call!(|_| node.child::<Job>("nobody").wait(0))).await;
    assert_not_reported(cluster, call!(|_| http.send("POST /entities/cart/k/wait", "[true]"))).await;
    assert_not_reported(cluster, call!(|n| cart(n).within(GAP / 100).wait(1))).await;
    assert_not_reported(cluster, call!(|n| timeout(GAP, cart(n).wait(1)))).await;

    let key = &[("idempotency-key", "a plain worker stores none")];
    assert_not_reported(cluster, call!(|_| http.open("POST /workers/cache/k/wait", key, r#"{"seconds":0}"#)))
        .await;
}
