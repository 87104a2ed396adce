//! Children run on the nodes whose labels they require or prefer, and wait for such a node.

use serde_json::{Value, json};
use tokio::time::sleep;
use tumen::config::{Config, Layer, Source};
use tumen::names::{NodeTraits, Placement, PlacementRequest, PlacementStrategy};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, ChildSpec};

use crate::http_client::http;
use crate::{SECOND, assert_fails};

struct Render {
    frames: u64,
}

#[tumen::child("render")]
impl Render {
    /// It fails to start on the node `broken_on`.
    fn start(broken_on: String, cx: &mut ChildContext<Self>) -> Result<Self> {
        if cx.node().as_str() == broken_on {
            return Err(Error::rejected("no driver"));
        }
        Ok(Self { frames: cx.saved()?.unwrap_or(0) })
    }

    async fn draw(&mut self, cx: &mut ChildContext<Self>) -> Result<u64> {
        self.frames += 1;
        cx.save(&self.frames).await?;
        Ok(self.frames)
    }

    async fn own(&mut self, cx: &mut ChildContext<Self>, name: String) -> Result<()> {
        cx.start_child_with::<Self>(name, String::new(), gpu()).await.map(drop)
    }
}

/// Selects the node with the label `ssd` in the zone `b`.
struct SsdInB;

impl Placement for SsdInB {
    fn pick_by_traits(&self, _: &PlacementRequest<'_>, traits: &[&NodeTraits]) -> Option<usize> {
        traits.iter().position(|node| node.labels.contains("ssd") && node.is_in("b"))
    }
}

fn setup(node: Builder) -> Builder {
    node.partitions(1).register::<Render>().placement("ssd-in-b", SsdInB)
}

fn gpu() -> ChildSpec {
    ChildSpec::new().requires("gpu")
}

async fn start(cluster: &TestCluster, name: &str, spec: ChildSpec) -> Result<()> {
    cluster.any_node().start_child_with::<Render>(name, String::new(), spec).await.map(drop)
}

async fn draw(cluster: &TestCluster, name: &str) -> Result<u64> {
    cluster.any_node().child::<Render>(name).draw().await
}

fn host(cluster: &TestCluster, name: &str) -> Option<usize> {
    cluster.any_node().lookup(name).ok().flatten().map(|found| cluster.number_of(&found.node.node))
}

fn health(cluster: &TestCluster) -> String {
    cluster.any_node().health().reasons.iter().map(ToString::to_string).collect()
}

async fn wait_until(cluster: &TestCluster, what: &str, holds: impl Fn() -> bool) {
    for _ in 0..300 {
        if holds() {
            return;
        }
        sleep(SECOND / 10).await;
    }
    panic!(
        "not in time: {what}; {:?}; {}",
        cluster.any_node().which_children("", 100).unwrap_or_default(),
        health(cluster)
    );
}

async fn wait_for_host(cluster: &TestCluster, name: &str, number: usize) {
    wait_until(cluster, &format!("{name} on {number}"), || host(cluster, name) == Some(number)).await;
}

async fn relabel(cluster: &TestCluster, number: usize, labels: &[&str]) {
    cluster.set_labels(number, labels);
    cluster.restart(number).await;
    cluster.settle().await;
}

async fn request(cluster: &TestCluster, line: &str, body: &str) -> String {
    let (status, text) = http(cluster, 0, line, &[], body).await;
    assert!(status < 300, "{line}: {status} {text}");
    text
}

async fn request_json(cluster: &TestCluster, line: &str, body: &str) -> Value {
    serde_json::from_str(&request(cluster, line, body).await).unwrap()
}

#[tokio::test]
async fn a_child_waits_for_its_label_and_follows_it() {
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    let waits = start(&cluster, "a", gpu()).await.unwrap_err();
    assert!(matches!(&waits, Error::ChildWaits(reason) if reason.contains("label gpu")), "{waits}");
    assert_eq!((waits.changed(), waits.is_safe_to_retry()), (Some(true), true));
    start(&cluster, "owner", ChildSpec::new()).await.unwrap();
    assert_fails(cluster.node(0).child::<Render>("owner").own("owned".into()).await, "label gpu");

    assert_fails(draw(&cluster, "a").await, "waits for a node: no member with the label gpu");
    wait_until(&cluster, "a report", || health(&cluster).contains("label gpu")).await;
    assert!(request(&cluster, "GET /health/cluster", "").await.contains("actor_waits_for_node"));

    relabel(&cluster, 2, &["gpu"]).await;
    wait_for_host(&cluster, "a", 2).await;
    wait_for_host(&cluster, "owned", 2).await;
    start(&cluster, "a", gpu().requires("gpu")).await.unwrap();
    assert_eq!(draw(&cluster, "a").await.unwrap(), 1);
    wait_until(&cluster, "no report", || !health(&cluster).contains("label gpu")).await;

    relabel(&cluster, 2, &[]).await;
    assert_fails(draw(&cluster, "a").await, "label gpu");
    relabel(&cluster, 1, &["gpu"]).await;
    wait_for_host(&cluster, "a", 1).await;
    assert_eq!(draw(&cluster, "a").await.unwrap(), 2);
    cluster.assert_invariants();
}

#[tokio::test]
async fn preferences_yield_to_failures_and_a_placement_sees_labels() {
    let cluster = TestCluster::new(3).seed(2).labels(1, &["ssd"]).labels(2, &["ssd", "gpu"]);
    let cluster = cluster.zone(0, "a").zone(1, "b").zone(2, "c").start(setup).await;
    let ssd = || ChildSpec::new().prefers("ssd");
    let cases = [
        (ChildSpec::new().prefers_zone("a"), 0),
        (ssd().prefers_zone("b"), 1),
        (ssd().prefers("gpu").placing(PlacementStrategy::LeastLoaded), 2),
        (gpu().prefers("tape").prefers_zone("a"), 2),
        (ChildSpec::new().placed_by("ssd-in-b").prefers("gpu"), 1),
    ];
    for (case, (spec, expected)) in cases.into_iter().enumerate() {
        for nth in 0..4 {
            let name = format!("{case}/{nth}");
            start(&cluster, &name, spec.clone()).await.unwrap();
            assert_eq!(host(&cluster, &name), Some(expected), "{name}");
        }
    }

    let prefers_gpu = ChildSpec::new().prefers("gpu");
    cluster.node(0).start_child_with::<Render>("broken", "node-2".into(), prefers_gpu).await.unwrap();
    assert!(matches!(host(&cluster, "broken"), Some(0 | 1)));
    cluster.node(0).terminate_child("broken").await.unwrap();

    cluster.stop(2).await;
    wait_for_host(&cluster, "2/0", 1).await;
    relabel(&cluster, 2, &["ssd", "gpu"]).await;
    wait_for_host(&cluster, "3/0", 2).await;
    assert_eq!(host(&cluster, "2/0"), Some(1));
    cluster.node(0).admin().rebalance_children().await.unwrap();
    wait_for_host(&cluster, "2/0", 2).await;
}

#[tokio::test]
#[ignore = "slow: .ci/full runs it"]
async fn a_singleton_follows_its_declared_labels_and_keeps_them_in_the_arbiters_copy() {
    let requiring = |label: &'static str| {
        move |node: Builder| {
            setup(node).singleton_with::<Render>("one", String::new(), ChildSpec::new().requires(label))
        }
    };
    let cluster = TestCluster::new(3).seed(3).arbiter().labels(1, &["gpu"]);
    let cluster = cluster.start(requiring("tpu")).await;
    wait_until(&cluster, "a report", || health(&cluster).contains("label tpu")).await;

    cluster.deploy(requiring("gpu"));
    cluster.rolling_restart().await;
    wait_for_host(&cluster, "one", 1).await;
    assert_eq!(draw(&cluster, "one").await.unwrap(), 1);
    start(&cluster, "a", gpu()).await.unwrap();

    for number in 0..3 {
        cluster.stop(number).await;
    }
    cluster.set_labels(1, &[]);
    cluster.set_labels(2, &["gpu"]);
    cluster.restart_all().await;
    wait_for_host(&cluster, "a", 2).await;
    wait_for_host(&cluster, "one", 2).await;
    assert_eq!(draw(&cluster, "one").await.unwrap(), 2);
}

#[tokio::test]
async fn http_shows_labels_and_a_restore_keeps_them_without_their_node() {
    let cluster = TestCluster::new(2).seed(4).labels(1, &["ssd", "gpu"]).start(setup).await;
    assert_eq!(request_json(&cluster, "GET /cluster", "").await["labels"], json!({"node-1": ["gpu", "ssd"]}));
    let body = r#"{"name":"a","kind":"render","requires":["gpu"],"prefers_zone":"b","placing":"random"}"#;
    let child = request_json(&cluster, "POST /children", body).await;
    let shown = ["node", "requires", "prefers_zone", "placing"].map(|field| child[field].clone());
    assert_eq!(json!(shown), json!(["node-1", ["gpu"], "b", "random"]));
    assert_eq!(http(&cluster, 0, "POST /children", &[], &body.replace("requires", "require")).await.0, 400);

    let backup = request(&cluster, "GET /backup/children", "").await;
    let records: Vec<_> = backup.lines().filter(|line| !line.starts_with(r#"{"end""#)).collect();
    drop(cluster);

    let cluster = TestCluster::new(1).seed(4).start(setup).await;
    let id = request_json(&cluster, "POST /restore", r#"{"backup": "b"}"#).await["id"].take();
    let id = request_json(&cluster, &format!("POST /restore/children?restore={id}"), "").await["id"].take();
    request(&cluster, &format!("POST /backup/children?restore={id}&existing=replace"), &records.join("\n"))
        .await;
    request(&cluster, &format!("DELETE /restore?restore={id}"), "").await;
    assert_fails(draw(&cluster, "a").await, "label gpu");

    cluster.set_labels(1, &["gpu"]);
    cluster.add_node().await;
    wait_for_host(&cluster, "a", 1).await;
}

#[tokio::test]
async fn invalid_labels_are_rejected() {
    let resolve = |labels: &str| {
        let mut layer = Layer::new(Source::Flag);
        layer.say("name", &["a".to_owned()]);
        layer.say("labels", &[labels.to_owned()]);
        Config::resolve([layer]).map_or_else(|reason| reason.to_string(), |config| config.labels.to_string())
    };
    let many: Vec<String> = (0..17).map(|nth| format!("label-{nth}")).collect();
    assert_eq!(resolve("ssd, gpu,ssd"), "gpu,ssd");
    assert!(resolve(&many.join(",")).contains("the limit is 16"));
    for label in ["a b", "tier=hot", &"x".repeat(33)] {
        assert!(resolve(label).contains("a label has 1 to 32"), "{label}");
    }

    let cluster = TestCluster::new(1).seed(5).start(setup).await;
    assert_fails(start(&cluster, "a", ChildSpec::new().requires("")).await, "a label has 1 to 32");
    assert_fails(start(&cluster, "a", ChildSpec::new().prefers_zone("a b")).await, "not a valid zone");
    assert_fails(start(&cluster, "a", many[..12].iter().fold(gpu(), ChildSpec::prefers)).await, "too long");
    assert_eq!(cluster.node(0).count_children().unwrap().children, 0);
}
