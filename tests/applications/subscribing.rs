//! A subscription or a join counts for what the program does next.

use tokio::time::timeout;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::topics::TopicSubscription;
use tumen::{ChildSpec, TopicEvent};

use crate::{SECOND, assert_fails};

#[derive(Default)]
struct Crier;

#[tumen::child("crier")]
impl Crier {
    async fn cry(&mut self, cx: &mut ChildContext<Self>, topic: String) -> Result<()> {
        cx.node_handle().topic::<u32>(&topic)?.publish(&7).await.map(drop)
    }

    fn members(&mut self, cx: &mut ChildContext<Self>, group: String) -> Result<usize> {
        members(cx.node_handle(), &group)
    }

    async fn join_and_ask(&mut self, cx: &mut ChildContext<Self>) -> Result<usize> {
        cx.join("first")?;
        cx.join("second")?;
        cx.node_handle().child::<Self>("far").members("second".into()).await
    }

    async fn join_and_wait(&mut self, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.join("third")?;
        cx.await_visible().await
    }
}

messages! {
    Unused -> ();
}

fn members(node: &Node, group: &str) -> Result<usize> {
    Ok(node.group::<Unused>(group)?.members().len())
}

async fn start() -> TestCluster {
    let builder = TestCluster::new(3).seed(1).labels(0, &["near"]).labels(1, &["far"]);
    let cluster = builder.start(|node| node.register::<Crier>()).await;
    for name in ["near", "far"] {
        cluster.node(0).spawn_child_with::<Crier>(name, (), ChildSpec::new().requires(name)).await.unwrap();
    }
    cluster
}

async fn assert_receives(subscription: &mut TopicSubscription<u32>) {
    let event = timeout(SECOND, subscription.next()).await;
    assert!(matches!(event, Ok(Some(TopicEvent::Said { value: 7, .. }))), "{event:?}");
}

#[tokio::test]
async fn neither_a_call_nor_a_cast_overtakes_a_subscription() {
    let cluster = start().await;
    let node = cluster.node(0);
    let far = node.child::<Crier>("far");

    for round in 0..20 {
        // The previous subscription is still being closed.
        let name = format!("news/{round}");
        let mut subscription = node.topic(&name).unwrap().subscribe();
        if round % 2 == 0 {
            far.cry(name).await.unwrap();
        } else {
            far.cast().cry(name).unwrap();
        }
        assert_receives(&mut subscription).await;
    }
}

#[tokio::test]
async fn a_call_does_not_overtake_a_join_and_a_member_can_wait_for_all_nodes() {
    let cluster = start().await;
    let near = cluster.node(0).child::<Crier>("near");
    assert_eq!(near.join_and_ask().await.unwrap(), 1);

    near.join_and_wait().await.unwrap();
    assert_eq!(members(&cluster.node(2), "third").unwrap(), 1);
}

#[tokio::test]
async fn a_subscriber_waits_for_all_nodes_except_lost_ones() {
    let cluster = start().await;
    for name in ["whole", "frozen"] {
        let topic = cluster.node(0).topic(name).unwrap();
        let mut subscription = topic.subscribe();
        topic.await_visible().await.unwrap();
        cluster.node(1).topic::<u32>(name).unwrap().publish(&7).await.unwrap();
        assert_receives(&mut subscription).await;
        cluster.freeze(2);
    }
}

#[tokio::test]
async fn a_wait_that_fails_names_the_nodes_and_keeps_the_subscription() {
    let cluster = start().await;
    cluster.split(&[0]);
    let topic = cluster.node(0).topic("news").unwrap();
    let mut subscription = topic.subscribe();
    let waited = topic.await_visible().await;
    let error = waited.as_ref().unwrap_err();
    assert_eq!((error.code(), error.is_safe_to_retry()), ("timeout", true));
    assert_fails(waited, "node-1, node-2 did not answer");

    cluster.heal();
    cluster.settle().await;
    topic.await_visible().await.unwrap();
    cluster.node(2).topic::<u32>("news").unwrap().publish(&7).await.unwrap();
    assert_receives(&mut subscription).await;
}

#[tokio::test]
async fn entries_leave_capacity_for_subscriptions_and_a_late_subscriber_learns_its_loss() {
    let cluster = start().await;
    let node = cluster.node(0);
    let far = node.child::<Crier>("far");
    let subscribe = |name: &str| node.topic::<u32>(name).unwrap().subscribe();
    let room = node.presence::<()>("room").unwrap();

    let _entries: Vec<_> = (0..4200).map(|_| room.track("ann", ()).unwrap()).collect();
    let mut early = subscribe("early");
    let _others: Vec<_> = (0..4200).map(|number| subscribe(&format!("news/{number}"))).collect();
    let mut late = subscribe("late");
    tokio::try_join!(far.cry("early".into()), far.cry("late".into())).unwrap();

    assert_receives(&mut early).await;
    let event = timeout(SECOND, late.next()).await;
    assert!(matches!(event, Ok(Some(TopicEvent::Missed { count: 1, .. }))), "{event:?}");
}
