//! Sets become even with few moves.

use super::{Version, assert_at_rest, loads, orders, take_totals};

#[tokio::test]
async fn a_join_a_failover_and_a_weight_move_the_fewest_shards() {
    let cluster = Version::FIRST.start(3).await;
    take_totals();

    cluster.add_node().await;
    let sets = assert_at_rest(&cluster).await;
    assert_eq!(take_totals(), [3, 1]);

    let mails_lost = loads(&sets[0])["node-1"] as usize;
    cluster.kill(1).await;
    assert_at_rest(&cluster).await;
    assert_eq!(take_totals(), [3, mails_lost]);

    let node = cluster.node(0);
    node.admin().set_weight(node.name(), 2 * node.config().weight).await.unwrap();
    assert_at_rest(&cluster).await;
    assert_eq!(loads(&orders(&cluster))["node-0"], 6);
    assert_eq!(take_totals()[0], 2);
}
