//! Entities whose code fails, hangs or is slow: what is reported, what is limited, and what a stop waits for.

use std::cell::RefCell;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tumen::CallOptions;
use tumen::prelude::*;
use tumen::supervision::{ActorId, Supervision, Trouble};
use tumen::testing::TestCluster;

use crate::{SECOND, assert_fails};

const STEP: Duration = Duration::from_millis(100);

thread_local! {
    static EVENTS: RefCell<Vec<Event>> = RefCell::default();
}

struct Event {
    what: &'static str,
    node: String,
}

fn record<E: Entity>(what: &'static str, cx: &EntityContext<E>) {
    EVENTS.with_borrow_mut(|events| events.push(Event { what, node: cx.node().to_string() }));
}

/// The node of each such event.
fn nodes_of(what: &str) -> Vec<String> {
    EVENTS
        .with_borrow(|events| events.iter().filter(|it| it.what == what).map(|it| it.node.clone()).collect())
}

#[derive(Default, Serialize, Deserialize)]
struct Job {
    runs: u32,
    closings: u32,
    #[serde(skip)]
    fuse: Option<Fuse>,
}

struct Fuse;

impl Drop for Fuse {
    fn drop(&mut self) {
        panic!("as requested");
    }
}

#[tumen::entity("job")]
impl Job {
    // Programs had such constants before the trait did.
    const SUPERVISION: u32 = 1;

    async fn run(&mut self, cx: &mut EntityContext<Self>, steps: u32) -> u32 {
        record("begun", cx);
        for _ in 0..steps {
            sleep(STEP).await;
            record("step", cx);
        }
        self.runs += Self::SUPERVISION;
        self.runs
    }

    async fn run_until_stop(&mut self, cx: &mut EntityContext<Self>) -> Result<bool> {
        record("begun", cx);
        cx.stopping().await;
        cx.entity::<Self>("neighbour").run(0).await?;
        Ok(cx.is_stopping())
    }

    fn explode(&mut self, cx: &mut EntityContext<Self>) {
        self.fuse = Some(Fuse);
        cx.delete();
    }

    fn closings(&self) -> u32 {
        self.closings
    }

    fn on_activate(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        record("activated", cx);
        if cx.key() == "homeless" { Err(Error::failed("the database is away")) } else { Ok(()) }
    }

    async fn on_deactivate(&mut self, cx: &mut EntityContext<Self>) {
        sleep(12 * STEP).await;
        record("deactivated", cx);
        self.closings += 1;
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Hasty(u32);

#[tumen::entity("hasty")]
impl Hasty {
    const SUPERVISION: Supervision = Supervision::new()
        .restart_after(Duration::from_secs(5))
        .stop_within(STEP)
        .pauses(Duration::from_secs(4), Duration::from_secs(4));

    async fn run(&mut self, cx: &mut EntityContext<Self>, steps: u32) -> u32 {
        record("begun", cx);
        self.0 += 1;
        sleep(steps * STEP).await;
        self.0
    }

    fn stumble(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        record("stumbled", cx);
        Err(Error::failed("as requested"))
    }
}

async fn start(nodes: usize) -> TestCluster {
    EVENTS.take();
    TestCluster::new(nodes)
        .seed(1)
        .start(|node| node.partitions(1).register::<Job>().register::<Hasty>())
        .await
}

/// A node of three that isn't the primary.
fn caller(cluster: &TestCluster) -> Node {
    cluster.node((cluster.primary_of("a") + 1) % 3)
}

fn patiently(node: &Node) -> CallOptions {
    CallOptions { within: 60 * SECOND, ..node.call_options() }
}

async fn wait_until(what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + 20 * SECOND;
    while !holds() {
        assert!(Instant::now() < deadline, "never: {what}");
        sleep(STEP / 10).await;
    }
}

/// Makes a call, and waits until its handler has begun.
async fn begin<T: Send + 'static>(call: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let call = tokio::spawn(call);
    wait_until("the handler begins", || !nodes_of("begun").is_empty()).await;
    call
}

async fn begin_job(node: Node, steps: u32) -> JoinHandle<Result<u32>> {
    begin(async move { node.entity::<Job>("a").call_with(Job::MESSAGES.run(steps), patiently(&node)).await })
        .await
}

async fn wait_for_trouble(node: &Node, trouble: Trouble, key: &str, detail: &str) {
    wait_until(detail, || {
        let all = node.admin().troubled_actors();
        all.iter().any(|it| it.trouble == trouble && it.name == key && it.detail.contains(detail))
    })
    .await;
}

#[tokio::test]
async fn a_stuck_handler_is_named_and_an_operator_restarts_its_entity() {
    let cluster = start(3).await;
    let node = caller(&cluster);
    let call = begin_job(node.clone(), 1000).await;
    wait_for_trouble(&node, Trouble::Stuck, "a", "run").await;
    node.admin().restart_actor(ActorId::entity("job", "a")).await.unwrap();
    assert_fails(call.await.unwrap(), "an operator restarted it");
    assert_eq!(node.entity::<Job>("a").run(0).await.unwrap(), 1);

    node.admin().restart_actor(ActorId::entity("job", "a")).await.unwrap();
    assert_eq!(node.entity::<Job>("a").run(0).await.unwrap(), 2);
    assert_eq!(nodes_of("activated").len(), 3, "an idle entity is loaded again too");
    wait_until("the trouble ends", || node.admin().troubled_actors().is_empty()).await;
}

#[tokio::test]
async fn a_kind_sets_the_limit_of_its_handlers_and_the_pauses_of_its_messages() {
    let cluster = start(1).await;
    let node = cluster.node(0);
    let hasty = node.entity::<Hasty>("a");
    assert_fails(
        hasty.call_with(Hasty::MESSAGES.run(60), patiently(&node)).await,
        "5s (Supervision::restart_after)",
    );
    assert_eq!(hasty.run(0).await.unwrap(), 1);
    let sent = Instant::now();
    hasty.sender().stumble().await.unwrap();
    wait_until("a second try", || nodes_of("stumbled").len() == 2).await;
    assert!((2..5).contains(&sent.elapsed().as_secs()), "{:?}", sent.elapsed());
}

#[tokio::test]
async fn failing_activations_are_named_and_no_failure_reaches_a_neighbour() {
    let cluster = start(1).await;
    let node = cluster.node(0);
    let call = begin_job(node.clone(), 20).await;
    node.entity::<Job>("bomb").explode().await.unwrap();
    for _ in 0..3 {
        assert_fails(node.entity::<Job>("homeless").run(0).await, "the database is away");
    }
    wait_for_trouble(&node, Trouble::KeepsFailing, "homeless", "the database is away").await;
    assert_eq!(call.await.unwrap().unwrap(), 1);
    assert_eq!(nodes_of("begun").len(), 1);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_handler_never_runs_beside_that_of_the_next_primary() {
    let cluster = start(3).await;
    let call = begin_job(caller(&cluster), 200).await;
    cluster.freeze(cluster.primary_of("a"));
    wait_until("the next primary runs the call", || nodes_of("begun").len() == 2).await;
    cluster.heal();
    assert_eq!(call.await.unwrap().unwrap(), 1);
    let mut turns = nodes_of("step");
    turns.dedup();
    assert_eq!(turns, nodes_of("begun"));
}

#[tokio::test]
async fn a_stop_waits_for_the_handler_and_the_hook_and_keeps_their_changes() {
    let cluster = start(3).await;
    let node = caller(&cluster);
    let call = begin_job(node.clone(), 30).await;
    cluster.stop(cluster.primary_of("a")).await;
    assert_eq!(call.await.unwrap().unwrap(), 1);
    assert_eq!(nodes_of("begun").len(), 1);
    assert_eq!(node.entity::<Job>("a").closings().await.unwrap(), 1);
    assert_eq!(node.entity::<Job>("a").run(0).await.unwrap(), 2);
}

#[tokio::test]
async fn the_last_node_waits_for_them_too() {
    let cluster = start(1).await;
    let call = begin_job(cluster.node(0), 30).await;
    cluster.stop(0).await;
    assert_eq!(call.await.unwrap().unwrap(), 1);
    assert_eq!(nodes_of("deactivated").len(), 1);
}

#[tokio::test]
async fn a_handler_sees_the_stop_and_can_still_call_its_neighbour() {
    let cluster = start(3).await;
    let node = caller(&cluster);
    let call = begin(async move { node.entity::<Job>("a").run_until_stop().await }).await;
    cluster.stop(cluster.primary_of("a")).await;
    assert!(call.await.unwrap().unwrap());
    assert_eq!(nodes_of("deactivated").len(), 2);
}

#[tokio::test]
async fn the_next_primary_repeats_a_handler_that_exceeds_the_stop_time_of_its_kind() {
    let cluster = start(3).await;
    let node = caller(&cluster);
    let call = begin(async move {
        node.entity::<Hasty>("a").call_with(Hasty::MESSAGES.run(40), patiently(&node)).await
    })
    .await;
    cluster.stop(cluster.primary_of("a")).await;
    assert_eq!(call.await.unwrap().unwrap(), 1);
    assert_eq!(nodes_of("begun").len(), 2);
}
