//! The slow tests of the arbiter.

#[path = "../applications/arbiter/application.rs"]
mod application;
mod crash_storm;
mod records;

use tokio::time::sleep;
use tumen::testing::{TestArbiter, TestCluster};

use self::application::*;
use crate::SECOND;
use crate::clients::{leader_first, reason};

#[tokio::test]
async fn faults_of_the_arbiter_pause_the_cluster_at_most_and_restart_nothing() {
    let cluster = start(2, setup).await;
    let arbiter = cluster.arbiter();
    let fence = trace("job").fence;
    let older = arbiter.record();

    arbiter.stop();
    sleep(WINDOW / 3).await;
    assert!(is_running());
    assert_reason(&cluster, 0, "arbiter_failing", "it is stopped");
    sleep(WINDOW).await;
    assert!(!is_running());
    assert!(cluster.node(1).not_ready().unwrap().to_string().contains("it is stopped"));
    arbiter.heal();
    runs_within(&cluster, SECOND).await;

    let leader = leader_first(&cluster, 2)[0];
    let faults: [&dyn Fn(); 4] = [
        &|| arbiter.lose_answers(),
        &|| arbiter.cut_off(leader),
        &|| arbiter.set_record(older.clone()),
        &|| arbiter.set_record(None),
    ];
    for (nth, fault) in faults.iter().enumerate() {
        sleep(SECOND).await;
        fault();
        for _ in 0..35 {
            sleep(WINDOW / 30).await;
            assert_eq!(
                [cluster.node(0).not_ready(), cluster.node(1).not_ready()],
                [None, None],
                "fault {nth}"
            );
        }
        arbiter.heal();
    }
    assert!((0..2).any(|number| reason(&cluster, number, "arbiter_went_back").is_some()));
    assert_eq!(trace("job").fence, fence);

    let foreign = older.map(|text| text.replace("cluster=test", "cluster=other"));
    for text in [foreign, Some("a lock of another program".to_owned())] {
        arbiter.set_record(text.clone());
        sleep(SECOND).await;
        assert_reason(&cluster, 0, "arbiter_failing", "a record of its own");
        assert_eq!(arbiter.record(), text);
    }
}

#[tokio::test]
async fn with_permission_one_of_three_continues_and_names_the_partitions() {
    let cluster =
        start(3, |node| setup(node).register::<Account>().arbiter_may_lose_data(true).data_dir("data")).await;
    cluster.node(0).entity::<Account>("ann").add().await.unwrap();
    sleep(SECOND).await;
    cluster.kill(0).await;
    cluster.kill(1).await;
    replaced_within(&cluster, trace("job").fence, 2 * WINDOW).await;

    cluster.restart_all().await;
    assert_eq!(cluster.node(0).entity::<Account>("ann").add().await.unwrap(), 2);
    assert_reason(&cluster, 2, "writes_maybe_lost", "takeover");
}

#[tokio::test]
async fn with_permission_lost_partitions_continue_beside_a_majority() {
    let cluster =
        start(3, |node| setup(node).register::<Account>().arbiter_may_lose_data(true).replication(1)).await;
    cluster.node(0).entity::<Account>("ann").add().await.unwrap();
    let primary = cluster.primary_of("ann");
    cluster.kill(primary).await;
    cluster.restart(primary).await;

    sleep(3 * WINDOW).await;
    assert_reason(&cluster, 0, "arbiter_takeover", "loss of partitions");
    assert_reason(&cluster, 0, "writes_maybe_lost", "takeover");
    assert_eq!(cluster.node(0).entity::<Account>("ann").add().await.unwrap(), 1);
}

#[tokio::test]
async fn rolling_deploys_add_and_remove_the_arbiter() {
    let cluster = TestCluster::new(2).seed(1).fleet().start(setup).await;
    assert_eq!(draw(&cluster, "job").await, 1);
    let arbiter = TestArbiter::default();
    let is_binding = || arbiter.record().unwrap().contains("binding=true");
    let replace = async |old| {
        cluster.add_node().await;
        cluster.settle().await;
        cluster.stop(old).await;
    };

    // A deploy with an arbiter that doesn't work stops at its first pod.
    let shared = arbiter.clone();
    cluster.deploy(move |node| setup(node).own_arbiter(shared.clone()));
    arbiter.stop();
    cluster.add_node().await;
    sleep(2 * SECOND).await;
    assert!(cluster.node(2).not_ready().unwrap().to_string().contains("it is stopped"));
    assert_eq!(draw(&cluster, "job").await, 2);

    arbiter.heal();
    cluster.settle().await;
    assert_reason(&cluster, 2, "arbiter_off", "");
    cluster.stop(0).await;
    replace(1).await;
    sleep(2 * WINDOW).await;
    assert!(is_binding());

    // A pod without the arbiter is admitted only after the record says so.
    cluster.deploy(setup);
    arbiter.stop();
    cluster.add_node().await;
    sleep(2 * SECOND).await;
    assert!(!cluster.node(4).runtime().lease_guard().is_open());
    arbiter.heal();
    cluster.settle().await;
    assert!(!is_binding());

    arbiter.stop();
    cluster.stop(2).await;
    replace(3).await;
    sleep(WINDOW).await;
    assert_eq!(draw(&cluster, "job").await, 3);
    assert!(is_running());
}
