//! A late subscriber or watcher ends on the present state.

use std::collections::BTreeSet;

use tokio::time::{sleep, timeout};
use tumen::TopicEvent;
use tumen::cluster::ConfigEvent;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;

#[derive(Default)]
struct Ticker;

#[tumen::child("ticker")]
impl Ticker {
    async fn quote(&mut self, cx: &mut ChildContext<Self>, price: u32) -> Result<()> {
        cx.node_handle().topic("price")?.publish_retained(&price).await.map(drop)
    }
}

/// Returns all that a new subscriber receives.
async fn prices(node: &Node) -> Vec<u32> {
    let mut subscription = node.topic("price").unwrap().subscribe();
    let mut prices = Vec::new();
    while let Ok(Some(TopicEvent::Said { value, .. })) = timeout(SECOND / 10, subscription.next()).await {
        prices.push(value);
    }
    prices
}

#[tokio::test]
async fn a_retained_value_replaces_those_of_earlier_instances() {
    let cluster = TestCluster::new(3).seed(1).start(|node| node.register::<Ticker>()).await;
    let node = cluster.node(0);
    let ticker = node.spawn_child::<Ticker>("ticker", ()).await.unwrap();
    ticker.quote(0).await.unwrap();

    for price in 1..=6 {
        node.admin().move_child("ticker").await.unwrap();
        assert_eq!(
            prices(&cluster.node(price as usize % 3)).await,
            [price - 1],
            "a move alone removes nothing"
        );

        ticker.quote(price).await.unwrap();
        assert_eq!(prices(&cluster.node(price as usize % 3)).await.last(), Some(&price));
        for number in cluster.numbers() {
            assert_eq!(prices(&cluster.node(number)).await, [price]);
        }
    }
}

#[tokio::test]
async fn after_missed_changes_a_watcher_has_the_present_keys_whether_or_not_it_clears_its_copy() {
    let cluster = TestCluster::new(3).seed(1).start(|node| node).await;
    let node = cluster.node(0);
    let config = node.cluster_config();
    config.set("app/deleted", 1).await.unwrap();
    config.set("app/unchanged", 1).await.unwrap();
    let mut watch = config.watch("app/");
    let mut events = vec![watch.next().await.unwrap(), watch.next().await.unwrap()];

    config.delete("app/deleted").await.unwrap();
    for _ in 0..24 {
        config.set("other", "x".repeat(60_000)).await.unwrap();
    }
    sleep(SECOND).await;
    while let Ok(Some(event)) = timeout(SECOND, watch.next()).await {
        events.push(event);
    }
    assert!(events.iter().any(|event| matches!(event, ConfigEvent::Missed { .. })), "{events:?}");

    for clears in [false, true] {
        let mut keys = BTreeSet::new();
        for event in &events {
            match event {
                ConfigEvent::Updated { key, value: Some(_), .. } => drop(keys.insert(key.as_str())),
                ConfigEvent::Updated { key, value: None, .. } => drop(keys.remove(key.as_str())),
                ConfigEvent::Missed { .. } if clears => keys.clear(),
                ConfigEvent::Missed { .. } => {}
            }
        }
        assert_eq!(keys, BTreeSet::from(["app/unchanged"]));
    }
}
