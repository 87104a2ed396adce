//! The application's topics: between two nodes in two processes, within one node, and with bad input.
//!
//! The other node is a process of this test binary, which runs as a node if the environment variable is set.

use std::process::{Child, Stdio};
use std::time::Duration;

use tumen::prelude::*;
use tumen::topics::{Overflow, TopicSubscription};
use tumen::{Topic, TopicEvent};
use tumen_harness::own_process;

/// Environment variable with the cluster address that the other process joins.
const JOIN: &str = "FACADE_TOPICS_JOIN";
/// Timeout of every step on a loaded machine.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Price {
    item: String,
    cents: u64,
}

fn price(cents: u64) -> Price {
    Price { item: "tea".into(), cents }
}

async fn next<T: for<'a> Deserialize<'a>>(subscription: &mut TopicSubscription<T>) -> TopicEvent<T> {
    tokio::time::timeout(PATIENCE, subscription.next()).await.expect("in time").expect("the node runs")
}

async fn until(is_so: impl Fn() -> bool) {
    let waiting = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(PATIENCE, waiting).await.expect("in time");
}

/// The other process: it publishes each received price plus one cent, and retains a greeting for later subscribers.
fn run_node(join: &str) {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let builder = Node::builder("topics", "node-2")
            .memory_only(true)
            .set("lease", tumen_harness::LEASE)
            .listen("127.0.0.1:0")
            .partitions(4);
        let node = builder.join([join]).start().await.unwrap();
        let asked = node.topic::<Price>("asked").unwrap();
        let replies = node.topic::<Price>("said").unwrap();
        let mut subscription = asked.subscribe();
        node.topic::<String>("greeting").unwrap().publish_retained(&"hello".to_owned()).await.unwrap();
        while let Some(event) = subscription.next().await {
            let TopicEvent::Said { value, .. } = event else { panic!("{event:?}") };
            replies.publish(&price(value.cents + 1)).await.unwrap();
        }
    });
}

struct Other(Child);

impl Drop for Other {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn nodes_receive_each_others_messages_on_user_topics() {
    own_process::play_role(JOIN, run_node);
    if own_process::has_passed() {
        return;
    }
    if std::env::var_os(JOIN).is_some() {
        return;
    }
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let node = Node::builder("topics", "node-1")
            .memory_only(true)
            .set("lease", tumen_harness::LEASE)
            .listen("127.0.0.1:0")
            .partitions(4);
        let node = node.start().await.unwrap();
        alone(&node).await;
        let other = own_process::command().env(JOIN, node.address()).stdout(Stdio::null()).spawn().unwrap();
        let _other = Other(other);
        two(&node).await;
        node.stop().await;
        let late = node.topic::<Price>("late").unwrap();
        assert!(matches!(late.publish(&price(1)).await, Err(Error::Stopped)));
        let ended = tokio::time::timeout(PATIENCE, late.subscribe().next()).await.unwrap();
        assert_eq!(ended, None, "the node ended");
    });
}

/// Topics within one node.
async fn alone(node: &Node) {
    let prices: Topic<Price> = node.topic("prices").unwrap();
    let mut subscription = prices.subscribe();
    let mut slow = prices.subscribe_with(3, Overflow::DropOldest);
    let mut closes = prices.subscribe_with(3, Overflow::Close);
    for cents in 1..=10 {
        let listening = if cents < 5 { 3 } else { 2 };
        let published = prices.publish(&price(cents)).await.unwrap();
        assert_eq!((published.local, published.remote), (listening, 0), "one is gone once it was too slow");
    }
    for cents in 1..=10 {
        assert_eq!(
            next(&mut subscription).await,
            TopicEvent::Said { from: node.id().clone(), value: price(cents) }
        );
    }
    assert_eq!(next(&mut slow).await, TopicEvent::Lagged(7), "it holds up nobody");
    assert_eq!(next(&mut slow).await, TopicEvent::Said { from: node.id().clone(), value: price(8) });

    for cents in 1..=3 {
        assert_eq!(
            next(&mut closes).await,
            TopicEvent::Said { from: node.id().clone(), value: price(cents) }
        );
    }
    assert_eq!(tokio::time::timeout(PATIENCE, closes.next()).await.unwrap(), None, "it was too slow");
    assert_eq!(prices.publish_local(&price(11)).unwrap(), 2);
    assert_eq!(next(&mut subscription).await, TopicEvent::Said { from: node.id().clone(), value: price(11) });

    // Later subscribers receive the retained value first, until it is released.
    let current = price(77);
    let later = price(78);
    prices.publish_retained(&current).await.unwrap();
    let mut late = prices.subscribe();
    prices.clone().publish(&later).await.unwrap();
    for value in [current, later] {
        assert_eq!(next(&mut late).await, TopicEvent::Said { from: node.id().clone(), value });
    }
    prices.release();
    let mut none = prices.subscribe();
    prices.publish(&price(79)).await.unwrap();
    assert_eq!(next(&mut none).await, TopicEvent::Said { from: node.id().clone(), value: price(79) });

    // A different type under the same name, invalid names, and a value that is too large.
    let mut others = node.topic::<(String, String, String)>("prices").unwrap().subscribe();
    prices.publish(&price(80)).await.unwrap();
    assert!(matches!(next(&mut others).await, TopicEvent::Unreadable { .. }));
    for bad in ["", &*"x".repeat(256)] {
        let refused = node.topic::<Price>(bad).unwrap_err();
        assert_eq!((refused.code(), refused.changed()), ("topic", Some(false)), "{refused}");
    }
    assert!(node.topic::<Price>(&"x".repeat(255)).is_ok());
    let large = Price { item: "x".repeat(2 << 20), cents: 1 };
    let refused = prices.publish(&large).await.unwrap_err();
    assert!(refused.code() == "topic" && refused.to_string().contains("at most"), "{refused}");
    // The application's topics are separate from the runtime's topics of the same name.
    let mut assignments = node.topic::<Price>("assignments").unwrap().subscribe();
    tokio::time::timeout(PATIENCE, node.ready()).await.unwrap().unwrap();
    node.topic::<Price>("assignments").unwrap().publish(&price(1)).await.unwrap();
    assert_eq!(next(&mut assignments).await, TopicEvent::Said { from: node.id().clone(), value: price(1) });
}

/// Topics between two nodes.
async fn two(node: &Node) {
    let mut greeting = node.topic::<String>("greeting").unwrap().subscribe();
    let TopicEvent::Said { from, value } = next(&mut greeting).await else { panic!("it greets") };
    assert_eq!((from.node.as_str(), &*value), ("node-2", "hello"));
    let mut late = node.topic::<String>("greeting").unwrap().subscribe();
    assert_eq!(
        next(&mut late).await,
        TopicEvent::Said { from: from.clone(), value },
        "kept for who comes late"
    );

    let asked = node.topic::<Price>("asked").unwrap();
    let mut replies = node.topic::<Price>("said").unwrap().subscribe();
    until(|| {
        node.admin().topics().iter().any(|seen| seen.topic.as_str() == "asked" && !seen.remote.is_empty())
    })
    .await;
    let confirmed = asked.publish_confirmed(&price(1000), PATIENCE).await.unwrap();
    assert_eq!((confirmed.local, confirmed.remote, confirmed.nodes, confirmed.silent), (0, 1, 1, Vec::new()));
    assert_eq!(next(&mut replies).await, TopicEvent::Said { from: from.clone(), value: price(1001) });
    for cents in 0..500 {
        let published = asked.publish(&price(cents)).await.unwrap();
        assert_eq!((published.local, published.remote, published.nodes, published.lost), (0, 1, 1, 0));
    }
    for cents in 1..=500 {
        assert_eq!(next(&mut replies).await, TopicEvent::Said { from: from.clone(), value: price(cents) });
    }
}
