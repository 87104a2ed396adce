//! Topics and groups as messages of a child.

use std::time::Duration;

use tumen::TopicEvent;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::topics::MemberEvent;

#[derive(Default)]
struct Market(Vec<String>);

#[tumen::child("market")]
impl Market {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        let prices = cx.node_handle().topic::<u64>("prices")?.subscribe();
        cx.forward("prices", prices, |event| Self::MESSAGES.price(event))?;
        let stalls = cx.node_handle().group_events("stalls")?;
        cx.forward("stalls", stalls, |event| Self::MESSAGES.stall(event))?;
        Ok(Self::default())
    }

    async fn open(&mut self, cx: &mut ChildContext<Self>) -> Result<bool> {
        cx.spawn_child::<Stall>("stall", ()).await?.enter().await
    }

    fn price(&mut self, event: TopicEvent<u64>) {
        let TopicEvent::Said { value, .. } = event else { return };
        self.0.push(value.to_string());
    }

    fn stall(&mut self, event: MemberEvent) {
        self.0.push(if matches!(event, MemberEvent::Joined(_)) { "joined" } else { "left" }.into());
    }

    fn seen(&self) -> Vec<String> {
        self.0.clone()
    }
}

#[derive(Default)]
struct Stall;

#[tumen::child("stall")]
impl Stall {
    fn enter(&mut self, cx: &mut ChildContext<Self>) -> Result<bool> {
        cx.join("stalls")
    }
}

#[tokio::test]
async fn a_spawned_child_receives_a_topic_and_the_changes_of_a_group() -> Result<()> {
    let cluster =
        TestCluster::new(1).seed(1).start(|node| node.register::<Market>().register::<Stall>()).await;
    let node = cluster.node(0);
    let pause = || tokio::time::sleep(Duration::from_millis(200));

    let market = node.spawn_child::<Market>("market", ()).await?;
    assert!(market.open().await?);
    assert_eq!(node.children_of("market").len(), 1);
    pause().await;

    node.topic::<u64>("prices")?.publish(&250).await?;
    pause().await;

    node.terminate_child("stall").await?;
    pause().await;
    assert_eq!(market.seen().await?, ["joined", "250", "left"]);
    Ok(())
}
