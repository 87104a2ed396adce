//! Children that own children.

mod application;
mod monitors;
mod otp;

use tokio::time::sleep;
use tumen::ChildSpec;
use tumen::names::{DEPTH_MAX, Restart};
use tumen::supervision::ActorId;
use tumen::testing::{Hook, Injection, TestCluster};

use self::application::*;
use crate::{SECOND, assert_fails};

#[tokio::test]
async fn children_outlast_restarts_and_moves_of_their_owner_and_end_with_it() {
    const ALL: &str = "a a/0 a/0/0 extra";
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    let node = cluster.node(0);
    for end in ["terminated", "stops", "given up"] {
        let spec = ChildSpec::new().restart(Restart::Transient).restarts_max(1);
        plant(&node, "a", &[&[Rule::Alone], &[Rule::Alone]], spec).await;
        own(&node, "a", "extra").await.unwrap();
        node.admin().move_child("a").await.unwrap();
        node.call_name("a", Crash).await.unwrap();
        expect(&node, ALL).await;
        assert_eq!(started(), "a a extra");
        assert_eq!(
            node.children_of("a").iter().map(ToString::to_string).collect::<Vec<_>>(),
            ["a/0", "extra"]
        );
        assert_eq!(node.call_name("a/0/0", Owner).await.unwrap().unwrap(), "a/0");
        match end {
            "stops" => node.call_name("a", Stop).await.unwrap(),
            "given up" => node.call_name("a", Crash).await.unwrap(),
            _ => {
                node.terminate_child("a").await.unwrap();
                assert_eq!(node.count_children().unwrap().children, 0);
            }
        }
        expect(&node, "").await;
    }
}

#[tokio::test]
async fn a_new_owner_of_the_same_name_has_new_children_and_other_arguments_replace_one() {
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    let node = cluster.node(0);
    let spec = ChildSpec::new().restart(Restart::Transient);
    plant(&node, "a", &[&[Rule::Alone]], spec).await;
    own(&node, "a", "extra").await.unwrap();
    let mut monitor = node.monitor("a").unwrap();
    node.call_name("a", Stop).await.unwrap();
    monitor.next().await.unwrap();
    node.start_child::<Branch>("a", vec![vec![Rule::Alone]]).await.unwrap();
    expect(&node, "a a/0").await;
    assert_eq!(started(), "a a/0 extra");
    node.call_name("a", Own("a/0".into(), vec![vec![Rule::Alone]])).await.unwrap();
    expect(&node, "a a/0 a/0/0").await;
}

#[tokio::test]
async fn an_owner_that_is_still_starting_ends_with_its_node() {
    let cluster = TestCluster::new(1).seed(1).start(setup).await;
    cluster.inject(Injection::hang().name("a/0").hook(Hook::Start));
    let node = cluster.node(0);
    let start = node.start_child::<Branch>("a", vec![vec![Rule::Alone]]);
    assert!(tokio::time::timeout(SECOND, start).await.is_err());
    assert_eq!(alive(), ["a"]);
    cluster.crash(0).await;
    sleep(SECOND).await;
    assert!(alive().is_empty());
}

#[tokio::test]
async fn cycles_foreign_children_and_too_deep_trees_are_rejected() {
    let cluster = TestCluster::new(1).seed(1).start(setup).await;
    let node = cluster.node(0);
    plant(&node, "0", &[], ChildSpec::new()).await;
    for depth in 0..DEPTH_MAX {
        own(&node, &depth.to_string(), &(depth + 1).to_string()).await.unwrap();
    }
    assert_fails(own(&node, &DEPTH_MAX.to_string(), "deeper").await, "at most 16 owners");
    for taken in ["0", "1", "2", "4"] {
        assert_fails(own(&node, "2", taken).await, "is held by");
    }
    assert_fails(
        node.start_child_with::<Branch>("b", Vec::new(), Rule::Together.spec()).await,
        "need an owner",
    );
    node.terminate_child("1").await.unwrap();
    expect(&node, "0").await;
}

#[tokio::test]
async fn siblings_restart_alone_or_all_end_before_any_starts() {
    const ALL: &str = "a a/0 a/1 a/2 a/3";
    let cluster = TestCluster::new(4).seed(1).start(setup).await;
    let node = cluster.node(0);
    plant(&node, "a", &[&[Rule::Together, Rule::Together, Rule::Together, Rule::Alone]], ChildSpec::new())
        .await;
    node.call_name("a/3", Crash).await.unwrap();
    node.admin().move_child("a/0").await.unwrap();
    expect(&node, ALL).await;
    assert_eq!(started(), "a/0 a/3");
    for crashed in [&["a/1"][..], &["a/0", "a/2"]] {
        crashed.iter().for_each(|name| node.cast_name(name, Crash).unwrap());
        expect(&node, ALL).await;
        let log = take_log();
        assert_eq!(log.iter().map(|it| &it[..1]).collect::<String>(), "---+++", "{log:?}");
    }
    cluster.crash(host_of(&cluster, "a/1")).await;
    cluster.settle().await;
    expect(&cluster.any_node(), ALL).await;
    let started = started();
    assert!(started.contains("a/0 a/1 a/2"), "{started}");
}

#[tokio::test]
async fn a_failure_is_passed_up_once_and_counts_against_each_owner() {
    const ALL: &str = "a a/0 a/0/0 a/0/1 a/0/2";
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    let node = cluster.node(0);
    let leaves = [Rule::Escalates, Rule::Alone, Rule::Temporary];
    plant(&node, "a", &[&[Rule::EscalatesSecond], &leaves], ChildSpec::new()).await;
    let mut monitor = node.monitor("a").unwrap();
    node.call_name("a/0/2", Crash).await.unwrap();
    expect(&node, ALL).await;
    assert_eq!(started(), "a/0 a/0/0 a/0/1 a/0/2");
    node.call_name("a/0/0", Crash).await.unwrap();
    expect(&node, ALL).await;
    assert_eq!(started(), ALL);
    let reason = monitor.next().await.unwrap().reason.to_string();
    assert!(reason.contains("its child a/0 failed") && reason.contains("it broke"), "{reason}");
    node.terminate_child("a/0/0").await.unwrap();
    expect(&node, "a a/0 a/0/1 a/0/2").await;
    assert!(node.admin().troubled_actors().is_empty(), "{:?}", node.admin().troubled_actors());
}

#[tokio::test]
async fn a_given_up_child_keeps_its_owner_and_its_report_ends_with_it() {
    let cluster = TestCluster::new(1).seed(1).start(setup).await;
    let node = cluster.node(0);
    plant(&node, "a", &[&[Rule::Fragile, Rule::Fragile]], ChildSpec::new()).await;
    for name in ["a/0", "a/1"] {
        node.call_name(name, Crash).await.unwrap();
    }
    expect(&node, "a").await;
    assert_eq!(node.admin().troubled_actors().len(), 2);
    node.admin().restart_actor(ActorId::child("a/0")).await.unwrap();
    expect(&node, "a a/0").await;
    node.terminate_child("a").await.unwrap();
    expect(&node, "").await;
    assert!(node.admin().troubled_actors().is_empty());
}
