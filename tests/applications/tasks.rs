//! Linked tasks. Each test runs for a plain worker, a replicated worker, a child and an entity.

mod application;

use tumen::testing::TestCluster;

use self::application::*;
use crate::assert_fails;

#[tokio::test(start_paused = true)]
async fn the_task_of_an_entity_survives_a_rollback_and_ends_with_a_deletion() {
    let cluster = TestCluster::new(1)
        .seed(1)
        .handlers_twice()
        .start(|node| node.partitions(1).register::<Meter>())
        .await;
    let meter = cluster.node(0).entity::<Meter>(KEY);
    meter.begin().await.unwrap();
    assert_eq!(stepping().await, [1]);
    assert_fails(meter.spoil().await, "as ordered");
    assert_eq!(stepping().await, [1]);
    meter.delete().await.unwrap();
    assert!(stepping().await.is_empty());
    assert_eq!(meter.total().await.unwrap(), 0);
}
