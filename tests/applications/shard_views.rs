//! Sets of shards over HTTP, in the supervision tree and in the metrics.

use std::time::Duration;

use axum::Extension;
use serde_json::{Value, json};
use tokio::time::sleep;
use tumen::Builder;
use tumen::http::Role;
use tumen::prelude::*;
use tumen::shards::index_of;
use tumen::supervision::{ClusterTree, Supervision, TreeRole, Trouble};
use tumen::testing::TestCluster;

use crate::http_client::{HttpClient, http};

const SECOND: Duration = Duration::from_secs(1);
const SET: &str = "/cluster/shards/orders";

#[derive(Default)]
struct Reader;

#[tumen::child("reader")]
impl Reader {
    const SUPERVISION: Supervision = Supervision::new().stuck_after(SECOND);

    #[http]
    fn index(&mut self, cx: &mut ChildContext<Self>) -> Option<u32> {
        cx.shard().map(|shard| shard.index())
    }

    async fn save(&mut self, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.save(&7).await
    }

    async fn hang(&mut self) {
        std::future::pending::<()>().await;
    }
}

/// Has the same message, and no set.
#[derive(Default)]
struct Other;

#[tumen::child("other")]
impl Other {
    #[http]
    fn index(&self) {}
}

fn without_set(node: Builder) -> Builder {
    node.partitions(4).register::<Reader>().register::<Other>()
}

async fn start() -> TestCluster {
    let cluster =
        TestCluster::new(3).seed(1).start(|node| without_set(node).shards::<Reader>("orders", 12, ())).await;
    sleep(5 * SECOND).await;
    cluster
}

async fn send(cluster: &TestCluster, request: &str, body: &str) -> (u16, Value) {
    let (status, text) = http(cluster, 0, request, &[], body).await;
    (status, text.parse().unwrap_or_default())
}

async fn assert_metrics(cluster: &TestCluster, expected: &[(&str, u32)]) {
    let page = http(cluster, 0, "GET /metrics", &[], "").await.1;
    let lines: Vec<&str> = page.lines().filter(|line| line.starts_with("tumen_shards_")).collect();
    for (name, value) in expected {
        let line = format!(r#"tumen_shards_{name}{{set="orders"}} {value}"#);
        assert!(lines.contains(&&*line), "{line} is not among {lines:#?}");
    }
}

async fn tree(cluster: &TestCluster, query: &str) -> ClusterTree {
    serde_json::from_value(send(cluster, &format!("GET /cluster/tree?{query}"), "").await.1).unwrap()
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn an_operator_resizes_purges_and_removes_a_set() {
    let cluster = start().await;
    let (_, list) = send(&cluster, "GET /cluster/shards", "").await;
    assert_eq!(list["sets"][0]["shards"][11]["status"], "running", "{list}");
    assert_metrics(&cluster, &[("wanted", 12), ("running", 12), ("held", 4), ("resizing", 0)]).await;

    let resize = format!("PUT {SET}");
    for body in ["", "{}", r#"{"count":-1}"#, r#"{"count":"4"}"#, r#"{"Count":4}"#, r#"{"count":1025}"#] {
        let (status, error) = send(&cluster, &resize, body).await;
        assert!(
            matches!(status, 400 | 422) && error["error"]["changed"] == false,
            "{body}: {status} {error}"
        );
    }
    for request in ["GET ?", "PUT ?", "DELETE ?", "POST ?/purge"] {
        let request = request.replace('?', "/cluster/shards/nothing");
        let (status, error) = send(&cluster, &request, r#"{"count":4}"#).await;
        assert_eq!(status, 404, "{request}: {error}");
    }

    cluster.node(1).shard_at::<Reader>("orders", 9).save().await.unwrap();
    let (status, set) = send(&cluster, &resize, r#"{"count":3}"#).await;
    assert_eq!((status, &set["count"], &set["declared"]), (200, &json!(3), &json!(12)), "{set}");
    assert_metrics(&cluster, &[("wanted", 3), ("running", 3), ("removed_with_state", 1)]).await;
    assert_eq!(send(&cluster, &format!("POST {SET}/purge"), "").await, (200, json!({ "purged": [9] })));

    let (status, error) = send(&cluster, &format!("DELETE {SET}"), "").await;
    assert!((400..500).contains(&status), "a declared set stays: {status} {error}");
    cluster.deploy(without_set);
    cluster.rolling_restart().await;
    assert_eq!(send(&cluster, &format!("DELETE {SET}"), "").await, (204, Value::Null));
    assert_eq!(send(&cluster, "GET /cluster/shards", "").await, (200, json!({ "sets": [] })));
}

#[tokio::test]
async fn a_client_calls_a_shard_by_key_or_index_and_only_an_operator_changes_the_set() {
    let cluster = start().await;
    let call = "POST /children/reader/orders/index";
    assert_eq!(send(&cluster, &format!("{call}?shard_index=7"), "").await, (200, json!(7)));
    for (encoded, key) in [("ann", &b"ann"[..]), ("a%26b+%ff", b"a&b \xff")] {
        let reply = send(&cluster, &format!("{call}?shard_key={encoded}"), "").await;
        assert_eq!(reply, (200, json!(index_of(key, 12))));
    }

    for (request, expected) in [
        (format!("{call}?shardKey=ann"), 400),
        (format!("{call}?shard_index=12"), 404),
        (format!("{call}?shard_index=first"), 400),
        (format!("{call}?shard_key=%f"), 400),
        (format!("{call}?shard_index=1&shard_key=ann"), 400),
        ("POST /children/other/orders/index?shard_index=1".to_owned(), 404),
    ] {
        let (status, error) = send(&cluster, &request, "").await;
        assert_eq!(status, expected, "{request}: {error}");
    }

    let writer = HttpClient::with(cluster.node(0).http_routes("/tumen").layer(Extension(Role::Write)));
    assert_eq!(writer.send(&format!("GET /tumen{SET}"), "").await.0, 200);
    for request in
        [format!("PUT /tumen{SET}"), format!("DELETE /tumen{SET}"), format!("POST /tumen{SET}/purge")]
    {
        assert_eq!(writer.send(&request, r#"{"count":4}"#).await.0, 403, "{request}");
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn the_tree_lists_shards_below_their_set_with_the_stuck_one_first() {
    let cluster = start().await;
    cluster.node(0).shard_at::<Reader>("orders", 10).cast().hang().unwrap();
    sleep(6 * SECOND).await;

    let shards = cluster.node(0).admin().shard_set("orders").unwrap().shards;
    let root = tree(&cluster, "limit=4").await.shards.unwrap();
    let set = &root.below[0];
    assert_eq!(
        (set.role, set.actors, set.omitted, root.troubled),
        (TreeRole::Set, Some(12), 8, 1),
        "{root:#?}"
    );
    assert_eq!(set.below[0].trouble, Some(Trouble::Stuck));
    for (entry, index) in set.below.iter().zip([10, 0, 1, 2]) {
        assert_eq!((&entry.name, &entry.node), (&shards[index].name, &shards[index].node));
    }
    for query in ["kind=other", "name=invoices"] {
        assert_eq!(tree(&cluster, query).await.shards, None, "{query}");
    }

    sleep(10 * SECOND).await;
    cluster.node(0).admin().resize("orders", 0).await.unwrap();
    let root = tree(&cluster, "name=orders").await.shards.unwrap();
    assert_eq!(root.below[0].handling.as_deref(), Some("paused"));
}
