//! `locate` agrees with the lookups that return owned values, and allocates nothing.

use std::hint::black_box;

use tokio::time::sleep;
use tumen::Node;
use tumen::testing::TestCluster;

use crate::allocations::ALLOCATIONS;
use crate::{SECOND, assert_fails};

#[tokio::test]
async fn locate_allocates_nothing_and_agrees_with_partition_for_key() {
    let cluster = TestCluster::new(3).seed(1).start(|node| node.kv()).await;
    let node = cluster.node(0);
    let earlier = node.locate("ann").unwrap();
    check(&node);
    assert_eq!(node.locate("").unwrap_err().code(), "bad_key");
    assert_fails(node.admin().locate(8), "no partition");

    cluster.split(&[0]);
    sleep(2 * SECOND).await;
    check(&node);
    assert_eq!(node.locate("ann").unwrap().primary_node(), None);
    assert!(earlier.primary_node().is_some());
}

fn check(node: &Node) {
    for key in ["ann", "ben", "user:1001"] {
        let before = ALLOCATIONS.get();
        let by_key = node.locate(key).unwrap();
        let by_index = node.admin().locate(by_key.id().index).unwrap();
        black_box((by_key.epoch(), by_key.primary_node(), by_key.replica_nodes().last()));
        assert_eq!(ALLOCATIONS.get(), before);

        let partition = node.partition_for_key(key).unwrap();
        assert!(ALLOCATIONS.get() > before, "the counter counts");
        for location in [by_key, by_index] {
            assert_eq!((location.id(), location.epoch()), (partition.id, partition.epoch));
            assert_eq!(location.primary_node(), partition.primary_node.as_ref());
            assert!(location.replica_nodes().eq(&partition.replica_nodes), "{location:?}");
        }
    }
}
