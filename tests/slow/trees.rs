//! The slow tests of trees.

#[path = "../applications/trees/application.rs"]
mod application;
mod storm;

use serde_json::Value;
use tokio::time::sleep;
use tumen::ChildSpec;
use tumen::cluster::SplitPolicy;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use self::application::*;
use crate::SECOND;
use crate::http_client::http;

#[tokio::test]
async fn a_tree_survives_a_power_cut_and_a_restore() {
    const ALL: &str = "a b z z/0 z/1";
    let cluster = TestCluster::new(3).seed(1).disks().start(|node| setup(node).mode(Mode::Strong)).await;
    let levels: &[&[Rule]] = &[&[Rule::Together, Rule::Together]];
    plant(&cluster.node(0), "z", levels, ChildSpec::new()).await;
    own(&cluster.node(0), "z", "b").await.unwrap();
    expect(&cluster.node(0), "b z z/0 z/1").await;
    own(&cluster.node(0), "b", "a").await.unwrap();
    cluster.crash_all().await;
    cluster.restart_all().await;
    let node = cluster.node(0);
    expect(&node, ALL).await;
    let request = async |request: String, body: &str| {
        let (status, text) = http(&cluster, 0, &request, &[], body).await;
        assert!(status < 300, "{request}: {text}");
        text
    };
    let id_in = |json: String| serde_json::from_str::<Value>(&json).unwrap()["id"].clone();
    assert!(!request("GET /backup/meta".into(), "").await.contains("tumen:"));
    let backup = request("GET /backup/children".into(), "").await;
    for case in ["all exist", "none exists", "the root is new", "the root is not restored"] {
        if case == "the root is new" {
            plant(&node, "z", levels, ChildSpec::new()).await;
        }
        let has_root = case != "the root is not restored";
        let id = id_in(request("POST /restore".into(), r#"{"backup": "monday"}"#).await);
        let id = id_in(request(format!("POST /restore/children?restore={id}"), "").await);
        for line in backup.lines().filter(|it| it.contains(if has_root { "branch" } else { "owner" })) {
            request(format!("POST /backup/children?restore={id}"), line).await;
            sleep(SECOND / 4).await;
        }
        request(format!("DELETE /restore?restore={id}"), "").await;
        if has_root {
            expect(&node, ALL).await;
            take_log();
            node.call_name("z/0", Crash).await.unwrap();
            expect(&node, ALL).await;
            assert_eq!(started(), "z/0 z/1", "{case}");
            node.terminate_child("z").await.unwrap();
        }
        expect(&node, "").await;
    }
}

#[tokio::test]
async fn trees_stay_whole_when_the_sides_of_a_split_merge() {
    let available = |node| setup(node).mode(Mode::Async).consistency(SplitPolicy::Available);
    let cluster = TestCluster::new(3).seed(1).start(available).await;
    let levels: &[&[Rule]] = &[&[Rule::Alone], &[Rule::Alone]];
    plant(&cluster.node(0), "a", levels, ChildSpec::new()).await;
    own(&cluster.node(0), "a", "before").await.unwrap();
    cluster.split(&[2]);
    sleep(15 * SECOND).await;
    own(&cluster.node(2), "a", "meanwhile").await.unwrap();
    for (number, name) in [(2, "b"), (0, "b"), (0, "c"), (2, "c")] {
        plant(&cluster.node(number), name, levels, ChildSpec::new()).await;
        sleep(SECOND / 2).await;
    }
    cluster.heal();
    cluster.settle().await;
    let node = cluster.node(0);
    expect(&node, "a a/0 a/0/0 b b/0 b/0/0 before c c/0 c/0/0 meanwhile").await;
    for root in ["a", "b", "c"] {
        own(&node, root, &format!("{root}/after")).await.unwrap();
        node.terminate_child(root).await.unwrap();
    }
    expect(&node, "").await;
}
