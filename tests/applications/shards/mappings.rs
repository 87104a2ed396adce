//! A new set can choose its mapping of keys, and keeps it.

use tokio::time::sleep;
use tumen::shards::Mapping;
use tumen::testing::TestCluster;
use tumen::{Builder, ChildSpec};
use tumen_core::names::Name;
use tumen_core::names::children::shards;

use super::{Consumer, KEYS, add_to_all, key, orders, seen};
use crate::clients::reason;
use crate::http_client::http;
use crate::singletons::Backup;
use crate::{SECOND, assert_fails};

fn plain(node: Builder) -> Builder {
    node.partitions(1).health_interval(SECOND).register::<Consumer>()
}

fn setup(mapping: Mapping) -> impl Fn(Builder) -> Builder + Send + Sync + 'static {
    move |node| {
        plain(node).shards_with::<Consumer>("orders", 4, String::new(), ChildSpec::new().mapping(mapping))
    }
}

async fn start(nodes: usize, mapping: Mapping) -> TestCluster {
    let cluster = TestCluster::new(nodes).seed(1).start(setup(mapping)).await;
    cluster.wait_for_shards().await;
    cluster
}

/// Checks that each key reaches the shard that this mapping names, and that this shard owns it.
async fn assert_maps_by(cluster: &TestCluster, mapping: Mapping) {
    let node = cluster.any_node();
    let set = orders(cluster);
    assert_eq!(set.mapping, mapping);
    for key in (0..KEYS).map(key) {
        let index = mapping.index_of(&key, set.count).unwrap();
        node.shard::<Consumer>("orders", &key).note(key.clone(), 0).await.unwrap();
        node.shard_at::<Consumer>("orders", index).note(key, 1).await.unwrap();
    }
    assert_eq!(seen("orders", |seen| seen.faults.clone()), Vec::<String>::new());
}

#[test]
fn a_resize_moves_keys_only_to_the_new_shard() {
    let index = |number, count| Mapping::Consistent.index_of(key(number), count).unwrap();
    let moved: Vec<usize> = (0..13_000).filter(|number| index(*number, 12) != index(*number, 13)).collect();
    assert!((900..1100).contains(&moved.len()), "{}", moved.len());
    assert!(moved.iter().all(|number| index(*number, 13) == 12));
}

#[test]
fn the_consistent_mapping_never_changes() {
    for (hash, count, index) in [(1, 1, 0), (42, 57, 43), (0xDEAD_10CC, 666, 361), (256, 1024, 520)] {
        let layout = shards::Layout { count, mapping: Mapping::Consistent };
        assert_eq!(shards::Target::Key(hash).index(layout), index);
    }
}

#[tokio::test]
async fn a_set_keeps_its_mapping_through_a_resize_and_a_restore() {
    let cluster = start(3, Mapping::Consistent).await;
    assert_maps_by(&cluster, Mapping::Consistent).await;
    let backup = Backup::take(&cluster).await;

    cluster.node(0).admin().resize("orders", 5).await.unwrap();
    assert_maps_by(&cluster, Mapping::Consistent).await;

    backup.restore(&cluster).await;
    cluster.wait_for_shards().await;
    assert_maps_by(&cluster, Mapping::Consistent).await;
    sleep(3 * SECOND).await;
    assert_eq!(cluster.node(0).health().reasons, []);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_deploy_changes_no_mapping() {
    let cluster = start(3, Mapping::Ranges).await;
    add_to_all(&cluster).await;

    cluster.deploy(setup(Mapping::Consistent));
    cluster.rolling_restart().await;
    sleep(3 * SECOND).await;
    let reason = reason(&cluster, 0, "actor_fails_to_start").unwrap();
    assert!(reason.contains("keeps its mapping `ranges`"), "{reason}");
    assert_maps_by(&cluster, Mapping::Ranges).await;
    assert_eq!(add_to_all(&cluster).await, [2; 4]);
}

#[tokio::test]
async fn a_backup_with_another_mapping_is_rejected() {
    let backup = Backup::take(&start(1, Mapping::Ranges).await).await;
    let cluster = start(1, Mapping::Consistent).await;
    let (status, text) = http(&cluster, 0, "POST /backup/meta?existing=count", &[], &backup.meta).await;
    assert!(status >= 400, "{status}");
    assert!(text.contains("`ranges` in the backup"), "{text}");
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_set_with_another_mapping_keeps_its_stored_form_and_can_be_removed() {
    let cluster = start(3, Mapping::Consistent).await;
    let set = Name::new("orders").unwrap();
    let node = cluster.node(0);
    let table = node.runtime().names().table();
    let stored = table.meta(&shards::key_of(&set)).unwrap().value;
    assert!(tumen_core::encoding::decode::<shards::Record>(&stored).is_err());

    assert_eq!(table.count(b"", |_, _| true), 4);
    assert_fails(node.child::<Consumer>("orders").url().await, "nothing is registered");

    cluster.deploy(plain);
    cluster.rolling_restart().await;
    cluster.node(0).admin().remove_shard_set("orders").await.unwrap();
    assert!(cluster.node(0).runtime().names().table().meta(&shards::key_of(&set)).is_none());
}
