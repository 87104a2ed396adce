//! Recoveries, accepted losses and new clusters.

use tokio::time::sleep;
use tumen::partitions::PartitionId;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen_core::cluster::placement::coordinator::RebalancePolicy;
use tumen_core::names::registry::era;
use tumen_core::names::registry::request::Request;
use tumen_core::names::{Name, directories, directory_of};

use super::{Tickets, Version, assert_once, draw, job, request_json};
use crate::SECOND;

/// Of seven nodes, two have no replica of the directories.
pub(super) const NODES: usize = 7;

/// Permanently kills all nodes but one, and continues from that one.
pub(super) async fn recover_from(cluster: &TestCluster, survivor: usize) {
    for number in (0..NODES).filter(|number| *number != survivor) {
        cluster.lose_disk(number).await;
    }
    sleep(8 * SECOND).await;

    let node = cluster.node(survivor);
    let survey = node.admin().survey_recovery().await.unwrap();
    node.admin().recover_cluster(&survey.missing, false).await.unwrap();
}

/// Permanently kills two of the three replicas of a name's directory. Returns the losses that it has accepted.
pub(super) async fn lose_directory(cluster: &TestCluster, name: &str) -> Vec<PartitionId> {
    let snapshot = cluster.any_node().snapshot().unwrap();
    let replicas = &snapshot.assignment(directory_of(&Name::new(name).unwrap())).unwrap().copies;
    assert_eq!(replicas.len(), 3, "otherwise it lasts as long as the voters");
    for at in &replicas[..2] {
        cluster.lose_disk(cluster.number_of(snapshot.members[*at as usize].name())).await;
    }
    sleep(8 * SECOND).await;

    let mut lost = Vec::new();
    for id in directories().chain([PartitionId::user(0)]) {
        if cluster.any_node().admin().accept_loss(id).await.is_ok() {
            lost.push(id);
        }
    }
    lost
}

/// Starts singletons of the builder and further children. Each has drawn a ticket.
async fn start_children(cluster: &TestCluster, version: Version) -> Vec<String> {
    let mut names = version.names();
    for number in 0..20 {
        let name = format!("child-{number}");
        cluster.node(0).start_child::<Tickets>(&name, String::new()).await.unwrap();
        names.push(name);
    }
    for name in &names {
        assert_eq!(draw(cluster, name).await, 1);
    }
    sleep(SECOND).await;
    names
}

#[tokio::test]
async fn after_a_recovery_each_child_runs_once_with_its_state_and_a_higher_fence() {
    let version = Version { singletons: 20, ..Version::FIRST };
    let cluster = TestCluster::new(NODES).seed(1).disks().start(version.setup()).await;
    let names = start_children(&cluster, version).await;

    assert!(!cluster.node(0).runtime().voters().contains(cluster.node(6).name()), "it has no directory");
    recover_from(&cluster, 6).await;
    cluster.restart(0).await;
    cluster.restart(1).await;
    sleep(5 * SECOND).await;

    assert_once(&cluster, &names);
    for name in &names {
        assert!(job(name, |job| job.starts) > 1, "{name}");
        assert_eq!(cluster.node(6).child::<Tickets>(name).draw().await.unwrap(), 2, "{name}");
    }
    let report = request_json(&cluster, "GET /invariants", "").await;
    assert!(report["invariants"]["one_instance"]["observations"].as_u64() > Some(0), "{report}");
}

#[tokio::test]
async fn after_an_accepted_loss_without_disks_each_child_runs_once() {
    let version = Version { singletons: 20, ..Version::FIRST };
    // Until the first rebalance each directory has three replicas, on any nodes.
    let setup = move |node| version.setup()(node).rebalance(RebalancePolicy::Manual);
    let cluster = TestCluster::new(NODES).seed(2).start(setup).await;
    let names = start_children(&cluster, version).await;

    let lost = lose_directory(&cluster, &names[0]).await;
    assert!(directories().any(|id| lost.contains(&id)), "{lost:?}");
    sleep(5 * SECOND).await;

    assert_once(&cluster, &names);
    for name in &names {
        assert_eq!(draw(&cluster, name).await, 2, "{name}");
    }
}

#[tokio::test]
async fn a_second_instance_is_reported_and_ended() {
    let cluster = TestCluster::new(1).seed(4).start(Version::FIRST.setup()).await;
    let node = cluster.node(0);
    draw(&cluster, "old/0").await;

    // The directory is told, wrongly, that the instance has exited.
    let key = era::key_of(directory_of(&Name::new("old/0").unwrap()));
    let era = serde_json::from_str(r#"{"generation": 1, "last_loss": 0}"#).unwrap();
    let request = Request::Reopen { key, era, vacated: vec![node.id().clone()] };
    node.runtime().names().send(request, SECOND).await.unwrap();
    sleep(SECOND).await;
    assert_eq!(job("old/0", |job| job.instances), 2);

    sleep(5 * SECOND).await;
    assert_eq!(job("old/0", |job| job.instances), 1);
    assert_eq!(node.admin().invariants().invariants["one_instance"].violations, 1);
}

#[derive(Default)]
struct Writer;

#[tumen::worker("writer")]
impl Writer {
    fn token(&mut self, cx: &mut Context<Self>) -> u64 {
        cx.fencing_token().0
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Account;

#[tumen::entity("account")]
impl Account {
    fn token(&mut self, cx: &mut EntityContext<Self>) -> u64 {
        cx.fencing_token().0
    }
}

#[tokio::test]
async fn tokens_rise_in_a_new_cluster_and_with_clocks_that_are_set_back() {
    let setup = |node| Version::FIRST.setup()(node).register::<Writer>().register::<Account>();
    let cluster = TestCluster::new(3).seed(3).start(setup).await;
    let token = async || {
        let token = cluster.any_node().worker::<Writer>("a").token().await.unwrap();
        assert_eq!(cluster.any_node().entity::<Account>("a").token().await.unwrap(), token);
        token
    };
    let first = token().await;

    cluster.kill_all().await;
    cluster.restart_all().await;
    let second = token().await;
    assert_eq!(draw(&cluster, "old/0").await, 1);

    (0..3).for_each(|number| cluster.set_clock(number, std::time::UNIX_EPOCH + 1000 * SECOND));
    cluster.kill(cluster.primary_of("a")).await;
    cluster.settle().await;
    cluster.any_node().admin().move_child("old/0").await.unwrap();
    assert_eq!(draw(&cluster, "old/0").await, 2);

    let third = token().await;
    assert!(0 < first && first < second && second < third && third < 1 << 53, "{first} {second} {third}");
    assert_once(&cluster, &Version::FIRST.names());
}
