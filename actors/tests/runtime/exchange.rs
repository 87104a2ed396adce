//! The users' own topics and groups on whole nodes, over the simulated network.

use std::time::Duration;

use crate::nodes::counting_child::{named_cluster, start_named};
use crate::nodes::until;
use bytes::Bytes;
use tumen_actors::calls::delivery::Delivery;
use tumen_actors::node::Runtime;
use tumen_actors::topics::{Subscription, SubscriptionEvent};
use tumen_actors::transport::Service;
use tumen_core::NodeBoot;
use tumen_core::cluster::topics::{MESSAGE_LEN_MAX, Overflow, PublishError, Topic};
use tumen_core::names::{ActorAddress, Name, Reason};
use tumen_core::partitions::request::{CallError, MessageId};
use tumen_lab::network::{NetworkConditions, SimulatedNetwork};

fn topic(name: &str) -> Topic {
    Topic::new(name).unwrap()
}

fn body(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_le_bytes())
}

/// Short form of the events that a subscriber receives.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ShortEvent {
    Message(NodeBoot, u64),
    Missed(NodeBoot, u64),
    Overflowed(u64),
}

fn shorten(event: &SubscriptionEvent) -> ShortEvent {
    match event {
        SubscriptionEvent::Message(message) => ShortEvent::Message(
            message.publisher.clone(),
            u64::from_le_bytes(message.body[..8].try_into().unwrap()),
        ),
        SubscriptionEvent::Missed { publisher, count } => ShortEvent::Missed(publisher.clone(), *count),
        SubscriptionEvent::Overflowed { count } => ShortEvent::Overflowed(*count),
    }
}

async fn next_event(subscription: &mut Subscription) -> ShortEvent {
    let event = tokio::time::timeout(Duration::from_secs(60), subscription.recv()).await;
    shorten(&event.expect("in time").expect("the node runs"))
}

fn listen(node: &Runtime, name: &str) -> Subscription {
    node.exchange().subscribe(&topic(name), 10_000, Overflow::DropOldest)
}

async fn publish(node: &Runtime, name: &str, number: u64) -> (usize, usize) {
    let published = node.exchange().publish(&topic(name), false, body(number)).await.unwrap();
    (published.local, published.remote)
}

/// Waits until a node knows of this many subscribers on other nodes.
async fn wait_for_remote_subscribers(node: &Runtime, name: &str, count: u32) {
    let remote = || {
        let seen = node.exchange().topics().into_iter().find(|seen| seen.topic == topic(name));
        seen.map_or(0, |seen| seen.remote.iter().map(|(_, count)| count).sum::<u32>())
    };
    until("it knows who listens", || remote() == count).await;
}

#[tokio::test(start_paused = true)]
async fn all_subscribers_are_reached_or_only_local_ones_and_they_are_counted() {
    let world = SimulatedNetwork::new(201, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    let mut all: Vec<Subscription> =
        [0, 1, 1, 2, 2, 2].map(|node: usize| listen(&nodes[node], "prices")).into_iter().collect();
    let mut other = listen(&nodes[1], "news");
    wait_for_remote_subscribers(&nodes[0], "prices", 5).await;
    for number in 1..=100 {
        assert_eq!(publish(&nodes[0], "prices", number).await, (1, 5));
    }
    for subscription in &mut all {
        for number in 1..=100 {
            assert_eq!(next_event(subscription).await, ShortEvent::Message(nodes[0].id().clone(), number));
        }
    }
    let local = nodes[2].exchange().publish_local(&topic("prices"), body(101)).unwrap();
    assert_eq!(local, 3);
    for subscription in &mut all[3..] {
        assert_eq!(next_event(subscription).await, ShortEvent::Message(nodes[2].id().clone(), 101));
    }
    assert_eq!(publish(&nodes[0], "nobody listens", 1).await, (0, 0));
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(all[..3].iter().all(Subscription::is_empty) && other.try_recv().unwrap().is_none());
    // Only nodes with subscribers receive messages.
    assert_eq!(nodes[1].exchange().figures().counts.received, 100);
    let report = nodes[0].exchange().publish_confirmed(&topic("news"), body(1), Duration::from_secs(5)).await;
    let report = report.unwrap();
    assert_eq!((report.local, report.remote, report.nodes, report.silent), (0, 1, 1, Vec::new()));
    assert_eq!(nodes[2].exchange().figures().counts.received, 100);
    drop(all);
    wait_for_remote_subscribers(&nodes[0], "prices", 0).await;
    let too_long = Bytes::from(vec![0; MESSAGE_LEN_MAX + 1]);
    let rejected = nodes[0].exchange().publish(&topic("prices"), false, too_long).await;
    assert_eq!(rejected, Err(PublishError::TooLong { len: MESSAGE_LEN_MAX + 1 }));
}

#[tokio::test(start_paused = true)]
async fn a_later_subscriber_receives_the_retained_value_first_until_its_node_is_gone() {
    let world = SimulatedNetwork::new(202, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    for number in [1, 2] {
        let _ = nodes[2].exchange().publish(&topic("state"), true, body(number)).await.unwrap();
    }
    publish(&nodes[2], "state", 3).await;
    let mut first = listen(&nodes[0], "state");
    assert_eq!(next_event(&mut first).await, ShortEvent::Message(nodes[2].id().clone(), 2));
    let mut second = listen(&nodes[0], "state");
    assert_eq!(next_event(&mut second).await, ShortEvent::Message(nodes[2].id().clone(), 2));
    let mut own = listen(&nodes[2], "state");
    assert_eq!(next_event(&mut own).await, ShortEvent::Message(nodes[2].id().clone(), 2));
    // A new subscription receives it again.
    drop((first, second));
    let mut again = listen(&nodes[0], "state");
    assert_eq!(next_event(&mut again).await, ShortEvent::Message(nodes[2].id().clone(), 2));
    world.crash(nodes[2].id());
    let retained = || nodes[0].exchange().topics().first().is_some_and(|seen| !seen.retained_by.is_empty());
    until("what it retained is gone with it", || !retained()).await;
    let mut late = listen(&nodes[0], "state");
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(late.try_recv().unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn a_slow_subscriber_learns_how_much_it_lost_or_is_closed_and_delays_nobody() {
    let world = SimulatedNetwork::new(203, NetworkConditions::default());
    let nodes = named_cluster(&world, 2).await;
    let exchange = nodes[1].exchange();
    let mut slow = exchange.subscribe(&topic("a"), 10, Overflow::DropOldest);
    let mut closes = exchange.subscribe(&topic("a"), 10, Overflow::Close);
    let mut quick = listen(&nodes[1], "a");
    wait_for_remote_subscribers(&nodes[0], "a", 3).await;
    for number in 1..=100 {
        publish(&nodes[0], "a", number).await;
    }
    let from = nodes[0].id().clone();
    for number in 1..=100 {
        assert_eq!(next_event(&mut quick).await, ShortEvent::Message(from.clone(), number));
    }
    assert_eq!(next_event(&mut slow).await, ShortEvent::Overflowed(90));
    for number in 91..=100 {
        assert_eq!(next_event(&mut slow).await, ShortEvent::Message(from.clone(), number));
    }
    for number in 1..=10 {
        assert_eq!(next_event(&mut closes).await, ShortEvent::Message(from.clone(), number));
    }
    assert_eq!(closes.recv().await, None, "it was too slow");
    wait_for_remote_subscribers(&nodes[0], "a", 2).await;
    assert_eq!(exchange.figures().overflowed, 91);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_wait_for_a_confirmation_leaves_nothing_behind() {
    let world = SimulatedNetwork::new(208, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    let _heard = listen(&nodes[2], "a");
    wait_for_remote_subscribers(&nodes[0], "a", 1).await;
    world.freeze(&nodes[2].id().node);
    let exchange = nodes[0].exchange();
    let topic = topic("a");
    let asking = exchange.publish_confirmed(&topic, body(1), Duration::from_secs(60));
    let has_abandoned = async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        assert_eq!(exchange.figures().count_requests, 1);
    };
    tokio::select! {
        report = asking => panic!("{report:?}"),
        () = has_abandoned => {}
    }
    assert_eq!(exchange.figures().count_requests, 0);
}

#[tokio::test(start_paused = true)]
async fn a_frozen_node_costs_a_bounded_buffer_and_learns_how_much_it_missed() {
    let world = SimulatedNetwork::new(204, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    let mut frozen = listen(&nodes[2], "a");
    let mut lives = listen(&nodes[1], "a");
    wait_for_remote_subscribers(&nodes[0], "a", 2).await;
    publish(&nodes[0], "a", 1).await;
    let from = nodes[0].id().clone();
    assert_eq!(next_event(&mut frozen).await, ShortEvent::Message(from.clone(), 1));
    assert_eq!(next_event(&mut lives).await, ShortEvent::Message(from.clone(), 1));
    world.freeze(&nodes[2].id().node);
    // Publishes before and after the other nodes notice that it is frozen.
    let began = tokio::time::Instant::now();
    let mut number = 1_u64;
    while began.elapsed() < Duration::from_secs(5) {
        number += 1;
        let mut large = number.to_le_bytes().to_vec();
        large.resize(100_000, 0);
        let _ = nodes[0].exchange().publish(&topic("a"), false, large.into()).await.unwrap();
        assert_eq!(
            next_event(&mut lives).await,
            ShortEvent::Message(from.clone(), number),
            "nobody else loses anything"
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(nodes[0].exchange().figures().counts.lost > 0, "no more than a few MB wait for it");
    world.thaw(&nodes[2].id().node);
    wait_for_remote_subscribers(&nodes[0], "a", 2).await;
    number += 1;
    publish(&nodes[0], "a", number).await;
    let mut last = 1;
    let mut missed = 0;
    while last + missed < number {
        match next_event(&mut frozen).await {
            ShortEvent::Message(by, received) => {
                assert_eq!(
                    (by, received),
                    (from.clone(), last + missed + 1),
                    "in order, and exactly counted"
                );
                (last, missed) = (received, 0);
            }
            ShortEvent::Missed(_, count) => missed += count,
            ShortEvent::Overflowed(_) => panic!("it has room"),
        }
    }
    assert!(nodes[2].exchange().figures().counts.missed > 0);
}

#[tokio::test(start_paused = true)]
async fn a_broken_session_counts_all_losses_and_a_restarted_node_receives_all_announcements() {
    let world = SimulatedNetwork::new(205, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    let mut subscription = listen(&nodes[1], "a");
    wait_for_remote_subscribers(&nodes[0], "a", 1).await;
    let from = nodes[0].id().clone();
    let mut number = 0;
    for _ in 0..20 {
        for _ in 0..10 {
            number += 1;
            publish(&nodes[0], "a", number).await;
            tokio::time::sleep(Duration::from_micros(300)).await;
        }
        world.break_session(&nodes[0].id().node, &nodes[1].id().node);
    }
    wait_for_remote_subscribers(&nodes[0], "a", 1).await;
    number += 1;
    publish(&nodes[0], "a", number).await;
    let mut last = 0;
    let mut missed = 0;
    while last + missed < number {
        match next_event(&mut subscription).await {
            ShortEvent::Message(by, received) => {
                // Messages before the first one that arrived were sent while this node had no subscriber.
                assert_eq!((by, received), (from.clone(), last + missed + 1));
                (last, missed) = (received, 0);
            }
            ShortEvent::Missed(_, count) => missed += count,
            ShortEvent::Overflowed(_) => panic!("it has room"),
        }
    }
    // The next boot of the listener's node has no subscriptions until it creates them.
    world.crash(nodes[1].id());
    wait_for_remote_subscribers(&nodes[0], "a", 0).await;
    until("it is a member no more", || nodes[0].snapshots().newest().unwrap().members.len() == 2).await;
    let restarted = start_named(&world, 2, &[1], 1).await;
    until("it is ready", || restarted.ready().is_ok()).await;
    assert_eq!(publish(&nodes[0], "a", 1000).await, (0, 0));
    let mut subscription = listen(&restarted, "a");
    wait_for_remote_subscribers(&nodes[0], "a", 1).await;
    publish(&nodes[0], "a", 1001).await;
    assert_eq!(next_event(&mut subscription).await, ShortEvent::Message(from, 1001));
}

/// Hosts an actor that returns its node's name, or never replies if `silent`.
fn member(node: &Runtime, silent: bool) -> ActorAddress {
    let me = node.id().node.clone();
    node.names().host(move |mut delivery: Delivery| {
        if silent {
            drop(delivery.take_body());
            // The delivery is kept without an answer. Dropping it would send one.
            std::mem::forget(delivery);
        } else {
            delivery.reply(Ok(Bytes::from(me.to_string())));
        }
    })
}

#[tokio::test(start_paused = true)]
async fn a_call_to_a_group_reaches_all_members_and_names_those_without_a_reply() {
    let world = SimulatedNetwork::new(206, NetworkConditions::default());
    let nodes = named_cluster(&world, 3).await;
    let crew = Name::new("crew").unwrap();
    let members = |node: usize| nodes[node].exchange().members(&crew);
    let join = |node: usize, silent: bool| {
        let holder = member(&nodes[node], silent);
        assert!(nodes[node].exchange().join(nodes[node].names(), &crew, holder.actor));
        assert!(!nodes[node].exchange().join(nodes[node].names(), &crew, holder.actor), "twice is once");
        holder
    };
    let a = join(0, false);
    let b = join(1, false);
    let c = join(2, false);
    let silent = join(2, true);
    let mut all = vec![a.clone(), b.clone(), c.clone(), silent.clone()];
    all.sort();
    for node in 0..3 {
        until("all know all", || members(node) == all).await;
    }
    assert_eq!(nodes[1].exchange().local_members(&crew), std::slice::from_ref(&b));
    let within = Duration::from_secs(2);
    let ask = || {
        nodes[0].exchange().call_members(nodes[0].names(), &crew, MessageId::of("who"), Bytes::new(), within)
    };
    let began = tokio::time::Instant::now();
    let replies = ask().await;
    assert!(began.elapsed() < within + Duration::from_millis(100), "one that is silent costs the deadline");
    assert_eq!(replies.iter().map(|(member, _)| member.clone()).collect::<Vec<_>>(), all);
    for (member, reply) in replies {
        if member == silent {
            assert!(matches!(reply, Err(CallError::Timeout { maybe_applied: true })), "{reply:?}");
        } else {
            assert_eq!(reply.unwrap(), Bytes::from(member.node.node.to_string()));
        }
    }
    // An actor that leaves, exits, or is lost with its node is no longer a member.
    assert!(nodes[0].exchange().leave(&crew, a.actor) && !nodes[0].exchange().leave(&crew, a.actor));
    nodes[2].names().unhost(silent.actor, Reason::Normal);
    for node in 0..3 {
        until("two are left", || members(node) == [b.clone(), c.clone()]).await;
    }
    assert_eq!(ask().await.len(), 2);
    world.crash(nodes[2].id());
    for node in 0..2 {
        until("one is left", || members(node) == std::slice::from_ref(&b)).await;
    }
    assert_eq!(nodes[0].exchange().groups().len(), 1);
    assert!(nodes[1].exchange().leave(&crew, b.actor));
    until("a group without members is none", || nodes[0].exchange().groups().is_empty()).await;
}

/// Users' topics and 40 MB of unread messages use the data lane, so the runtime's own topics don't wait for them.
#[tokio::test(start_paused = true)]
async fn the_clusters_own_topics_do_not_wait_for_the_users() {
    let world = SimulatedNetwork::new(207, NetworkConditions::default());
    let nodes = named_cluster(&world, 2).await;
    let mut users = listen(&nodes[1], "bulk");
    let control = Topic::new("control").unwrap();
    let mut own = nodes[1].hub().subscribe(&control, 100);
    wait_for_remote_subscribers(&nodes[0], "bulk", 1).await;
    // The other node accepts no messages of the users' topics.
    nodes[1].transport().serve(Service::Exchange, std::sync::Arc::new(Stuck::default()));
    let from = nodes[0].id().clone();
    for number in 1..=200_u64 {
        let large = Bytes::from(vec![1; 200_000]);
        let _ = nodes[0].exchange().publish(&topic("bulk"), false, large).await.unwrap();
        nodes[0].hub().publish(&control, body(number)).unwrap();
        let event = tokio::time::timeout(Duration::from_secs(1), own.recv()).await.expect("at once").unwrap();
        let tumen_actors::cluster::pubsub::TopicEvent::Message(message) = event else { panic!("{event:?}") };
        assert_eq!((message.publisher, message.body), (from.clone(), body(number)));
    }
    assert_eq!(users.try_recv().unwrap(), None);
    assert!(nodes[0].exchange().figures().counts.lost > 0, "more than it may has piled up");
}

/// Keeps all messages and replies to none.
#[derive(Default)]
struct Stuck {
    kept: std::sync::Mutex<Vec<tumen_actors::transport::IncomingRequest>>,
}

impl tumen_actors::transport::Serve for Stuck {
    fn serve(&self, batch: &mut Vec<tumen_actors::transport::IncomingRequest>) {
        self.kept.lock().unwrap().append(batch);
    }
}
