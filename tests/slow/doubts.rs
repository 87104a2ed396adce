//! An attempt without an answer leaves its call in doubt, whatever the next attempt returns.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::time::sleep;
use tumen::prelude::*;
use tumen::testing::{Hook, Injection, TestCluster};
use tumen::{Builder, CallOptions, IdempotencyKey};

use crate::SECOND;
use crate::clients::leader_first;
use crate::http_client::http;

/// Takes the money and never responds, or rejects a second charge.
async fn charge_once(is_charged: &AtomicBool) -> Result<()> {
    if is_charged.swap(true, Ordering::SeqCst) {
        return Err(Error::rejected("the card is empty"));
    }
    std::future::pending().await
}

messages! {
    Charge -> ();
}

#[derive(Default)]
struct Till;

impl Worker for Till {
    const KIND: &'static str = "till";
}

impl Handle<Charge> for Till {
    async fn handle(&mut self, _: Charge, _: &mut Context<Self>) -> Result<()> {
        static IS_CHARGED: AtomicBool = AtomicBool::new(false);
        charge_once(&IS_CHARGED).await
    }
}

#[derive(Default)]
struct Clerk;

#[tumen::child("clerk")]
impl Clerk {
    #[idempotent]
    async fn charge(&mut self) -> Result<()> {
        static IS_CHARGED: AtomicBool = AtomicBool::new(false);
        charge_once(&IS_CHARGED).await
    }

    fn place(&mut self, cx: &mut ChildContext<Self>) -> tumen::cluster::NodeName {
        cx.node().clone()
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Book(u64);

#[tumen::worker("book", replicated)]
impl Book {
    fn apply(&mut self, amount: u64) {
        self.0 += amount;
    }

    async fn add(&mut self, cx: &mut Context<Self>) -> Result<()> {
        cx.commit(self, 1)?;
        cx.durable().await?;
        std::future::pending().await
    }
}

fn patient() -> CallOptions {
    CallOptions { within: 15 * SECOND, idempotent: true, ..CallOptions::default() }
}

/// Crashes the node that handles a call, and returns the call's error.
async fn interrupt(cluster: &TestCluster, node: usize, call: impl IntoFuture<Output = Result<()>>) -> Error {
    let crash = async {
        sleep(SECOND / 2).await;
        cluster.crash(node).await;
    };
    let error = tokio::join!(call.into_future(), crash).0.unwrap_err();
    assert_eq!(error.changed(), None, "{error}");
    error
}

#[tokio::test]
async fn a_workers_rejection_does_not_hide_an_earlier_attempt() {
    let cluster =
        TestCluster::new(3).seed(1).start(|node| node.worker::<Till>(|w| w.handles::<Charge>())).await;
    let primary = cluster.primary_of("a");
    let caller = cluster.node((primary + 1) % 3);
    let error = interrupt(&cluster, primary, caller.call_with("a", Charge, patient())).await;
    assert!(error.to_string().contains("the card is empty"), "{error}");
}

#[tokio::test]
async fn a_childs_rejection_does_not_hide_an_earlier_attempt() {
    let cluster = TestCluster::new(3).seed(1).start(Builder::register::<Clerk>).await;
    cluster.node(0).start_child::<Clerk>("a", ()).await.unwrap();
    let place = cluster.number_of(&cluster.node(0).child::<Clerk>("a").place().await.unwrap());
    sleep(SECOND).await;

    let clerk = cluster.node((place + 1) % 3).child::<Clerk>("a").with_options(patient());
    let error = interrupt(&cluster, place, clerk.charge()).await;
    assert!(error.to_string().contains("the card is empty"), "{error}");
}

#[tokio::test]
async fn a_worker_that_does_not_start_does_not_hide_a_logged_attempt() {
    for idempotency_key in [None, IdempotencyKey::new("1").ok()] {
        let cluster = TestCluster::new(3).seed(1).start(|node| node.partitions(1).register::<Book>()).await;
        let primary = cluster.primary_of("a");
        let caller = cluster.node((primary + 1) % 3);
        let failed_starts = cluster.inject(Injection::error().kind("book").hook(Hook::Start));

        let options = CallOptions { idempotency_key, ..patient() };
        interrupt(&cluster, primary, caller.call_with("a", Book::MESSAGES.add(), options)).await;
        assert!(failed_starts.hits() > 0);
    }
}

#[tokio::test]
async fn a_request_that_a_deposed_leader_has_begun_stays_in_doubt() {
    let cluster = TestCluster::new(3)
        .seed(1)
        .start(|node| node.partitions(1).mode(Mode::Sync).register::<Book>())
        .await;
    let leader = leader_first(&cluster, 3)[0];
    cluster.split(&[leader]);

    let json = [("content-type", "application/json")];
    let (_, body) =
        http(&cluster, leader, "PUT /cluster/settings/mode", &json, r#"{"value":"strong"}"#).await;
    assert!(body.contains("may still carry out"), "{body}");
}
