//! Pods with an arbiter continue after any loss, and never run a singleton twice.

mod application;
mod confirming;
mod copies;
mod keeping;
mod rejoining;
mod returning;
mod succession;

use std::time::UNIX_EPOCH;

use tokio::time::{Instant, sleep};

use self::application::*;
use crate::SECOND;
use crate::clients::leader_first;

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn the_survivor_of_two_pods_continues_with_children_saved_state_and_schedules() {
    let cluster = start(2, |node| setup(node).arbiter_window(10 * SECOND)).await;
    cluster.node(0).start_child::<Job>("child", ()).await.unwrap();
    let first_report = Instant::now() + 30 * SECOND;
    assert_eq!([draw(&cluster, "job").await, draw(&cluster, "child").await], [1, 1]);
    sleep(2 * SECOND).await;
    assert_eq!(cluster.node(0).health().reasons, []);

    let nodes = leader_first(&cluster, 2);
    cluster.kill(nodes[0]).await;
    cluster.add_node().await;
    replaced_within(&cluster, trace("job").fence, 15 * SECOND).await;
    cluster.settle().await;
    assert_eq!([draw(&cluster, "job").await, draw(&cluster, "child").await], [2, 2]);
    assert_reason(&cluster, nodes[1], "arbiter_takeover", "saved state");

    assert_eq!(trace("child").scheduled_runs, 0);
    cluster.advance(first_report + SECOND - Instant::now()).await;
    assert_eq!(trace("child").scheduled_runs, 1);
    cluster.assert_invariants();
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_new_pod_replaces_pods_behind_a_cut_and_they_join_it_later() {
    let cluster = start(2, |node| setup(node).arbiter_window(10 * SECOND)).await;
    // The first copy of the children takes a second.
    sleep(2 * SECOND).await;
    let new = cluster.add_node().await;
    cluster.set_clock(new, UNIX_EPOCH + 1000 * SECOND);
    cluster.split(&[0, 1]);
    (0..2).for_each(|number| cluster.arbiter().cut_off(number));
    replaced_within(&cluster, trace("job").fence, 15 * SECOND).await;

    cluster.heal();
    cluster.arbiter().heal();
    sleep(2 * SECOND).await;
    cluster.settle().await;
    runs_within(&cluster, 2 * SECOND).await;
    assert_reason(&cluster, 0, "arbiter_takeover", "last few seconds");
    cluster.assert_invariants();
}

#[tokio::test]
async fn a_replaced_pod_does_not_serve_by_a_record_from_a_backup() {
    let cluster = start(2, setup).await;
    let arbiter = cluster.arbiter();
    let backup = arbiter.record();
    let nodes = leader_first(&cluster, 2);
    cluster.split(&nodes[..1]);
    arbiter.cut_off(nodes[0]);
    sleep(2 * WINDOW).await;
    arbiter.heal();
    sleep(SECOND).await;

    arbiter.cut_off(nodes[1]);
    for text in [None, backup] {
        arbiter.set_record(text);
        sleep(SECOND / 2).await;
        assert!(!cluster.node(nodes[0]).runtime().lease_guard().is_open());
        assert!(is_running());
    }
}

#[tokio::test]
async fn an_ordinary_failover_needs_no_arbiter() {
    let cluster = start(3, |node| setup(node).arbiter_window(10 * SECOND)).await;
    // Voters that have just started wait longer for their previous leader's leases.
    sleep(2 * SECOND).await;
    cluster.arbiter().stop();
    cluster.kill(leader_first(&cluster, 3)[0]).await;

    let begun = Instant::now();
    cluster.settle().await;
    runs_within(&cluster, SECOND).await;
    assert!(begun.elapsed() < 2 * SECOND, "{:?}", begun.elapsed());
}

#[tokio::test]
async fn the_last_pod_releases_the_record() {
    let cluster = start(2, |node| setup(node).register::<Account>()).await;
    cluster.stop(0).await;
    cluster.stop(1).await;
    cluster.add_node().await;
    replaced_within(&cluster, trace("job").fence, SECOND).await;
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn entities_are_given_up_only_by_an_operator() {
    let cluster = start(2, |node| setup(node).register::<Account>()).await;
    cluster.node(0).entity::<Account>("ann").add().await.unwrap();
    let nodes = leader_first(&cluster, 2);
    let survivor = cluster.node(nodes[1]);

    // The operator is wrong: the other node still serves.
    cluster.split(&nodes[..1]);
    sleep(4 * WINDOW).await;
    let missing = survivor.admin().survey_recovery().await.unwrap().missing;
    let refusal = survivor.admin().recover_cluster(&missing, false).await.unwrap_err();
    assert!(refusal.to_string().contains("has not expired"), "{refusal}");

    cluster.kill(nodes[0]).await;
    sleep(2 * WINDOW).await;
    assert_reason(&cluster, nodes[1], "arbiter_waiting", "arbiter_may_lose_data");
    survivor.admin().recover_cluster(&missing, false).await.unwrap();
    assert_eq!(survivor.entity::<Account>("ann").add().await.unwrap(), 2);

    cluster.kill(nodes[1]).await;
    let new = cluster.add_node().await;
    sleep(2 * WINDOW).await;
    assert_reason(&cluster, new, "arbiter_waiting", "cluster found");
    assert!(cluster.node(new).admin().found_without_missing());
    runs_within(&cluster, SECOND).await;
}
