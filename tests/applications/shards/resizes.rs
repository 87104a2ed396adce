//! Resizes by a call, a deploy and a restore.

use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::shards::{COUNT_MAX, index_of};
use tumen_core::names::{Name, directory_of};

use super::{Consumer, KEYS, Version, add_to_all, assert_at_rest, key, orders, seen};
use crate::singletons::Backup;
use crate::{SECOND, assert_fails};

#[test]
fn the_index_of_a_key_is_that_of_its_partition() {
    let partition = tumen_core::partitioner::Partitioner::Hash.partition_of(b"ann", 12).unwrap();
    assert_eq!(index_of("ann", 12), Some(partition));
    assert_eq!(index_of("ann", 0), None);
}

#[tokio::test]
async fn calls_and_casts_wait_through_resizes_and_reach_the_owner_in_order() {
    let cluster = Version::FIRST.start(3).await;
    let node = cluster.node(0);
    let send = async |number: usize| {
        let shard = node.shard::<Consumer>("orders", key(number));
        for nth in 0..30 {
            if nth % 10 == 9 {
                shard.note(key(number), nth).await.unwrap();
            } else {
                shard.cast().note(key(number), nth).unwrap();
                sleep(SECOND / 200).await;
            }
        }
    };
    let resize = async {
        for count in [16, 3, 7] {
            sleep(SECOND / 50).await;
            let begun = Instant::now();
            assert!(cluster.node(1).admin().resize("orders", count).await.unwrap().is_running());
            assert!(begun.elapsed() < SECOND / 2, "{:?}", begun.elapsed());
        }
    };
    tokio::join!(futures_util::future::join_all((0..KEYS).map(send)), resize);

    for number in 0..KEYS {
        assert_eq!(seen("orders", |seen| seen.notes[&key(number)].clone()), Vec::from_iter(0..30));
    }
    node.shard_at::<Consumer>("orders", 0).resize_own(4).await.unwrap();
    assert_at_rest(&cluster).await;
    assert_eq!(orders(&cluster).shards.len(), 4);
}

#[tokio::test]
async fn saved_state_stays_with_its_index_until_it_is_purged() {
    let cluster = Version { orders: 4, ..Version::FIRST }.start(3).await;
    let node = cluster.node(0);
    let admin = node.admin();
    assert_eq!(add_to_all(&cluster).await, [1; 4]);

    assert_eq!(admin.resize("orders", 0).await.unwrap().removed_with_state, [0, 1, 2, 3]);
    assert_fails(node.shard::<Consumer>("orders", "ann").url().await, "paused");
    assert_fails(node.shard::<Consumer>("orders", "ann").cast().add(), "paused");
    admin.resize("orders", 5).await.unwrap();
    assert_eq!(add_to_all(&cluster).await, [2, 2, 2, 2, 1]);

    let backup = Backup::take(&cluster).await;
    admin.resize("orders", 2).await.unwrap();
    assert_eq!(admin.purge_shards("orders").await.unwrap(), [2, 3, 4]);
    admin.resize("orders", 3).await.unwrap();
    assert_eq!(add_to_all(&cluster).await, [3, 3, 1]);

    backup.restore(&cluster).await;
    assert_at_rest(&cluster).await;
    assert_eq!(add_to_all(&cluster).await, [3, 3, 3, 3, 2]);
}

#[tokio::test]
async fn a_resize_whose_node_is_killed_halfway_completes() {
    let cluster = Version::FIRST.start(3).await;
    let snapshot = cluster.node(0).snapshot().unwrap();
    let (primary, _) = snapshot.primary_of(directory_of(&Name::new("orders").unwrap())).unwrap();
    let number = cluster.number_of(&primary.node);

    let node = cluster.node(number);
    let admin = node.admin();
    assert!(tokio::time::timeout(SECOND / 25, admin.resize("orders", 16)).await.is_err());
    assert!(orders(&cluster).is_resizing);
    cluster.kill(number).await;

    assert_at_rest(&cluster).await;
    assert_eq!(add_to_all(&cluster).await, [1; 16]);
}

#[tokio::test]
async fn wrong_counts_and_taken_names_change_nothing() {
    let cluster = Version::FIRST.start(1).await;
    let node = cluster.node(0);
    let before = orders(&cluster);

    assert_fails(node.admin().resize("orders", COUNT_MAX + 1).await, "at most 1024");
    assert_fails(node.admin().resize("others", 2).await, "no set of shards");
    assert_fails(node.admin().remove_shard_set("orders").await, "declares");
    assert_fails(node.shard::<Consumer>("others", "ann").url().await, "no set of shards");
    assert_fails(node.shard_at::<Consumer>("orders", 12).url().await, "has 12 shards");
    assert_fails(node.start_child::<Consumer>("orders", String::new()).await, "already");
    assert_fails(node.terminate_child(&before.shards[0].name).await, "resize the set");
    assert_eq!(orders(&cluster), before);

    let builder = || Node::builder("test", "node").shards::<Consumer>("orders", 1, String::new());
    assert_fails(builder().shards::<Consumer>("orders", 2, String::new()).start().await, "is taken");
    assert_fails(builder().shards::<Consumer>("large", COUNT_MAX + 1, String::new()).start().await, "limit");
    assert_fails(builder().shards::<Consumer>("a/b", 1, String::new()).start().await, "invalid name");
}
