//! The probes of a rollout stop a release whose actors can't start, and keep the nodes in service during an outage.

use tokio::time::{Instant, sleep};
use tumen::cluster::RebalancePolicy;
use tumen::prelude::*;
use tumen::supervision::ActorId;
use tumen::testing::{Hook, Injection, TestCluster};
use tumen::{Builder, ChildSpec};

use crate::SECOND;
use crate::http_client::http;

const SCRIPT: &str = "GET /ready?replicas=all&actors=tried";
const MANIFEST: &str = "GET /ready?actors=tried";

#[derive(Default)]
struct Pool;

#[tumen::worker("pool")]
impl Pool {
    fn ping(&mut self) {}
}

#[derive(Default)]
struct Job;

#[tumen::child("job")]
impl Job {
    fn ping(&mut self) {}
}

#[derive(Default)]
struct Tenant;

#[tumen::child("tenant")]
impl Tenant {
    fn ping(&mut self) {}
}

fn setup(node: Builder) -> Builder {
    let node = node.partitions(3).register::<Pool>().register::<Job>().register::<Tenant>();
    node.singleton::<Job>("billing", ()).singleton::<Job>("mail", ())
}

async fn start(policy: RebalancePolicy) -> TestCluster {
    let cluster = TestCluster::new(3).seed(1).start(move |node| setup(node).rebalance(policy)).await;
    cluster.node(0).start_child::<Tenant>("acme", ()).await.unwrap();
    cluster
}

/// Probes a node until it passes. Returns the last answer if it doesn't.
async fn probe(cluster: &TestCluster, number: usize, request: &str, seconds: u32) -> Result<(), String> {
    let deadline = Instant::now() + seconds * SECOND;
    loop {
        match http(cluster, number, request, &[], "").await {
            (200, _) => return Ok(()),
            (_, reason) if Instant::now() > deadline => return Err(reason),
            _ => sleep(SECOND / 10).await,
        }
    }
}

/// Deploys a release with a fault, expects a stop before the last node, and then deploys a sound release.
async fn assert_stops(cluster: &TestCluster, request: &str, fault: fn() -> Injection, culprit: &str) {
    let mut stop = None;
    cluster.deploy(setup);
    for number in 0..2 {
        cluster.stop(number).await;
        cluster.inject(fault().node(number).hook(Hook::Start));
        cluster.restart(number).await;
        if let Err(err) = probe(cluster, number, request, 9).await {
            assert!(err.contains(culprit), "{err}");
            stop = Some(number);
            break;
        }
    }
    let stop = stop.expect("the rollout would stop the last sound node");

    let node = cluster.node(2);
    for key in 0..8 {
        node.worker::<Pool>(key.to_string()).ping().await.unwrap();
    }
    node.child::<Job>("billing").ping().await.unwrap();
    node.child::<Job>("mail").ping().await.unwrap();
    node.child::<Tenant>("acme").ping().await.unwrap();

    cluster.end_failures();
    cluster.restart(stop).await;
    probe(cluster, stop, request, 60).await.unwrap();
}

#[tokio::test]
async fn a_worker_that_does_not_start_stops_the_rollout() {
    let cluster = start(RebalancePolicy::default()).await;
    assert_stops(&cluster, MANIFEST, || Injection::error().kind("pool"), "worker pool").await;
}

#[tokio::test]
async fn a_script_waits_for_a_rebalance_if_no_new_node_has_started_a_worker() {
    let cluster = start(RebalancePolicy::Manual).await;
    cluster.restart(0).await;
    probe(&cluster, 0, SCRIPT, 9).await.unwrap();
    cluster.restart(1).await;
    let reason = probe(&cluster, 1, SCRIPT, 9).await.unwrap_err();
    assert!(reason.contains("tumen rebalance"), "{reason}");

    cluster.node(2).admin().rebalance_partitions().await.unwrap();
    probe(&cluster, 1, SCRIPT, 30).await.unwrap();
}

#[tokio::test]
async fn one_singleton_that_does_not_start_stops_the_rollout() {
    let cluster = start(RebalancePolicy::default()).await;
    assert_stops(&cluster, SCRIPT, || Injection::error().name("mail"), "child mail").await;
}

#[tokio::test]
async fn a_kind_of_child_that_does_not_start_stops_the_rollout() {
    let cluster = start(RebalancePolicy::default()).await;
    assert_stops(&cluster, MANIFEST, || Injection::panic().kind("tenant"), "kind tenant").await;
}

#[tokio::test]
async fn an_outage_for_everyone_leaves_all_nodes_in_the_load_balancer() {
    let cluster = start(RebalancePolicy::default()).await;
    probe(&cluster, 1, MANIFEST, 9).await.unwrap();
    for kind in ["pool", "job"] {
        cluster.inject(Injection::error().kind(kind).hook(Hook::Start));
    }
    let workers = (0..3).map(|partition| ActorId::worker("pool", partition));
    for actor in workers.chain([ActorId::child("mail")]) {
        cluster.node(0).admin().restart_actor(actor).await.unwrap();
    }
    sleep(3 * SECOND).await;

    assert_eq!(http(&cluster, 1, MANIFEST, &[], "").await.0, 200);
    for number in 0..3 {
        assert_eq!(http(&cluster, number, "GET /ready", &[], "").await.0, 200);
        assert_eq!(http(&cluster, number, SCRIPT, &[], "").await.0, 503);
        // The other two are probed only now, as if they had started during the outage.
        probe(&cluster, number, MANIFEST, 30).await.unwrap();
    }
    assert_eq!(http(&cluster, 0, "GET /ready?actors=all", &[], "").await.0, 400);
}

/// Adds a node on which no tenant starts. It passes once an operator has mended the cause.
async fn assert_canary_is_named(cluster: &TestCluster, children: &[String]) {
    cluster.inject(Injection::error().kind("tenant").node(3).hook(Hook::Start));
    let canary = cluster.add_node().await;
    let reason = probe(cluster, canary, MANIFEST, 9).await.unwrap_err();
    assert!(reason.contains("kind tenant"), "{reason}");
    let (_, health) = http(cluster, 0, "GET /health/cluster", &[], "").await;
    assert!(health.contains("none like it has started on node-3"), "{health}");
    for name in children {
        cluster.node(0).child::<Tenant>(name).ping().await.unwrap();
    }

    cluster.end_failures();
    cluster.node(0).admin().restart_actor(ActorId::kind("tenant")).await.unwrap();
    probe(cluster, canary, MANIFEST, 9).await.unwrap();
    assert_eq!(cluster.node(0).admin().troubled_actors(), []);
}

#[tokio::test]
async fn a_canary_on_which_no_shard_starts_is_not_ready() {
    // With the setting, only the trial brings a shard to the canary.
    let with_set =
        |node| setup(node).rebalance_children_after(600 * SECOND).shards::<Tenant>("orders", 6, ());
    let cluster = TestCluster::new(3).seed(1).start(with_set).await;
    sleep(SECOND).await;
    let set = cluster.node(0).admin().shard_set("orders").unwrap();
    let shards: Vec<String> = set.shards.into_iter().map(|shard| shard.name).collect();
    cluster.deploy(with_set);
    assert_canary_is_named(&cluster, &shards).await;
}

#[tokio::test]
async fn a_canary_tries_children_with_a_limit_and_gives_none_up() {
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    let names: Vec<String> = (0..6).map(|number| format!("tenant-{number}")).collect();
    for name in &names {
        cluster.node(0).start_child_with::<Tenant>(name, (), ChildSpec::new().restarts_max(0)).await.unwrap();
    }
    cluster.deploy(setup);
    assert_canary_is_named(&cluster, &names).await;
}

#[tokio::test]
async fn health_names_a_canary_that_is_not_probed() {
    let cluster =
        TestCluster::new(2).seed(1).start(|node| setup(node).shards::<Tenant>("orders", 6, ())).await;
    cluster.inject(Injection::error().kind("tenant").node(2).hook(Hook::Start));
    cluster.add_node().await;
    sleep(12 * SECOND).await;
    let (_, health) = http(&cluster, 0, "GET /health/cluster", &[], "").await;
    assert!(health.contains("none like it has started on node-2"), "{health}");
}

#[tokio::test]
async fn a_canary_tries_a_singleton_that_the_eldest_node_does_not_run() {
    let release = |node: Builder| node.partitions(3).register::<Tenant>().singleton::<Tenant>("acme", ());
    let cluster = TestCluster::new(3).seed(1).start(release).await;
    probe(&cluster, 1, MANIFEST, 9).await.unwrap();

    cluster.deploy(move |node| release(node).register::<Job>().singleton::<Job>("mail", ()));
    assert_canary_is_named(&cluster, &["acme".to_owned()]).await;
}

#[tokio::test]
async fn a_canary_tries_only_children_that_are_not_pinned() {
    let cluster = start(RebalancePolicy::default()).await;
    let old = cluster.node(1);
    let pinned = ["acme", "billing", "pinned-1", "pinned-2", "pinned-3", "pinned-4"];
    for name in pinned[2..].iter().chain(&["free"]) {
        old.start_child::<Tenant>(name, ()).await.unwrap();
    }
    for name in pinned {
        old.admin().move_child_to(name, old.name()).await.unwrap();
    }

    cluster.deploy(setup);
    let canary = cluster.add_node().await;
    probe(&cluster, canary, MANIFEST, 30).await.unwrap();

    let host = |name: &str| cluster.number_of(&old.lookup(name).unwrap().unwrap().node.node);
    assert_eq!(pinned.map(host), [1; 6]);
    assert_eq!(["free", "mail"].map(host), [canary; 2]);
}

/// The node that joins a cluster of three.
const CANARY: &str = "node-3";

struct Broken;

#[tumen::child("broken")]
impl Broken {
    async fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        if cx.node_handle().name().as_str() != CANARY {
            return Ok(Self);
        }
        sleep(3 * SECOND).await;
        Err(Error::failed("the password is wrong"))
    }
}

struct Slow;

#[tumen::child("slow")]
impl Slow {
    async fn start(cx: &mut ChildContext<Self>) -> Self {
        if cx.node_handle().name().as_str() == CANARY {
            sleep(18 * SECOND).await;
        }
        Self
    }
}

#[tokio::test]
async fn a_probe_keeps_naming_an_error_during_retries_and_slow_starts() {
    let with_both = |node: Builder| {
        let node = node.partitions(3).health_interval(SECOND).register::<Broken>().register::<Slow>();
        node.singleton::<Broken>("broken", ()).singleton::<Slow>("slow", ())
    };
    let cluster = TestCluster::new(3).seed(1).start(with_both).await;
    cluster.deploy(with_both);
    let canary = cluster.add_node().await;
    probe(&cluster, canary, MANIFEST, 6).await.unwrap_err();

    for _ in 0..80 {
        let (status, reason) = http(&cluster, canary, MANIFEST, &[], "").await;
        assert_eq!(status, 503);
        assert!(reason.contains("the password is wrong"), "{reason}");
        sleep(SECOND / 2).await;
    }
}
