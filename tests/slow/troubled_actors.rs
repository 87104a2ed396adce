//! Handlers that hang or keep failing, as an operator sees and restarts them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};
use tumen::Builder;
use tumen::assignment::{AssignError, Balanced, Layout, Problem, Strategy};
use tumen::health::Status;
use tumen::prelude::*;
use tumen::supervision::{ActorId, Supervision};
use tumen::testing::TestCluster;

use crate::http_client::HttpClient;
use crate::{SECOND, assert_fails};

messages! {
    Hang -> ();
    Panic -> ();
    Count -> u32;
}

/// A worker, a child and an entity. It counts in memory only, so a restart shows.
#[derive(Default, Serialize, Deserialize)]
struct Probe<const IS_LIMITED: bool> {
    #[serde(skip)]
    count: u32,
}

const fn policy(is_limited: bool) -> Supervision {
    if is_limited { Supervision::new().restart_after(Duration::from_secs(2)) } else { Supervision::new() }
}

impl<const L: bool> Worker for Probe<L> {
    const KIND: &'static str = "cache";
    const SUPERVISION: Supervision = policy(L);
}

impl<const L: bool> Entity for Probe<L> {
    const KIND: &'static str = "cart";
    const HANDLE_WITHIN: Duration = Duration::from_secs(600);
    const SUPERVISION: Supervision = policy(L);
}

impl<const L: bool> Child for Probe<L> {
    const KIND: &'static str = "job";
    const SUPERVISION: Supervision = policy(L);
    type Args = ();

    async fn start((): (), _: &mut ChildContext<Self>) -> Result<Self> {
        Ok(Self::default())
    }
}

macro_rules! handlers {
    ($handler:ident, $method:ident, $context:ident) => {
        impl<const L: bool> $handler<Hang> for Probe<L> {
            async fn $method(&mut self, _: Hang, _: &mut $context<Self>) -> Result<()> {
                std::future::pending().await
            }
        }

        impl<const L: bool> $handler<Panic> for Probe<L> {
            async fn $method(&mut self, _: Panic, _: &mut $context<Self>) -> Result<()> {
                panic!("out of range")
            }
        }

        impl<const L: bool> $handler<Count> for Probe<L> {
            async fn $method(&mut self, _: Count, _: &mut $context<Self>) -> Result<u32> {
                self.count += 1;
                Ok(self.count)
            }
        }
    };
}

handlers!(Handle, handle, Context);
handlers!(Receive, receive, ChildContext);
handlers!(EntityHandler, handle, EntityContext);

fn probes<const L: bool>(node: Builder) -> Builder {
    node.partitions(4)
        .worker::<Probe<L>>(|w| w.handles::<Hang>().handles::<Panic>().handles::<Count>())
        .entity::<Probe<L>>(|e| e.handles::<Hang>().handles::<Panic>().handles::<Count>())
        .child::<Probe<L>>(|c| c.receives::<Hang>().receives::<Panic>().receives::<Count>())
        .singleton::<Probe<L>>("büro", ())
}

/// Calls the worker, the singleton and the entity.
async fn call_each<M: Message>(node: &Node, message: fn() -> M) -> [Result<M::Reply>; 3]
where
    Probe<false>: EntityHandler<M>,
{
    let entity = node.entity::<Probe<false>>("ann");
    tokio::join!(node.call("ann", message()), node.call_name("büro", message()), entity.call(message()))
        .into()
}

async fn counts(node: &Node) -> [u32; 3] {
    call_each(node, || Count).await.map(Result::unwrap)
}

/// Waits until the health of each node has all these texts, or is `healthy` if there are none.
async fn await_health(cluster: &TestCluster, texts: &[&str]) {
    let deadline = Instant::now() + 20 * SECOND;
    for number in 0..3 {
        loop {
            let health = cluster.node(number).health();
            let reasons: String = health.reasons.iter().map(|it| format!("{}: {it}\n", it.code())).collect();
            if (health.status == Status::Healthy) == texts.is_empty()
                && texts.iter().all(|it| reasons.contains(it))
            {
                break;
            }
            assert!(Instant::now() < deadline, "node {number} should have {texts:?}: {reasons}");
            sleep(SECOND / 4).await;
        }
    }
}

async fn assert_metrics(cluster: &TestCluster, texts: &[&str]) {
    let (_, page) = HttpClient::at(cluster, cluster.primary_of("ann")).send("GET /metrics", "").await;
    let lines: Vec<_> = page.lines().filter(|line| line.starts_with("tumen_actor")).collect();
    for text in texts {
        assert!(lines.iter().any(|line| line.contains(text)), "{text} is not in {lines:#?}");
    }
}

#[tokio::test]
async fn each_node_names_stuck_handlers_and_restarts_their_actors() {
    let cluster = TestCluster::new(3).seed(61).start(probes::<false>).await;
    let other = (cluster.primary_of("ann") + 1) % 3;
    let node = cluster.node(other);
    assert_eq!(counts(&node).await, [1; 3]);
    assert!(call_each(&node, || Hang).await.iter().all(Result::is_err));
    let worker = format!("worker cache of {} is stuck (for 1", node.partition_for_key("ann").unwrap().id);
    await_health(&cluster, &["actor_stuck", &worker, "(kind job) is stuck", "entity cart/ann is stuck"])
        .await;
    let troubled = r#"tumen_actors_troubled{role="worker",kind="cache",trouble="stuck"} 1"#;
    assert_metrics(&cluster, &[troubled, r#"name="ann",running="message Hang"} 1"#]).await;

    let http = HttpClient::at(&cluster, other);
    let list: Value = serde_json::from_str(&http.send("GET /cluster/actors", "").await.1).unwrap();
    assert_eq!(list["actors"].as_array().unwrap().len(), 3, "{list}");
    for actor in list["actors"].as_array().unwrap() {
        assert!(actor["detail"] == "message Hang" && actor["for_ms"].as_u64() >= Some(10_000), "{actor}");
        let (status, body) = http.send("POST /cluster/actors/restart", actor.to_string()).await;
        assert!(status == 200 && body.contains(actor["node"].as_str().unwrap()), "{actor}: {body}");
    }
    await_health(&cluster, &[]).await;
    assert_eq!(counts(&node).await, [1; 3]);
    assert_eq!(node.admin().troubled_actors(), []);
}

#[tokio::test]
async fn a_restart_reaches_only_the_idle_actor_that_it_names() {
    let cluster = TestCluster::new(3).seed(62).start(probes::<false>).await;
    let node = cluster.node(0);
    assert_eq!(counts(&node).await, [1; 3]);
    let index = node.partition_for_key("ann").unwrap().id.index;
    for (actor, expected) in [
        (ActorId::worker("cache", index), [1, 2, 2]),
        (ActorId::child("büro"), [2, 1, 3]),
        (ActorId::entity("cart", "ann"), [3, 2, 1]),
    ] {
        node.admin().restart_actor(actor).await.unwrap();
        assert_eq!(counts(&node).await, expected);
    }
    for unknown in [
        ActorId::worker("cache", 4),
        ActorId::worker("tumen.entities", index),
        ActorId::worker("directory", "names-0"),
        ActorId::child(""),
        ActorId::entity("carts", "ann"),
        ActorId::kind("cache"),
    ] {
        assert_fails(node.admin().restart_actor(unknown).await, "nothing was changed");
    }
    for (body, status) in [("", 400), (r#"{"role":"worker"}"#, 400), (r#"{"role":"child","name":"x"}"#, 404)]
    {
        assert_eq!(HttpClient::of(&cluster).send("POST /cluster/actors/restart", body).await.0, status);
    }
    assert_eq!(counts(&node).await, [4, 3, 2]);
}

#[tokio::test]
async fn a_kind_with_a_limit_restarts_without_an_operator() {
    let cluster = TestCluster::new(3).seed(63).start(probes::<true>).await;
    let node = cluster.node(0);
    assert_eq!(counts(&node).await, [1; 3]);
    for reply in call_each(&node, || Hang).await {
        assert_fails(reply, "did not return within 2s");
    }
    assert_eq!(counts(&node).await, [1; 3]);
    assert_metrics(&cluster, &[r#"tumen_actor_timeouts_total{role="worker",kind="cache"} 1"#]).await;
}

#[tokio::test]
async fn health_names_repeated_panics_until_they_end() {
    let cluster = TestCluster::new(3).seed(64).start(probes::<false>).await;
    let node = cluster.node(0);
    for _ in 0..4 {
        for reply in call_each(&node, || Panic).await {
            assert_fails(reply, "out of range");
        }
    }
    let error = "in message Panic, it panicked: out of range";
    await_health(&cluster, &["actor_keeps_failing", "worker cache", "kind job", "entity cart/ann", error])
        .await;
    assert_metrics(&cluster, &[r#"tumen_actor_panics_total{role="entity",kind="cart"} 4"#]).await;
    await_health(&cluster, &[]).await;
}

/// Panics while its flag is set.
struct Brittle(Arc<AtomicBool>);

impl Strategy for Brittle {
    fn name(&self) -> &'static str {
        "brittle"
    }

    fn assign(&self, problem: &Problem<'_>) -> Result<Layout, AssignError> {
        assert!(!self.0.load(Ordering::Relaxed), "no such rack");
        Balanced.assign(problem)
    }
}

#[tokio::test]
async fn a_strategy_that_panics_ends_no_node() {
    let is_broken = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_broken);
    let setup = move |node| probes::<false>(node).own_strategy(Brittle(Arc::clone(&flag)));
    let cluster = TestCluster::new(3).seed(65).start(setup).await;
    let node = cluster.node(0);
    assert_eq!(counts(&node).await, [1; 3]);
    is_broken.store(true, Ordering::Relaxed);
    for _ in 0..7 {
        assert_fails(node.admin().rebalance_partitions().await, "no such rack");
    }
    await_health(&cluster, &["callback brittle (kind strategy) keeps failing", "no such rack"]).await;
    assert_eq!(counts(&node).await, [2; 3]);
    is_broken.store(false, Ordering::Relaxed);
    await_health(&cluster, &[]).await;
}
