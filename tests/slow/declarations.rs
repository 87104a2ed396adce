//! A builder's declaration applies before the first start, and falls back to the previous one if it can't start.

use std::cell::{Cell, RefCell};

use tokio::time::sleep;
use tumen::prelude::*;
use tumen::supervision::ActorId;
use tumen::testing::TestCluster;
use tumen::{Builder, ChildSpec};

use crate::http_client::http;
use crate::{SECOND, assert_fails};

/// Number of the queue's partitions. A shard beyond them can't start.
const PARTITIONS: u32 = 6;

thread_local! {
    /// Name and URL of each start that has succeeded.
    static STARTS: RefCell<Vec<String>> = RefCell::default();
    /// The beginning of the URLs that don't answer.
    static AWAY: Cell<&'static str> = const { Cell::new("wrong") };
}

struct Reader(String);

#[tumen::child("reader")]
impl Reader {
    fn start(url: String, cx: &mut ChildContext<Self>) -> Result<Self> {
        if url.starts_with(AWAY.get()) || cx.shard().is_some_and(|shard| shard.index() >= PARTITIONS) {
            return Err(Error::failed("no such queue"));
        }
        STARTS.with_borrow_mut(|starts| starts.push(format!("{} {url}", cx.name())));
        Ok(Self(url))
    }

    fn url(&self) -> String {
        self.0.clone()
    }

    fn plan(&mut self, name: String, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.schedule(&name, 3600 * SECOND).run()
    }

    fn unplan(&mut self, name: String, cx: &mut ChildContext<Self>) {
        cx.cancel_schedule(&name);
    }

    fn run(&mut self) {}
}

#[derive(Clone, Copy)]
struct Release {
    url: &'static str,
    count: u32,
    label: Option<&'static str>,
}

impl Release {
    const FIRST: Self = Self { url: "first", count: 4, label: None };

    fn setup(self, node: Builder) -> Builder {
        let spec = self.label.map_or_else(ChildSpec::new, |label| ChildSpec::new().requires(label));
        node.partitions(1)
            .register::<Reader>()
            .singleton_with::<Reader>("billing", self.url.into(), spec.clone())
            .shards_with::<Reader>("orders", self.count, self.url.into(), spec.clone())
            .shards_with::<Reader>("limited", self.count, self.url.into(), spec.restarts_max(1))
    }

    async fn deploy(self, cluster: &TestCluster) {
        cluster.deploy(move |node| self.setup(node));
        cluster.rolling_restart().await;
    }
}

async fn start() -> TestCluster {
    let cluster = TestCluster::new(2).seed(1).disks().start(|node| Release::FIRST.setup(node)).await;
    cluster.wait_for_shards().await;
    cluster
}

async fn assert_all_run_with(cluster: &TestCluster, url: &str) {
    let node = cluster.any_node();
    assert_eq!(node.child::<Reader>("billing").url().await.unwrap(), url);
    for shard in ["orders", "limited"].iter().flat_map(|set| node.shards::<Reader>(set).unwrap()) {
        assert_eq!(shard.url().await.unwrap(), url);
    }
}

/// Returns the names of the unhealthy actors, after it has checked that all are held back for this reason.
fn held_back(cluster: &TestCluster, reason: &str) -> String {
    let mut names = Vec::new();
    for actor in cluster.any_node().admin().troubled_actors() {
        assert!(actor.detail.contains("previous declaration"), "{actor:?}");
        assert!(actor.detail.contains(reason), "{actor:?}");
        names.push(actor.name);
    }
    names.sort();
    names.join(" ")
}

#[tokio::test]
async fn a_label_that_no_node_has_waits_for_such_a_node() {
    let cluster = start().await;
    Release { url: "second", label: Some("gup"), ..Release::FIRST }.deploy(&cluster).await;
    sleep(5 * SECOND).await;
    assert_all_run_with(&cluster, "first").await;
    assert_eq!(held_back(&cluster, "gup"), "billing limited orders");

    cluster.set_labels(1, &["gup"]);
    cluster.restart(1).await;
    sleep(10 * SECOND).await;
    assert_all_run_with(&cluster, "second").await;
    assert_eq!(held_back(&cluster, ""), "");
}

#[tokio::test]
async fn a_wrong_argument_is_taken_back_and_no_call_fails() {
    let cluster = start().await;
    Release { url: "wrong", ..Release::FIRST }.deploy(&cluster).await;
    for _ in 0..16 {
        assert_all_run_with(&cluster, "first").await;
        sleep(SECOND / 2).await;
    }
    assert_eq!(held_back(&cluster, "no such queue"), "billing limited orders");
    let (_, health) = http(&cluster, 0, "GET /health/cluster", &[], "").await;
    assert!(health.contains("actor_fails_to_start"), "{health}");

    AWAY.set("none");
    cluster.node(0).admin().restart_actor(ActorId::kind("reader")).await.unwrap();
    sleep(8 * SECOND).await;
    assert_all_run_with(&cluster, "wrong").await;
    assert_eq!(held_back(&cluster, ""), "");
}

#[tokio::test]
async fn the_pause_after_a_wrong_argument_outlasts_the_eldest_node() {
    let cluster = start().await;
    Release { url: "wrong", ..Release::FIRST }.deploy(&cluster).await;
    sleep(10 * SECOND).await;

    // A further attempt would succeed, and so show.
    AWAY.set("none");
    cluster.restart(0).await;
    sleep(8 * SECOND).await;
    assert_all_run_with(&cluster, "first").await;
    assert_eq!(held_back(&cluster, ""), "billing limited orders");
}

#[tokio::test]
async fn a_count_stays_once_a_shard_has_worked_with_it() {
    let cluster = start().await;
    Release { count: PARTITIONS + 1, ..Release::FIRST }.deploy(&cluster).await;
    sleep(30 * SECOND).await;

    assert_eq!(cluster.node(0).admin().shard_set("orders").unwrap().count, PARTITIONS + 1);
    let (_, health) = http(&cluster, 0, "GET /health/cluster", &[], "").await;
    assert!(health.contains("actor_fails_to_start") && health.contains("no such queue"), "{health}");
}

#[tokio::test]
async fn a_count_with_which_no_shard_works_gives_way_to_that_of_the_operator() {
    let cluster = start().await;
    cluster.node(0).admin().resize("orders", 5).await.unwrap();
    Release { count: PARTITIONS + 1, url: "wrong", ..Release::FIRST }.deploy(&cluster).await;
    sleep(10 * SECOND).await;

    assert_eq!(cluster.node(0).admin().shard_set("orders").unwrap().count, 5);
    assert_all_run_with(&cluster, "first").await;
    assert_eq!(held_back(&cluster, "no such queue"), "billing limited orders");
}

#[tokio::test]
async fn an_outage_is_no_fault_of_the_declaration() {
    let cluster = start().await;
    AWAY.set("");
    Release { url: "second", ..Release::FIRST }.deploy(&cluster).await;
    sleep(10 * SECOND).await;

    AWAY.set("none");
    cluster.node(0).admin().restart_actor(ActorId::kind("reader")).await.unwrap();
    assert_all_run_with(&cluster, "second").await;
}

/// Stops all nodes before it starts the next release, which also renames a singleton.
async fn assert_recreates(cluster: TestCluster) {
    cluster.wait_for_shards().await;
    sleep(3 * SECOND).await;
    tokio::join!(biased; cluster.stop(0), cluster.stop(1));

    STARTS.take();
    cluster.deploy(|node| {
        let node = Release { url: "second", ..Release::FIRST }.setup(node);
        node.singleton::<Reader>("post", "second".into()).renamed_singleton("mail", "post")
    });
    cluster.restart_all().await;
    cluster.settle().await;
    assert_all_run_with(&cluster, "second").await;
    assert_eq!(cluster.any_node().child::<Reader>("post").url().await.unwrap(), "second");

    let starts = STARTS.take();
    assert!(starts.iter().all(|start| start.ends_with("second")), "{starts:?}");
}

fn with_mail(node: Builder) -> Builder {
    Release::FIRST.setup(node).singleton::<Reader>("mail", "first".into())
}

#[tokio::test]
async fn nothing_starts_with_the_arguments_on_the_disks() {
    assert_recreates(TestCluster::new(2).seed(2).disks().start(with_mail).await).await;
}

#[tokio::test]
async fn nothing_starts_with_the_arguments_in_the_arbiter() {
    assert_recreates(TestCluster::new(2).seed(3).arbiter().start(with_mail).await).await;
}

#[tokio::test]
async fn messages_right_after_ready_wait_for_the_first_start() {
    let cluster = TestCluster::new(1).seed(4).start(|node| node.partitions(1)).await;
    cluster.deploy(|node| Release::FIRST.setup(node));
    let node = cluster.node(cluster.add_node().await);
    node.ready().await.unwrap();

    node.child::<Reader>("billing").cast().run().unwrap();
    node.shard::<Reader>("orders", "ann").cast().run().unwrap();
    assert_eq!(node.shard::<Reader>("limited", "ann").url().await.unwrap(), "first");
    assert_eq!(node.child::<Reader>("billing").url().await.unwrap(), "first");
}

#[tokio::test]
async fn a_33rd_schedule_does_not_take_the_place_of_a_stored_one() {
    let cluster = start().await;
    let node = cluster.node(0);
    let billing = node.child::<Reader>("billing");
    for number in 0..32 {
        billing.plan(format!("old-{number}")).await.unwrap();
    }
    sleep(SECOND).await;
    node.admin().move_child("billing").await.unwrap();
    sleep(SECOND).await;

    assert_fails(billing.plan("new".into()).await, "former instances have set old-0");
    billing.plan("old-1".into()).await.unwrap();
    billing.unplan("old-0".into()).await.unwrap();
    billing.plan("new".into()).await.unwrap();
    sleep(SECOND).await;
    assert_fails(billing.plan("old-0".into()).await, "at most 32");
}
