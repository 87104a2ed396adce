//! Deploys that change arguments and names, and that leave the children uneven.

use std::collections::{HashMap, HashSet};

use tokio::time::sleep;
use tumen::testing::TestCluster;

use super::{Backup, HOUR, Tickets, Version, assert_once, draw, job, request, setup, url};
use crate::{SECOND, assert_fails};

/// Deploys `next` in the middle of a schedule's period, first to one node.
async fn deploy_with_a_canary(next: Version) -> TestCluster {
    let cluster = TestCluster::new(3).seed(1).start(Version::FIRST.setup()).await;
    let name = &next.names()[0];
    assert_eq!(draw(&cluster, "old/0").await, 1);
    cluster.advance(HOUR / 2).await;

    cluster.deploy(next.setup());
    for number in 0..3 {
        cluster.restart(number).await;
        cluster.settle().await;
        sleep(2 * SECOND).await;
        assert_eq!(url(&cluster, name).await, if number < 2 { "first" } else { next.url });
    }

    assert_eq!(draw(&cluster, name).await, 2);
    cluster.advance(HOUR / 2).await;
    assert_eq!(job(name, |job| job.runs), 1, "the schedule has continued");
    assert_once(&cluster, &next.names());
    cluster
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn arguments_apply_once_all_nodes_agree() {
    deploy_with_a_canary(Version { url: "second", ..Version::FIRST }).await;
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_rename_keeps_schedules_and_state_and_can_be_rolled_back() {
    let cluster = deploy_with_a_canary(Version { prefix: "new", url: "second", ..Version::FIRST }).await;
    assert_fails(cluster.node(0).start_child::<Tickets>("old/0", "first".into()).await, "already");
    let backup = Backup::take(&cluster).await;

    Version::FIRST.deploy(&cluster).await;
    assert_eq!(draw(&cluster, "old/0").await, 3);
    backup.restore(&cluster).await;
    assert_eq!(draw(&cluster, "old/0").await, 3);
    assert_eq!(url(&cluster, "old/0").await, "first");
    assert_once(&cluster, &Version::FIRST.names());
}

#[tokio::test]
async fn health_names_a_singleton_that_no_member_declares() {
    let cluster = TestCluster::new(1).seed(2).disks().start(Version::FIRST.setup()).await;
    cluster.node(0).start_singleton::<Tickets>("by-a-call", String::new()).await.unwrap();
    Version { singletons: 0, ..Version::FIRST }.deploy(&cluster).await;
    sleep(6 * SECOND).await;
    let health = request(&cluster, "GET /health/cluster", "").await;
    assert!(health.contains("actor_undeclared") && health.contains("singletons remove old/0"), "{health}");
    assert!(!health.contains("by-a-call") && !health.contains("more of its kind"), "{health}");

    cluster.node(0).admin().remove_singleton("old/0").await.unwrap();
    sleep(6 * SECOND).await;
    assert!(!request(&cluster, "GET /health/cluster", "").await.contains("actor_undeclared"));
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_stopped_singleton_keeps_its_state_until_it_is_removed() {
    let cluster = TestCluster::new(3).seed(2).disks().start(Version::FIRST.setup()).await;
    assert_eq!(draw(&cluster, "old/0").await, 1);
    assert_fails(cluster.node(0).admin().remove_singleton("old/0").await, "declare");
    cluster.node(0).terminate_child("old/0").await.unwrap();
    Version::FIRST.deploy(&cluster).await;
    sleep(6 * SECOND).await;
    let health = request(&cluster, "GET /health/cluster", "").await;
    assert!(health.contains("actor_stopped") && health.contains("singletons resume old/0"), "{health}");
    assert_fails(cluster.node(0).start_child::<Tickets>("old/0", "first".into()).await, "is paused");

    request(&cluster, "POST /singletons/old%2F0/resume", "").await;
    sleep(SECOND).await;
    assert_eq!(draw(&cluster, "old/0").await, 2);

    cluster.node(0).terminate_child("old/0").await.unwrap();
    request(&cluster, "POST /singletons/old%2F0/remove", "").await;
    cluster.node(0).admin().resume_singleton("old/0").await.unwrap();
    sleep(SECOND).await;
    assert_eq!(draw(&cluster, "old/0").await, 1);
}

/// Defines a version of the kind `feed`, which shows its arguments.
macro_rules! feed {
    ($name:ident($($parameters:tt)*) => $shown:expr) => {
        struct $name(String);

        #[tumen::child("feed")]
        impl $name {
            fn start($($parameters)*) -> Self {
                Self(format!("{:?}", $shown))
            }

            fn shown(&self) -> String {
                self.0.clone()
            }
        }
    };
}

feed!(Plain(url: String) => url);
feed!(Batched(#[default(10)] batch: u32, #[was(url)] source: String, note: Option<u8>) => (batch, source, note));
feed!(Strict(url: String, limit: u64) => (url, limit));
feed!(Routed(map: HashMap<u8, u8>, set: HashSet<u8>, list: Vec<u8>) => (map.len(), set.len(), list));

#[tokio::test]
async fn the_parameters_of_start_evolve_as_those_of_methods() {
    let cluster = TestCluster::new(1).seed(3).disks().start(|node| node.register::<Plain>()).await;
    cluster.node(0).start_child::<Plain>("old", "a".into()).await.unwrap();

    cluster.deploy(|node| node.register::<Batched>());
    cluster.rolling_restart().await;
    let node = cluster.node(0);
    assert_eq!(node.child::<Batched>("old").shown().await.unwrap(), r#"(10, "a", None)"#);
    node.start_child::<Batched>("old", (10, "a".into(), None)).await.unwrap();
    assert_fails(node.start_child::<Batched>("old", (11, "a".into(), None)).await, "already");
    node.start_child::<Batched>("new", (5, "b".into(), Some(1))).await.unwrap();

    cluster.deploy(|node| node.register::<Plain>());
    cluster.rolling_restart().await;
    assert_eq!(cluster.node(0).child::<Plain>("new").shown().await.unwrap(), r#""b""#);
}

#[tokio::test]
async fn a_declared_singleton_needs_no_default_for_a_new_parameter() {
    let cluster = TestCluster::new(1)
        .seed(4)
        .start(|node| node.register::<Plain>().singleton::<Plain>("feed", "a".into()))
        .await;
    cluster.deploy(|node| node.register::<Strict>().singleton::<Strict>("feed", ("a".into(), 7)));
    cluster.add_node().await;
    cluster.settle().await;

    cluster.node(0).admin().move_child("feed").await.unwrap();
    assert_eq!(cluster.node(0).child::<Plain>("feed").shown().await.unwrap(), r#"("a", 7)"#);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn the_order_of_a_list_counts_but_not_that_of_a_map_or_a_set() {
    let version = |list: [u8; 2]| {
        move |node: tumen::Builder| {
            let args = ((0..20).map(|n| (n, n)).collect(), (0..20).collect(), list.to_vec());
            node.partitions(1).register::<Routed>().singleton::<Routed>("feed", args)
        }
    };
    let cluster = TestCluster::new(3).seed(5).start(version([1, 2])).await;
    cluster.deploy(version([2, 1]));
    cluster.rolling_restart().await;
    sleep(2 * SECOND).await;
    assert_eq!(cluster.node(0).child::<Routed>("feed").shown().await.unwrap(), "(20, 20, [2, 1])");

    let instance = cluster.node(0).lookup("feed").ok().flatten();
    sleep(2 * SECOND).await;
    assert_eq!(cluster.node(0).lookup("feed").unwrap(), instance);
}

#[tokio::test]
async fn a_rebalance_spreads_the_children_after_a_deploy() {
    let cluster = TestCluster::new(3).seed(6).start(|node| setup(node).register::<Plain>()).await;
    for number in 0..120 {
        let placing = ["uniform", "uniform", "least_loaded", "random"][number % 4];
        let spec = tumen::ChildSpec::new().placed_by(placing);
        cluster.node(0).start_child_with::<Plain>(number.to_string(), String::new(), spec).await.unwrap();
    }
    cluster.restart(2).await;
    cluster.settle().await;
    let node = cluster.node(0);
    assert_eq!(node.admin().child_balance().nodes["node-2"], 0);

    let after = node.admin().rebalance_children().await.unwrap();
    assert!(after.nodes.values().all(|count| (35..=45).contains(count)), "{after:?}");
    assert_eq!(after.moved, after.nodes["node-2"], "no child moves in vain");
    assert_eq!(node.admin().rebalance_children().await.unwrap().moved, 0);
}
