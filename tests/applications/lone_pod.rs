//! What health reports about entities that are lost with their pods, before and after the loss.

use futures_util::future::join_all;
use tokio::time::sleep;
use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::clients::reason;

const RISK: &str = "arbiter_data_at_risk";

#[derive(Default, Serialize, Deserialize)]
struct Account {
    total: u64,
}

#[tumen::entity("account")]
impl Account {
    fn add(&mut self) -> u64 {
        self.total += 1;
        self.total
    }
}

fn without_data(node: Builder) -> Builder {
    node.partitions(1).arbiter_window(3 * SECOND).health_interval(SECOND)
}

fn with_data(node: Builder) -> Builder {
    without_data(node).register::<Account>()
}

async fn start(pods: usize, setup: fn(Builder) -> Builder) -> TestCluster {
    let cluster = TestCluster::new(pods).seed(1).fleet().arbiter().start(setup).await;
    sleep(2 * SECOND).await;
    cluster
}

async fn add_pod(cluster: &TestCluster) -> usize {
    let pod = cluster.add_node().await;
    sleep(6 * SECOND).await;
    pod
}

async fn add(cluster: &TestCluster) -> u64 {
    cluster.any_node().entity::<Account>("ann").add().await.unwrap()
}

#[track_caller]
fn assert_loss(cluster: &TestCluster, pod: usize) {
    let notice = reason(cluster, pod, "arbiter_takeover").expect("the loss is named");
    assert!(notice.contains("any entities"), "{notice}");
}

#[tokio::test]
async fn the_risk_is_named_while_one_pod_serves() {
    let cluster = start(1, with_data).await;
    assert_eq!(add(&cluster).await, 1);
    assert!(reason(&cluster, 0, RISK).is_some());

    let second = add_pod(&cluster).await;
    assert_eq!(reason(&cluster, 0, RISK), None);

    cluster.stop(0).await;
    sleep(2 * SECOND).await;
    assert!(reason(&cluster, second, RISK).is_some());
    assert_eq!(reason(&cluster, second, "arbiter_takeover"), None);
    assert_eq!(add(&cluster).await, 2);
}

#[tokio::test]
async fn a_restart_of_the_only_pod_names_the_loss() {
    let cluster = start(1, with_data).await;
    assert_eq!(add(&cluster).await, 1);
    cluster.stop(0).await;

    assert_loss(&cluster, add_pod(&cluster).await);
    assert_eq!(add(&cluster).await, 1);
}

#[tokio::test]
async fn the_loss_is_named_after_an_older_pod() {
    let cluster = start(1, with_data).await;
    cluster.stop(0).await;
    let record = cluster.arbiter().record().unwrap();
    assert!(record.contains(" loss=data"), "{record}");
    cluster.arbiter().set_record(Some(record.replace(" loss=data", "")));

    assert_loss(&cluster, add_pod(&cluster).await);
}

#[tokio::test]
async fn a_release_without_entities_names_their_loss_once() {
    let cluster = start(1, with_data).await;
    cluster.stop(0).await;
    cluster.deploy(without_data);
    let pod = add_pod(&cluster).await;
    assert_loss(&cluster, pod);

    cluster.stop(pod).await;
    let pod = add_pod(&cluster).await;
    assert_eq!(cluster.node(pod).health().reasons, []);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_recreate_names_the_loss_even_with_permission() {
    for (pods, stagger) in [(1, 0), (3, 0), (2, 2)] {
        let cluster = start(pods, |node| with_data(node).arbiter_may_lose_data(true)).await;
        assert_eq!(reason(&cluster, 0, RISK), None);
        let stop = async |pod: usize| {
            sleep(stagger * pod as u32 * SECOND).await;
            cluster.stop(pod).await;
        };
        join_all((0..pods).map(stop)).await;

        assert_loss(&cluster, add_pod(&cluster).await);
    }
}

#[tokio::test]
async fn a_pod_with_a_disk_has_neither_risk_nor_loss() {
    let cluster = start(1, |node| with_data(node).data_dir("data")).await;
    assert_eq!(add(&cluster).await, 1);
    cluster.stop(0).await;
    cluster.restart(0).await;
    sleep(6 * SECOND).await;

    assert_eq!(add(&cluster).await, 2);
    assert_eq!(cluster.node(0).health().reasons, []);
}

#[tokio::test]
async fn a_recreate_without_permission_waits_and_then_names_the_loss() {
    let cluster = start(3, with_data).await;
    join_all((0..3).map(|pod| cluster.stop(pod))).await;
    let pod = add_pod(&cluster).await;
    assert!(reason(&cluster, pod, "arbiter_waiting").unwrap().contains("entities"));

    assert!(cluster.node(pod).admin().found_without_missing());
    sleep(3 * SECOND).await;
    assert_loss(&cluster, pod);
}
