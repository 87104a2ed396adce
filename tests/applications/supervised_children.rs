//! Children and singletons whose code fails, hangs or is slow.

mod application;

use tokio::time::sleep;
use tumen::ChildSpec;
use tumen::names::Restart;
use tumen::supervision::ActorId;
use tumen::testing::TestCluster;

use self::application::*;
use crate::{SECOND, assert_fails};

#[tokio::test]
async fn a_limit_holds_and_a_given_up_child_is_reported_until_someone_acts() {
    let cluster = TestCluster::new(3).seed(2).disks().start(setup).await;
    let node = cluster.node(0);
    let limited = || ChildSpec::new().restarts_max(ChildSpec::RESTARTS_MAX).window(ChildSpec::WINDOW);
    let names = ["dismissed", "restarted", "started"];
    for name in names {
        node.start_child_with::<Plain>(name, (), limited()).await.unwrap();
    }
    outside(|it| it.is_down = true);
    for name in names {
        node.call_name(name, Crash).await.unwrap();
    }
    until(&node, "all are given up", || node.count_children().is_ok_and(|it| it.children == 0)).await;
    assert_eq!(outside(|it| it.starts.len()), 3 * 6);
    outside(|it| it.is_down = false);
    cluster.rolling_restart().await;
    let node = cluster.node(0);
    until(&node, "three reports", || node.admin().troubled_actors().len() == 3).await;
    until_reported(&node, "after 5 restarts within 30s").await;

    node.terminate_child("dismissed").await.unwrap();
    node.admin().restart_actor(ActorId::child("restarted")).await.unwrap();
    node.start_child_with::<Plain>("started", (), limited()).await.unwrap();
    until(&node, "two run", || node.count_children().is_ok_and(|it| it.running == 2)).await;
    // A record that was left would be reported again once its name is free.
    node.terminate_child("started").await.unwrap();
    sleep(3 * SECOND).await;
    until(&node, "healthy", || health(&node).is_empty()).await;

    // Earlier versions stored this limit like no limit. Their programs repeat the start after an upgrade.
    node.start_child::<Plain>("older", ()).await.unwrap();
    node.start_child_with::<Plain>("older", (), limited()).await.unwrap();
    assert_fails(node.start_child_with::<Plain>("older", (), limited().restarts_max(4)).await, "already");
}

#[tokio::test]
async fn a_singleton_whose_first_start_fails_is_reported_and_runs_later() {
    outside(|it| it.is_down = true);
    let cluster = TestCluster::new(2).seed(3).start(setup).await;
    cluster.deploy(|node| setup(node).singleton::<Plain>("billing", ()));
    cluster.add_node().await;
    let node = cluster.node(0);
    until_reported(&node, "billing").await;
    sleep(10 * SECOND).await;
    assert!(health(&node).contains("the database is away"), "{}", health(&node));
    assert_fails(node.start_child::<Plain>("awaited", ()).await, "the database is away");
    assert_eq!(node.count_children().unwrap().children, 1);
    outside(|it| it.is_down = false);
    until(&node, "it runs", || node.lookup("billing").ok().flatten().is_some() && health(&node).is_empty())
        .await;
}

#[tokio::test]
async fn children_find_the_only_node_on_which_they_start() {
    let cluster = TestCluster::new(4).seed(5).start(setup).await;
    let node = cluster.node(0);
    let allow_only = |good: usize| {
        let others = (0..4).filter(|it| *it != good).map(|it| cluster.node(it).name().clone());
        outside(|it| it.unreachable_from = others.collect());
    };
    allow_only(2);
    let names = start_jobs(&node, 8).await;
    allow_only(3);
    for name in &names {
        assert_eq!(host_of(&cluster, &node, name), 2);
        until_replaced(&node, name, async { node.call_name(name, Crash).await.unwrap() }).await;
        assert_eq!(host_of(&cluster, &node, name), 3);
    }
}

#[tokio::test]
async fn a_stuck_handler_is_reported_and_an_operator_restarts_its_child_whatever_the_limit() {
    let cluster = TestCluster::new(3).seed(6).start(setup).await;
    let node = cluster.node(0);
    let spec = ChildSpec::new().restart(Restart::Temporary).restarts_max(0);
    node.start_child_with::<Plain>("job", (), spec).await.unwrap();
    begin(&node, "job", UntilStop).await;
    until_reported(&node, "UntilStop").await;
    // The second restart finds an idle child, whose hook runs.
    for stops in [0, 1] {
        let restart = async { assert!(node.admin().restart_actor(ActorId::child("job")).await.is_ok()) };
        until_replaced(&node, "job", restart).await;
        assert_eq!(count(&node, "job").await, 1);
        assert_eq!(outside(|it| it.stops), stops);
    }
    until(&node, "healthy", || health(&node).is_empty()).await;
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_handler_never_runs_beside_its_successor() {
    for is_frozen in [true, false] {
        let cluster = TestCluster::new(3).seed(7).start(setup).await;
        cluster.node(0).start_singleton::<Plain>("job", ()).await.unwrap();
        let host = host_of(&cluster, &cluster.node(0), "job");
        let node = cluster.node((host + 1) % 3);
        until(&node, "it is known", || node.lookup("job").ok().flatten().is_some()).await;
        begin(&node, "job", Work(600)).await;
        let fault = async { if is_frozen { cluster.freeze(host) } else { cluster.split(&[host]) } };
        until_replaced(&node, "job", fault).await;
        outside(|it| it.steps.clear());
        sleep(SECOND).await;
        cluster.heal();
        cluster.settle().await;
        sleep(3 * SECOND).await;
        assert_eq!(outside(|it| it.steps.len()), 0, "frozen: {is_frozen}");
        assert_eq!(count(&node, "job").await, 1);
    }
}

#[tokio::test]
async fn the_bytes_of_an_earlier_move_are_never_handed_on() {
    let cluster = TestCluster::new(3).seed(9).start(setup).await;
    let node = cluster.node(0);
    node.start_child::<Plain>("job", ()).await.unwrap();
    begin(&node, "job", UntilStop).await;
    move_away(&node, "job").await;
    assert_eq!(count(&node, "job").await, 2, "the handler saw the signal");
    until_replaced(&node, "job", async { node.call_name("job", Crash).await.unwrap() }).await;
    assert_eq!(count(&node, "job").await, 1, "after a failure");

    move_away(&node, "job").await;
    begin(&node, "job", Work(600)).await;
    move_away(&node, "job").await;
    assert_eq!(count(&node, "job").await, 1, "after a kill");

    move_away(&node, "job").await;
    node.await_visible("job").await.unwrap();
    let host = host_of(&cluster, &node, "job");
    let node = cluster.node((host + 1) % 3);
    until_replaced(&node, "job", cluster.crash(host)).await;
    assert_eq!(count(&node, "job").await, 1, "after a crash of its node");
}
