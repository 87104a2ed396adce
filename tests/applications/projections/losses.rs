//! After a loss, a table doesn't keep changes that the entities no longer have.

use tokio::time::sleep;
use tumen::testing::TestCluster;
use tumen_core::PartitionId;

use super::application::{Cart, Database, PARTITIONS, add, cart, catch_up};
use crate::SECOND;

/// Lets the table read changes that node 0 doesn't get, and then destroys the other replicas. Ann falls back from 131 to
/// 101, and Bob vanishes.
async fn lose_the_last_changes(cluster: &TestCluster, database: &Database) {
    add(cluster, "ann", [100, 1]).await;
    catch_up(cluster).await;

    cluster.kill(0).await;
    sleep(10 * SECOND).await;
    add(cluster, "ann", [30]).await;
    add(cluster, "bob", [7]).await;
    database.assert_equals(cluster, &["ann", "bob"]).await;

    cluster.lose_disk(1).await;
    cluster.lose_disk(2).await;
    cluster.restart(0).await;
    sleep(10 * SECOND).await;
}

async fn assert_table_follows(cluster: &TestCluster, database: &Database) {
    let ann = cluster.node(0).entities::<Cart>().get("ann").await.unwrap().unwrap();
    assert_eq!(ann.cents, 101);
    database.assert_equals(cluster, &["ann"]).await;

    // The new Bob doesn't inherit the row of the lost one.
    cart(cluster, "bob").add(2).await.unwrap();
    database.assert_equals(cluster, &["bob"]).await;
}

#[tokio::test]
async fn a_projection_starts_over_after_a_recovery() {
    let database = Database::new();
    let cluster = TestCluster::new(3).seed(1).disks().start(database.program(Some(1))).await;
    lose_the_last_changes(&cluster, &database).await;

    let survivor = cluster.node(0);
    let missing = survivor.admin().survey_recovery().await.unwrap().missing;
    survivor.admin().recover_cluster(&missing, false).await.unwrap();
    assert_table_follows(&cluster, &database).await;

    // It starts over only once.
    let batches = database.batches("ann");
    cluster.kill(0).await;
    cluster.restart(0).await;
    cluster.settle().await;
    catch_up(&cluster).await;
    assert_eq!(database.batches("ann"), batches);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_projection_starts_over_after_an_accepted_loss() {
    let database = Database::new();
    let cluster = TestCluster::new(3).seed(1).disks().start(database.program(Some(1))).await;
    // Two voters without replicas keep the majority.
    let program = database.program(Some(1));
    cluster.deploy(move |node| program(node).weight(0));
    cluster.add_node().await;
    cluster.add_node().await;
    cluster.settle().await;
    cluster.deploy(database.program(Some(1)));
    lose_the_last_changes(&cluster, &database).await;

    for index in 0..PARTITIONS {
        cluster.node(0).admin().accept_loss(PartitionId::user(index)).await.unwrap();
    }
    // A partition counts as found after 2 s.
    sleep(3 * SECOND).await;
    assert_table_follows(&cluster, &database).await;
}
