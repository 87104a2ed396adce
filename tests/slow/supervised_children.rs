//! The slow tests of supervised children.

#[path = "../applications/supervised_children/application.rs"]
mod application;

use tokio::time::{Instant, sleep};
use tumen::testing::TestCluster;

use self::application::*;
use crate::{SECOND, assert_fails};

#[tokio::test]
async fn children_outlast_an_outage_of_minutes_in_which_a_node_stops() {
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    let node = cluster.node(0);
    let names = start_jobs(&node, 10).await;
    outside(|it| it.is_down = true);
    for name in &names {
        node.call_name(name, Crash).await.unwrap();
    }
    until_reported(&node, "the database is away").await;
    cluster.stop(1).await;
    sleep(20 * SECOND).await;
    outside(|it| it.starts.clear());
    sleep(100 * SECOND).await;
    let starts = outside(|it| it.starts.len());
    assert!((210..400).contains(&starts), "{starts} starts with pauses of 2.5 to 5 s");
    assert!(health(&node).contains("the database is away"), "{}", health(&node));
    node.terminate_child(&names[0]).await.unwrap();
    outside(|it| it.is_down = false);
    until(&node, "all run", || node.count_children().is_ok_and(|it| it.running == 9)).await;
    until(&node, "no trouble", || node.admin().troubled_actors().is_empty()).await;
    assert_eq!(node.count_children().unwrap().children, 9);
}

#[tokio::test]
async fn a_drain_during_an_outage_waits_for_the_children_and_says_why() {
    let cluster = TestCluster::new(3).seed(4).start(setup).await;
    let node = cluster.node(0);
    let names = start_jobs(&node, 12).await;
    for name in &names {
        assert_eq!(count(&node, name).await, 1);
    }
    let drained = cluster.node(1).name().clone();
    let own = names.iter().filter(|name| host_of(&cluster, &node, name) == 1).count();
    outside(|it| it.is_down = true);
    assert!(
        tokio::time::timeout(20 * SECOND, node.admin().drain_node(drained.clone(), false)).await.is_err()
    );
    let progress = node.admin().drain_progress(&drained).await.unwrap();
    assert!(!progress.is_done() && progress.children as usize == own, "{progress:?}");
    assert!(progress.waits_for[0].contains("the database is away"), "{progress:?}");
    outside(|it| it.is_down = false);
    node.admin().drain_node(drained, false).await.unwrap();
    for name in &names {
        assert_ne!(host_of(&cluster, &node, name), 1);
        assert_eq!(count(&node, name).await, 2, "failed starts keep the handed bytes");
    }
}

#[tokio::test]
async fn a_slow_handler_finishes_and_its_state_is_handed_over() {
    for how in ["stop", "drain", "leave"] {
        let cluster = TestCluster::new(4).seed(8).start(setup).await;
        let first = cluster.node(0);
        first.start_child::<Plain>("job", ()).await.unwrap();
        count(&first, "job").await;
        move_away(&first, "job").await;
        first.await_visible("job").await.unwrap();
        let host = host_of(&cluster, &first, "job");
        let node = cluster.node((host + 1) % 4);
        begin(&node, "job", Work(6)).await;
        if how == "stop" {
            cluster.stop(host).await;
        } else {
            node.admin().drain_node(cluster.node(host).name().clone(), how == "leave").await.unwrap();
        }
        assert_eq!(count(&node, "job").await, 3, "{how}");
        assert_eq!(outside(|it| std::mem::take(&mut it.stops)), 2, "{how}");
    }
}

#[tokio::test]
async fn a_kind_that_only_a_node_of_weight_0_has_runs_there_under_its_own_policy() {
    let cluster = TestCluster::new(3).seed(10).start(|node| node.partitions(4).child::<Plain>(|c| c)).await;
    cluster.deploy(|node| setup(node).set("weight", "0").singleton::<Tuned>("pinned", ()));
    let special = cluster.add_node().await;
    let node = cluster.node(0);
    until(&node, "it runs", || node.lookup("pinned").ok().flatten().is_some()).await;
    assert_eq!(host_of(&cluster, &node, "pinned"), special);
    for name in start_jobs(&node, 12).await {
        assert_ne!(host_of(&cluster, &node, &name), special);
    }

    let begun = Instant::now();
    let overrun = async { assert_fails(node.call_name("pinned", Work(600)).await, "within 3s") };
    until_replaced(&node, "pinned", overrun).await;
    assert!((13..24).contains(&begun.elapsed().as_secs()), "{:?}", begun.elapsed());

    let drained = cluster.node(special).name().clone();
    node.admin().drain_node(drained.clone(), false).await.unwrap();
    assert_eq!(node.admin().drain_progress(&drained).await.unwrap().children_staying, 1);

    begin(&node, "pinned", Work(600)).await;
    cluster.stop(special).await;
    assert!(outside(|it| it.steps.len()) < 25, "its stop time is 1 s");
    until_reported(&node, "no member with a factory for tuned").await;
    cluster.restart(special).await;
    until(&node, "it runs again", || {
        node.lookup("pinned").ok().flatten().is_some() && health(&node).is_empty()
    })
    .await;
}
