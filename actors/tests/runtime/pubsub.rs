//! The cluster's own topics on the simulated network.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use ractor::{Actor, ActorRef};
use tumen_actors::cluster::membership::Seeds;
use tumen_actors::cluster::pubsub::*;
use tumen_core::cluster::topics::Topic;

use crate::membership::lab::{Lab, address, name, until};

fn topic(name: &str) -> Topic {
    Topic::new(name).unwrap()
}

/// Starts nodes that know each other, each with its hub.
async fn nodes(
    seed: u64,
    names: &[&'static str],
) -> (Lab, BTreeMap<&'static str, (Hub, ActorRef<PubSubMsg>)>) {
    let mut lab = Lab::new(seed);
    let mut hubs = BTreeMap::new();
    for node in names {
        hubs.insert(*node, start(&mut lab, node, 1).await);
    }
    lab.agree(names).await;
    for (hub, _) in hubs.values() {
        until("all sessions are up", || hub.peer_count() == names.len() - 1).await;
    }
    (lab, hubs)
}

async fn start(lab: &mut Lab, node: &'static str, boot: u64) -> (Hub, ActorRef<PubSubMsg>) {
    lab.start(node, boot, Seeds::fixed([address("a")])).await;
    let it = &lab.nodes[node];
    let hub = Hub::new(it.id.clone(), it.transport.clone(), lab.clock);
    let actor = PubSub::new(hub.clone(), it.members.clone());
    (hub, PubSub::spawn(None, actor, ()).await.unwrap().0)
}

async fn next_text(subscription: &mut Subscription) -> String {
    match tokio::time::timeout(Duration::from_secs(10), subscription.recv()).await {
        Ok(Some(TopicEvent::Message(message))) => String::from_utf8(message.body.to_vec()).unwrap(),
        Ok(Some(TopicEvent::Missed { .. })) => "missed".into(),
        Ok(Some(TopicEvent::Overflowed { count })) => format!("overflowed {count}"),
        Ok(None) => "the end".into(),
        Err(_) => "silence".into(),
    }
}

#[tokio::test(start_paused = true)]
async fn messages_arrive_on_all_nodes_in_order() {
    let (_lab, hubs) = nodes(1, &["a", "b", "c"]).await;
    let mut subscriptions: Vec<_> = hubs.values().map(|(hub, _)| hub.subscribe(&topic("t"), 1000)).collect();
    for number in 0..100 {
        hubs["b"].0.publish(&topic("t"), number.to_string().into()).unwrap();
    }
    for subscription in &mut subscriptions {
        for number in 0..100 {
            assert_eq!(next_text(subscription).await, number.to_string());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_subscriber_receives_the_current_value_first_on_every_node() {
    let (mut lab, mut hubs) = nodes(2, &["a", "b"]).await;
    hubs["a"].0.retain(&topic("t"), "old".into()).unwrap();
    hubs["a"].0.retain(&topic("t"), "current".into()).unwrap();
    until("it has arrived", || hubs["b"].0.current(&topic("t")).len() == 1).await;
    let mut late = hubs["b"].0.subscribe(&topic("t"), 10);
    hubs["a"].0.retain(&topic("t"), "next".into()).unwrap();
    assert_eq!((next_text(&mut late).await, next_text(&mut late).await), ("current".into(), "next".into()));

    // A node that joins later receives the retained value immediately.
    hubs.insert("c", start(&mut lab, "c", 1).await);
    let mut newcomer = hubs["c"].0.subscribe(&topic("t"), 10);
    assert_eq!(next_text(&mut newcomer).await, "next");

    // The publisher exits, which removes its value.
    lab.kill("a").await;
    until("it is gone", || hubs["c"].0.current(&topic("t")).is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn after_a_lost_session_the_newest_value_arrives() {
    let (lab, hubs) = nodes(4, &["a", "b"]).await;
    let mut said = hubs["b"].0.subscribe(&topic("said"), 1000);
    let mut kept = hubs["b"].0.subscribe(&topic("kept"), 1000);
    let both = |text: &'static str| {
        hubs["a"].0.publish(&topic("said"), text.into()).unwrap();
        hubs["a"].0.retain(&topic("kept"), text.into()).unwrap();
    };
    both("one");
    assert_eq!((next_text(&mut said).await, next_text(&mut kept).await), ("one".into(), "one".into()));
    lab.world.cut(&[name("a")], &[name("b")]);
    until("the session ends", || hubs["a"].0.peer_count() == 0).await;
    both("two");
    both("three");
    lab.world.heal_all();
    until("they met again", || hubs["a"].0.peer_count() == 1).await;
    both("four");
    let mut values = vec![next_text(&mut kept).await];
    while values.last().unwrap() != "four" {
        values.push(next_text(&mut kept).await);
    }
    assert!(values == ["three", "four"] || values == ["four"], "{values:?}");
    assert_eq!(next_text(&mut said).await, "four");
}

#[tokio::test(start_paused = true)]
async fn a_crash_of_the_actor_loses_no_subscription_and_no_value() {
    let (lab, mut hubs) = nodes(5, &["a", "b"]).await;
    let mut subscription = hubs["b"].0.subscribe(&topic("t"), 10);
    hubs["a"].0.retain(&topic("t"), "before".into()).unwrap();
    assert_eq!(next_text(&mut subscription).await, "before");
    for node in ["a", "b"] {
        let (hub, actor) = hubs.remove(node).unwrap();
        actor.kill_and_wait(None).await.unwrap();
        hub.publish(&topic("t"), format!("while {node}'s is gone").into()).unwrap();
        let again = PubSub::new(hub.clone(), lab.members(node).clone());
        hubs.insert(node, (hub, PubSub::spawn(None, again, ()).await.unwrap().0));
        assert_eq!(next_text(&mut subscription).await, format!("while {node}'s is gone"));
    }
    hubs["a"].0.publish(&topic("t"), "after".into()).unwrap();
    assert_eq!(next_text(&mut subscription).await, "after");
    assert_eq!(hubs["b"].0.current(&topic("t")).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_slow_subscriber_learns_what_it_missed_and_delays_no_other() {
    let (_lab, hubs) = nodes(6, &["a"]).await;
    let hub = &hubs["a"].0;
    let mut oldest = hub.subscribe(&topic("t"), 2);
    let quick = hub.subscribe(&topic("t"), 100);
    for number in 1..=5 {
        hub.publish(&topic("t"), number.to_string().into()).unwrap();
    }
    assert_eq!(next_text(&mut oldest).await, "overflowed 3");
    assert_eq!((next_text(&mut oldest).await, next_text(&mut oldest).await), ("4".into(), "5".into()));
    assert_eq!(next_text(&mut oldest).await, "silence");
    assert_eq!(hub.subscription_count(), 2);
    drop(oldest);
    assert_eq!(hub.subscription_count(), 1);
    hub.close();
    assert_eq!(quick.into_stream().count().await, 5, "what waits, and then the end");
    assert_eq!(next_text(&mut hub.subscribe(&topic("t"), 2)).await, "the end");
}

#[tokio::test(start_paused = true)]
async fn a_flooded_link_sends_the_newest_value_in_the_end() {
    let (_lab, hubs) = nodes(7, &["a", "b"]).await;
    let mut subscription = hubs["b"].0.subscribe(&topic("t"), 1000);
    let body = |number: u8| Bytes::from(vec![number; 512 << 10]);
    for number in 0..100 {
        hubs["a"].0.retain(&topic("t"), body(number)).unwrap();
    }
    let mut numbers = Vec::new();
    while numbers.last() != Some(&99) {
        match subscription.recv().await {
            Some(TopicEvent::Message(message)) => numbers.push(message.body[0]),
            other => panic!("{other:?} after {numbers:?}"),
        }
    }
    assert!(numbers.is_sorted() && numbers.len() < 100, "{numbers:?}");
}
