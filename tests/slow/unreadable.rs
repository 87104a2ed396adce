//! States and changes that can be written but not read, and an operator's tools for stored ones.

use std::time::Duration;

use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::time::sleep;
use tumen::Builder;
use tumen::health::{Reason, Status};
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::http_client::{HttpClient, http};
use crate::{SECOND, assert_fails};

#[derive(Default, Serialize, Deserialize)]
struct Tags<const CHECKS: bool> {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tags: Vec<String>,
    filter: Option<Filter>,
}

#[derive(Serialize, Deserialize)]
enum Filter {
    Not { inner: Box<Self> },
    All,
}

messages! {
    Set(Vec<String>) -> usize;
    Nest(u32) -> ();
    Len -> usize;
}

impl<const CHECKS: bool> Entity for Tags<CHECKS> {
    const KIND: &'static str = "tags";
    const CHECKS_READ_BACK: bool = CHECKS;
}

impl<const CHECKS: bool> EntityHandler<Set> for Tags<CHECKS> {
    async fn handle(&mut self, Set(tags): Set, cx: &mut EntityContext<Self>) -> Result<usize> {
        cx.remind("review", Duration::from_secs(86_400))?;
        Ok(std::mem::replace(&mut self.tags, tags).len())
    }
}

impl<const CHECKS: bool> EntityHandler<Nest> for Tags<CHECKS> {
    async fn handle(&mut self, Nest(depth): Nest, _: &mut EntityContext<Self>) -> Result<()> {
        self.filter = Some((0..depth).fold(Filter::All, |inner, _| Filter::Not { inner: inner.into() }));
        Ok(())
    }
}

impl<const CHECKS: bool> EntityQuery<Len> for Tags<CHECKS> {
    fn query(&self, _: Len) -> Result<usize> {
        Ok(self.tags.len())
    }
}

fn tags<const CHECKS: bool>(node: Builder) -> Builder {
    node.entity::<Tags<CHECKS>>(|e| e.handles::<Set>().handles::<Nest>().queries::<Len>())
}

fn one_tag() -> Set {
    Set(vec!["new".into()])
}

/// Returns the number of unreadable entities on which the health of all nodes agrees.
async fn counted(cluster: &TestCluster) -> u64 {
    sleep(SECOND).await;
    let counts = [0, 1, 2].map(|number| {
        let health = cluster.node(number).health();
        let count = health.reasons.iter().find_map(|reason| match reason {
            Reason::EntitiesUnreadable { entities, kinds } if kinds == &["tags"] => Some(*entities),
            _ => None,
        });
        assert!(count.is_none() || health.status != Status::Healthy);
        count.unwrap_or(0)
    });
    assert_eq!(counts, [counts[0]; 3]);
    counts[0]
}

#[tokio::test]
async fn a_handler_whose_state_does_not_read_back_fails_and_changes_nothing() {
    let cluster = TestCluster::new(3).seed(12).start(tags::<true>).await;
    let ann = cluster.node(0).entity::<Tags<true>>("ann");
    assert_fails(ann.call(Set(Vec::new())).await, "would not read back: missing field `tags`");
    assert_eq!(cluster.node(0).entities::<Tags<true>>().count("").await.unwrap(), 0);
    ann.call(one_tag()).await.unwrap();
    assert_fails(ann.call(Set(Vec::new())).await, "the entity is unchanged");
    ann.call(Nest(300)).await.unwrap();
    assert_fails(ann.call(Nest(600)).await, "levels deep");
    cluster.rolling_restart().await;
    assert_eq!(cluster.node(0).entity::<Tags<true>>("ann").call(one_tag()).await.unwrap(), 1);
    assert_eq!(HttpClient::of(&cluster).send("GET /state/entities/tags/ann", "").await.0, 200);
    assert_eq!(counted(&cluster).await, 0);
}

/// Starts a cluster with the entities 0 to 9. The first three can't be read.
async fn with_unreadable_entities() -> TestCluster {
    let cluster = TestCluster::new(3).seed(13).start(tags::<false>).await;
    for key in 0..10 {
        let set = if key < 3 { Set(Vec::new()) } else { one_tag() };
        cluster.node(0).entity::<Tags<false>>(key.to_string()).call(set).await.unwrap();
    }
    cluster
}

#[tokio::test]
async fn health_counts_unreadable_entities_after_a_call_and_after_a_deploy() {
    let cluster = with_unreadable_entities().await;
    assert_fails(cluster.node(1).entity::<Tags<false>>("0").query(Len).await, "`tumen entity`");
    assert_eq!(counted(&cluster).await, 1);
    cluster.rolling_restart().await;
    assert_eq!(counted(&cluster).await, 3, "without a call");
    cluster.node(2).entities::<Tags<false>>().delete("1").await.unwrap();
    assert_eq!(counted(&cluster).await, 2);

    #[derive(Default, Serialize, Deserialize)]
    struct Mended {
        #[serde(default)]
        tags: Vec<String>,
    }
    impl Entity for Mended {
        const KIND: &'static str = "tags";
    }
    cluster.deploy(|node| node.entity::<Mended>(|e| e).removed("tags.filter"));
    cluster.rolling_restart().await;
    assert_eq!(counted(&cluster).await, 0);
}

/// Adds up a metric of the kind over these nodes.
async fn metric(cluster: &TestCluster, nodes: &[usize], name: &str) -> u64 {
    let prefix = format!("{name}{{kind=\"tags\"}} ");
    let mut sum = 0;
    for node in nodes {
        let (_, metrics) = http(cluster, *node, "GET /metrics", &[], "").await;
        sum += metrics.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse::<u64>().unwrap();
    }
    sum
}

#[tokio::test]
async fn a_new_primary_counts_and_checks_the_entities_in_files_and_those_since() {
    let setup = |node: Builder| tags::<false>(node).partitions(1).mode(Mode::Sync);
    let cluster = TestCluster::new(3).seed(14).disks().start(setup).await;
    let primary = cluster.primary_of("any");
    let others: Vec<_> = (0..3).filter(|node| *node != primary).collect();
    let node = cluster.node(others[0]);
    let set = async |keys: std::ops::Range<u32>, tags: usize| {
        for key in keys {
            node.entity::<Tags<false>>(key.to_string())
                .call(Set(vec!["x".repeat(2000); tags]))
                .await
                .unwrap();
        }
    };
    set(0..3, 0).await;
    set(3..300, 1).await;
    sleep(20 * SECOND).await;
    assert!(!HttpClient::of(&cluster).send("GET /metrics", "").await.1.contains("\ntumen_file_bytes 0\n"));

    node.entities::<Tags<false>>().delete("0").await.unwrap();
    set(290..310, 1).await;
    set(308..312, 0).await;
    cluster.kill(primary).await;
    sleep(6 * SECOND).await;
    assert_eq!(metric(&cluster, &others, "tumen_entities").await, 311);
    assert_eq!(metric(&cluster, &others, "tumen_entities_unreadable").await, 6);
}

#[tokio::test]
async fn an_operator_exports_shows_and_deletes_unreadable_entities() {
    let cluster = with_unreadable_entities().await;
    cluster.rolling_restart().await;
    let http = HttpClient::of(&cluster);
    let (_, export) = http.send("GET /state/entities/tags", "").await;
    let lines: Vec<Value> = export.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let mut noted: Vec<_> =
        lines.iter().filter(|it| it["unreadable"].is_string()).map(|it| &it["key"]).collect();
    noted.sort_by_key(ToString::to_string);
    assert_eq!(noted, ["0", "1", "2"]);
    assert_eq!(lines[10], json!({ "end": 7, "skipped": 3 }));
    let exported: Vec<_> = cluster.node(0).entities::<Tags<false>>().export("").collect().await;
    assert_eq!((exported.len(), exported.iter().flatten().count()), (10, 7));

    let shown: Value = serde_json::from_str(&http.send("GET /state/entities/tags/0", "").await.1).unwrap();
    assert_eq!(shown["state"], json!({ "filter": null }));
    assert_eq!(
        (&shown["unreadable"], &shown["reminders"][0]["name"]),
        (&json!("missing field `tags`"), &json!("review"))
    );

    for (request, status) in [
        ("tags/0", 204),
        ("tags/0", 404),
        ("tags%2F1/x", 404),
        ("tags/5", 409),
        ("tags/5?force=maybe", 400),
        ("tags/5?force=true", 204),
    ] {
        assert_eq!(http.send(&format!("DELETE /state/entities/{request}"), "").await.0, status, "{request}");
    }
    assert_eq!(counted(&cluster).await, 2);
    let (_, metrics) = http.send("GET /metrics", "").await;
    assert!(metrics.contains("tumen_entities_unreadable{"), "{metrics}");
    assert_eq!(
        cluster.node(1).entity::<Tags<false>>("0").call(one_tag()).await.unwrap(),
        0,
        "it begins anew"
    );
}

#[derive(Default, Serialize, Deserialize)]
struct Lengths(usize);

impl Worker for Lengths {
    const KIND: &'static str = "lengths";
}

impl Replicated for Lengths {
    type Change = Tags<true>;

    fn apply(&mut self, change: Tags<true>) {
        self.0 += change.tags.len();
    }
}

impl Handle<Set> for Lengths {
    async fn handle(&mut self, Set(tags): Set, cx: &mut Context<Self>) -> Result<usize> {
        cx.commit(self, Tags { tags, filter: None }).map(|()| self.0)
    }
}

#[tokio::test]
async fn a_change_that_does_not_read_back_is_rejected_and_stops_no_replica() {
    let cluster =
        TestCluster::new(3).seed(14).start(|node| node.replicated::<Lengths>(|w| w.handles::<Set>())).await;
    assert_fails(cluster.node(0).call("any", Set(Vec::new())).await, "a change would not read back");
    cluster.settle().await;
    assert_eq!(cluster.node(0).call("any", one_tag()).await.unwrap(), 1);
}
