//! A pod that returns never prefers its older data, and pods bootstrap, pause and back up as any cluster does.

use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};
use tumen::testing::TestCluster;
use tumen_core::cluster::arbiter::Record;

use super::keeping::start_again;
use super::{Account, Job, SECOND, WINDOW, assert_reason, draw, replaced_within, setup, start, trace};
use crate::clients::{leader_first, reason};
use crate::http_client::http;

/// Cuts pods off from all present pods, and from the arbiter.
pub(super) fn isolate(cluster: &TestCluster, pods: &[usize]) {
    cluster.split(pods);
    pods.iter().for_each(|pod| cluster.arbiter().cut_off(*pod));
}

pub(super) fn heal(cluster: &TestCluster) {
    cluster.heal();
    cluster.arbiter().heal();
}

/// Starts a pod that doesn't reach the `absent` ones, and waits for its singleton.
pub(super) async fn start_successor(cluster: &TestCluster, absent: &[usize]) -> usize {
    let pod = cluster.add_node().await;
    cluster.split(absent);
    sleep(WINDOW).await;
    replaced_within(cluster, trace("job").fence, 3 * WINDOW).await;
    pod
}

/// Returns the places of the former copies.
pub(super) async fn former_copies(cluster: &TestCluster, pod: usize) -> Vec<usize> {
    let (status, text) = http(cluster, pod, "GET /cluster/arbiter/former-copies", &[], "").await;
    assert_eq!(status, 200, "{text}");
    (1..=4).filter(|place| text.contains(&format!(r#""place":{place}"#))).collect()
}

/// Returns to the former copy in place 4. The present copy takes place 3.
async fn revert(cluster: &TestCluster) {
    let pod = cluster.number_of(cluster.ready_nodes()[0].name());
    let fence = trace("job").fence;
    let request = |place| format!("POST /cluster/arbiter/former-copies/{place}/restore");
    assert_eq!(http(cluster, pod, &request(2), &[], "").await.0, 404);
    let (status, text) = http(cluster, pod, &request(4), &[], "").await;
    assert_eq!(status, 200, "{text}");

    replaced_within(cluster, fence, 3 * WINDOW).await;
    cluster.settle().await;
    assert_eq!(former_copies(cluster, pod).await, [3, 4]);
}

async fn a_stale_voter_adopts_the_copy_of_its_successors(pods: usize, successors: u64) {
    let cluster = start(pods, setup).await;
    assert_eq!(draw(&cluster, "job").await, 1);
    sleep(WINDOW).await;
    let nodes = leader_first(&cluster, pods);
    let (stale, others) = nodes.split_at(pods - 1);
    isolate(&cluster, stale);
    cluster.kill(others[0]).await;

    for nth in 0..successors {
        let successor = start_successor(&cluster, stale).await;
        assert_eq!(draw(&cluster, "job").await, 2 + nth);
        cluster.node(successor).start_child::<Job>(format!("late-{nth}"), ()).await.unwrap();
        cluster.node(successor).put_meta("nth", &nth).await.unwrap();
        cluster.node(successor).cluster_config().set("nth", nth).await.unwrap();
        sleep(WINDOW).await;
        cluster.kill(successor).await;
    }

    heal(&cluster);
    let deadline = Instant::now() + 4 * WINDOW;
    while cluster.ready_nodes().is_empty() {
        assert!(Instant::now() < deadline, "{:?}", cluster.any_node().not_ready());
        sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(cluster.ready_nodes()[0].get_meta("nth").unwrap(), Some(successors - 1));

    cluster.settle().await;
    assert_eq!(draw(&cluster, "job").await, 2 + successors);
    assert_eq!(draw(&cluster, "late-0").await, 1);
    assert_eq!(cluster.any_node().cluster_config().get("nth").unwrap(), Some(successors - 1));
    assert_eq!(former_copies(&cluster, stale[0]).await, [0; 0]);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn the_voter_of_two_pods_returns_after_two_successors_have_died() {
    a_stale_voter_adopts_the_copy_of_its_successors(2, 2).await;
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn the_majority_of_three_pods_returns_after_its_successor_has_died() {
    a_stale_voter_adopts_the_copy_of_its_successors(3, 1).await;
}

#[tokio::test]
async fn a_recovery_by_an_operator_adopts_the_successors_configuration_too() {
    let cluster = start(1, |node| setup(node).register::<Account>()).await;
    sleep(WINDOW).await;
    isolate(&cluster, &[0]);
    cluster.deploy(|node| setup(node).register::<Account>().arbiter_may_lose_data(true));
    let successor = start_successor(&cluster, &[0]).await;
    assert_eq!(draw(&cluster, "job").await, 1);
    cluster.node(successor).cluster_config().set("limit", 8).await.unwrap();
    sleep(WINDOW).await;
    cluster.kill(successor).await;

    heal(&cluster);
    sleep(3 * WINDOW).await;
    let survivor = cluster.node(0);
    let missing = survivor.admin().survey_recovery().await.unwrap().missing;
    survivor.admin().recover_cluster(&missing, false).await.unwrap();
    cluster.settle().await;
    assert_eq!(draw(&cluster, "job").await, 2);
    assert_eq!(survivor.cluster_config().get("limit").unwrap(), Some(8));
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_pod_that_misses_a_restore_of_the_store_preserves_its_data() {
    for successor_dies in [false, true] {
        drop(super::TRACES.take());
        let cluster = start(1, setup).await;
        let arbiter = cluster.arbiter();
        sleep(WINDOW).await;
        let record = arbiter.record();
        let copy = arbiter.copy();
        for expected in 1..=5 {
            assert_eq!(draw(&cluster, "job").await, expected);
        }
        sleep(WINDOW).await;

        isolate(&cluster, &[0]);
        sleep(SECOND / 10).await;
        arbiter.set_record(record);
        arbiter.set_copy(copy);
        let successor = start_successor(&cluster, &[0]).await;
        assert_eq!(draw(&cluster, "job").await, 1);
        sleep(WINDOW).await;
        if successor_dies {
            cluster.kill(successor).await;
        }

        heal(&cluster);
        sleep(3 * WINDOW).await;
        cluster.settle().await;
        assert_eq!(draw(&cluster, "job").await, 2);
        assert_eq!(former_copies(&cluster, 0).await, [4]);

        revert(&cluster).await;
        assert_eq!(draw(&cluster, "job").await, 6);
        cluster.kill_all().await;
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_restored_copy_of_an_earlier_cluster_is_preserved() {
    for voter_dies in [false, true] {
        drop(super::TRACES.take());
        let cluster = start(1, setup).await;
        let arbiter = cluster.arbiter();
        assert_eq!(draw(&cluster, "job").await, 1);
        sleep(WINDOW).await;
        let record = arbiter.record();
        let copy = arbiter.copy();

        cluster.stop(0).await;
        let voter = start_again(&cluster).await;
        let other = cluster.add_node().await;
        cluster.settle().await;
        assert_eq!(draw(&cluster, "job").await, 2);
        sleep(2 * WINDOW).await;

        if voter_dies {
            cluster.kill(voter).await;
        }
        arbiter.set_record(record);
        arbiter.set_copy(copy);
        sleep(3 * WINDOW).await;
        assert_eq!(draw(&cluster, "job").await, 3);
        assert_eq!(former_copies(&cluster, other).await, [4]);

        revert(&cluster).await;
        assert_eq!(draw(&cluster, "job").await, 2);
        cluster.kill_all().await;
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn an_isolated_voter_acknowledges_nothing_that_its_successor_misses() {
    let cluster = start(2, |node| setup(node).arbiter_window(10 * SECOND)).await;
    let voter = leader_first(&cluster, 2)[0];
    let mut last = draw(&cluster, "job").await;
    sleep(2 * SECOND).await;

    isolate(&cluster, &[voter]);
    let job = cluster.node(voter).child::<Job>("job").within(SECOND / 4);
    let begun = Instant::now();
    while begun.elapsed() < 10 * SECOND {
        last = job.draw().await.unwrap_or(last);
        sleep(SECOND / 4).await;
    }

    replaced_within(&cluster, trace("job").fence, 15 * SECOND).await;
    assert_eq!(draw(&cluster, "job").await, last + 1);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn the_voter_continues_without_a_dead_pod_as_soon_as_the_arbiter_consents() {
    let cluster = start(2, |node| setup(node).arbiter_window(60 * SECOND)).await;
    let nodes = leader_first(&cluster, 2);
    sleep(2 * SECOND).await;
    cluster.kill(nodes[1]).await;
    let begun = Instant::now();
    cluster.node(nodes[0]).put_meta("key", &1).await.unwrap();
    assert!(begun.elapsed() < 2 * SECOND, "{:?}", begun.elapsed());

    let other = cluster.add_node().await;
    cluster.settle().await;
    sleep(2 * SECOND).await;
    cluster.arbiter().stop();
    cluster.kill(other).await;
    cluster.node(nodes[0]).put_meta("key", &2).await.unwrap_err();

    cluster.arbiter().heal();
    let begun = Instant::now();
    cluster.node(nodes[0]).put_meta("key", &3).await.unwrap();
    assert!(begun.elapsed() < 2 * SECOND, "{:?}", begun.elapsed());
}

#[tokio::test]
async fn a_backup_during_the_bootstrap_has_all_children() {
    let cluster = start(1, setup).await;
    for number in 0..20 {
        cluster.node(0).start_child::<Job>(format!("child-{number}"), ()).await.unwrap();
    }
    cluster.stop(0).await;
    let pod = cluster.add_node().await;
    while cluster.node(pod).snapshot().is_none() {
        sleep(Duration::from_millis(1)).await;
    }
    assert!(cluster.node(pod).not_ready().is_some());

    let without_cut = http(&cluster, pod, "GET /backup/children", &[], "");
    let with_cut = async {
        let (_, taken) = http(&cluster, pod, "POST /backup/cuts", &[], "").await;
        let cut = &serde_json::from_str::<Value>(&taken).unwrap()["cut"];
        http(&cluster, pod, &format!("GET /backup/children?cut={cut}"), &[], "").await
    };
    for (_, records) in <[_; 2]>::from(tokio::join!(biased; without_cut, with_cut)) {
        assert_eq!(records.lines().last(), Some(r#"{"end":21}"#));
    }
}

#[tokio::test]
async fn pods_await_a_restore_only_if_they_begin_empty() {
    let cluster =
        TestCluster::new(1).seed(1).fleet().arbiter().start(|node| setup(node).await_restore(true)).await;
    sleep(WINDOW).await;
    cluster.stop(0).await;
    let pod = cluster.add_node().await;
    sleep(2 * WINDOW).await;
    assert_reason(&cluster, pod, "restore_unfinished", "");
    assert_eq!(trace("job").beat_at, None);

    let (_, begun) = http(&cluster, pod, "POST /restore", &[], r#"{"backup": "monday"}"#).await;
    let id = &serde_json::from_str::<Value>(&begun).unwrap()["id"];
    let (status, text) = http(&cluster, pod, &format!("DELETE /restore?restore={id}"), &[], "").await;
    assert!(status < 300, "{text}");

    cluster.kill(pod).await;
    let pod = cluster.add_node().await;
    replaced_within(&cluster, 0, 3 * WINDOW).await;
    cluster.settle().await;
    assert_eq!(reason(&cluster, pod, "restore_unfinished"), None);
    assert_eq!(draw(&cluster, "job").await, 1);
}

#[tokio::test]
async fn a_pause_outlives_all_pods() {
    let cluster = start(1, setup).await;
    cluster.node(0).admin().hold_all_work().await.unwrap();
    cluster.stop(0).await;
    let beat_at = trace("job").beat_at;

    let pod = cluster.add_node().await;
    cluster.settle().await;
    sleep(WINDOW).await;
    assert_eq!(trace("job").beat_at, beat_at);

    cluster.node(pod).admin().release_effects().await.unwrap();
    replaced_within(&cluster, trace("job").fence, SECOND).await;
}

#[tokio::test]
async fn a_record_without_ancestors_still_lets_the_later_copy_win() {
    let cluster = start(1, setup).await;
    sleep(WINDOW).await;
    isolate(&cluster, &[0]);
    let successor = start_successor(&cluster, &[0]).await;
    assert_eq!(draw(&cluster, "job").await, 1);
    sleep(WINDOW).await;
    cluster.kill(successor).await;

    // An older version writes the record without them.
    let record = Record::parse(&cluster.arbiter().record().unwrap()).unwrap();
    assert_ne!(record.ancestors, Default::default());
    cluster.arbiter().set_record(Some(Record { ancestors: Default::default(), ..record }.to_string()));

    heal(&cluster);
    replaced_within(&cluster, trace("job").fence, 4 * WINDOW).await;
    assert_eq!(draw(&cluster, "job").await, 2);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn nodes_that_have_lost_their_disks_report_that_nothing_serves() {
    let cluster = TestCluster::new(3).seed(1).disks().start(|node| node.partitions(2)).await;
    cluster.kill_all().await;
    cluster.lose_disk(1).await;
    cluster.lose_disk(2).await;
    for number in 0..3 {
        cluster.restart(number).await;
    }

    sleep(10 * SECOND).await;
    for number in 0..3 {
        let health = cluster.node(number).health();
        assert_eq!(health.status, tumen::health::Status::Critical, "{number}: {:?}", health.reasons);
    }

    let survivor = cluster.node(0);
    let missing = survivor.admin().survey_recovery().await.unwrap().missing;
    survivor.admin().recover_cluster(&missing, false).await.unwrap();
    cluster.settle().await;
    sleep(SECOND).await;
    assert_eq!(reason(&cluster, 1, "no_lease"), None);
}
