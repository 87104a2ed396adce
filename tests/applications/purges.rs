//! Deletions and purges erase stored replies, and no request runs twice.

use tokio::time::sleep;
use tumen::__cli::shapes::ClusterPurge;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::http_client::http;

#[derive(Default, Serialize, Deserialize)]
struct Customer {
    visits: u64,
}

#[tumen::entity("customer")]
impl Customer {
    #[http]
    fn visit(&mut self) -> String {
        self.visits += 1;
        format!("profile {}", self.visits)
    }

    #[http]
    fn complain(&mut self) -> Result<()> {
        Err(Error::rejected("profile is wrong"))
    }

    #[http]
    fn leave(&mut self, cx: &mut EntityContext<Self>) -> String {
        cx.delete();
        "last profile".into()
    }
}

async fn start() -> TestCluster {
    TestCluster::new(3).seed(1).disks().start(|node| node.partitions(1).register::<Customer>()).await
}

/// Calls with the path as the key. Returns the status, and whether the body has the profile.
async fn call(cluster: &TestCluster, path: &str) -> (u16, bool) {
    let request = format!("POST /entities/customer/{path}");
    let (status, body) = http(cluster, 0, &request, &[("idempotency-key", path)], "").await;
    (status, body.contains("profile"))
}

pub(crate) async fn purge(cluster: &TestCluster, query: &str) -> ClusterPurge {
    assert_eq!(http(cluster, 0, &format!("POST /cluster/purge{query}"), &[], "").await.0, 200);
    for _ in 0..200 {
        sleep(SECOND).await;
        let purge: ClusterPurge =
            serde_json::from_str(&http(cluster, 0, "GET /cluster/purge", &[], "").await.1).unwrap();
        if purge.nodes.values().all(|node| !node.running) {
            return purge;
        }
    }
    panic!("the purge does not end");
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_repeated_key_neither_returns_deleted_data_nor_runs_again() {
    let cluster = start().await;
    assert_eq!(call(&cluster, "ann/complain").await, (422, true));
    for path in ["ann/visit", "bob/visit", "eve/visit", "ann/leave", "ann/leave"] {
        assert_eq!(call(&cluster, path).await, (200, true), "{path}");
    }
    cluster.node(0).entities::<Customer>().delete("eve").await.unwrap();
    assert_eq!(call(&cluster, "ann/visit").await, (410, false));
    assert_eq!(call(&cluster, "eve/visit").await, (410, false));
    assert_eq!(call(&cluster, "ann/complain").await, (422, false));

    let purged = purge(&cluster, "").await;
    assert!(purged.nodes.values().all(|node| node.left.is_empty() && node.kept_replies == 1), "{purged:?}");
    cluster.kill_all().await;
    cluster.restart_all().await;
    cluster.settle().await;
    assert_eq!(call(&cluster, "ann/leave").await, (410, false));
    assert_eq!(call(&cluster, "bob/visit").await, (200, true));

    let purged = purge(&cluster, "?all_replies=true").await;
    assert!(purged.nodes.values().all(|node| node.left.is_empty() && node.kept_replies == 0), "{purged:?}");
    assert_eq!(call(&cluster, "bob/visit").await, (410, false));
    let customers = cluster.node(0).entities::<Customer>();
    assert_eq!(customers.count("").await.unwrap(), 1);
    assert_eq!(customers.get("bob").await.unwrap().unwrap().visits, 1);
}

#[tokio::test]
async fn a_purge_names_a_node_that_is_down() {
    let cluster = start().await;
    let down = cluster.node(2).name().to_string();
    cluster.crash(2).await;
    // By then it is no member.
    sleep(40 * SECOND).await;

    let purged = purge(&cluster, "").await;
    let incomplete: Vec<_> =
        purged.nodes.iter().filter(|(_, node)| !node.left.is_empty()).map(|it| it.0).collect();
    assert_eq!(incomplete, [&down], "{purged:?}");
}
