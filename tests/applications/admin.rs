//! `node.admin()` and `node.cluster_config()`, with the types that they return.

use tumen::admin::{Preview, Transfer};
use tumen::cluster::{ConfigEvent, ExpectedVersion, NotReady};
use tumen::testing::TestCluster;

use crate::assert_fails;

#[tokio::test]
async fn a_value_of_the_configuration_reaches_every_node() {
    let cluster = TestCluster::new(2).seed(1).start(|node| node).await;
    let one = cluster.node(0);
    let other = cluster.node(1);
    let writer = one.cluster_config();
    let reader = other.cluster_config();
    let mut changes = reader.watch("limits/");
    // The future of a write borrows nothing.
    let version = tokio::spawn(writer.set("limits/a", 7)).await.unwrap().unwrap();
    reader.wait_for(version).await.unwrap();
    assert_eq!((reader.get("limits/a").unwrap(), reader.values("limits/").unwrap().len()), (Some(7), 1));
    assert_eq!(other.cluster_config().get("limits/a").unwrap(), Some(7), "the former name");
    assert!(matches!(changes.next().await, Some(ConfigEvent::Updated { key, .. }) if key == "limits/a"));
    reader.compare_and_set("limits/a", ExpectedVersion::Version(version), 8).await.unwrap();
    assert_fails(writer.compare_and_set("limits/a", ExpectedVersion::Version(version), 9).await, "version");
    writer.delete("limits/a").await.unwrap();
    assert_eq!(writer.value("limits/a").unwrap(), None);
}

#[tokio::test]
async fn an_operator_previews_a_departure_and_drains_the_node() {
    let cluster = TestCluster::new(2).seed(1).start(|node| node.kv().replication(1)).await;
    let node = cluster.node(1);
    let admin = node.admin();
    let not_ready: Option<NotReady> = node.not_ready();
    assert!(not_ready.is_none());
    let preview: Preview = admin.preview(0, vec![node.name().clone()]).await.unwrap();
    assert_eq!(preview.certificate.moved, 4);
    admin.drain().await.unwrap();
    cluster.settle().await;
    assert_eq!(admin.partitions_for_node(node.name().as_str()).unwrap(), []);
    let (transfers, _): (Vec<Transfer>, _) = admin.moves().await;
    assert!(transfers.is_empty());
}
