//! A stop serves idle actors, tells each task, delivers what its actors send, and totals what it drops.

mod application;

use std::io::{Seek, read_to_string};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use tumen::prelude::*;
use tumen::testing::TestCluster;

use self::application::*;
use crate::SECOND;

/// Returns the cluster, the primary of its only partition, and another node if it has one.
async fn start(nodes: usize) -> (TestCluster, usize, Node) {
    NOTES.take();
    let cluster = TestCluster::new(nodes).seed(1).start(setup).await;
    cluster.wait_for_shards().await;
    let primary = cluster.primary_of("k");
    let other = cluster.node((primary + 1) % nodes);
    (cluster, primary, other)
}

async fn after<T>(time: Duration, work: impl Future<Output = T>) -> T {
    sleep(time).await;
    work.await
}

/// Keeps an actor busy with short calls for 10 s, and returns the time of the slowest.
async fn slowest_call(node: &Node, actor: Actor) -> Duration {
    let end = Instant::now() + 10 * SECOND;
    let mut slowest = Duration::ZERO;
    while Instant::now() < end {
        let begun = Instant::now();
        actor.run(node, SECOND / 7, Then::Return).await.unwrap();
        slowest = slowest.max(begun.elapsed());
    }
    slowest
}

#[tokio::test]
async fn the_neighbours_of_a_slow_handler_are_served() {
    for (slow, neighbours) in [
        (Actor::Entity("slow"), [Actor::Entity("a"), Actor::Worker]),
        (Actor::Worker, [Actor::Entity("a"), Actor::Entity("b")]),
    ] {
        let (cluster, primary, node) = start(3).await;
        let (_, (), times) = tokio::join!(
            slow.run(&node, 20 * SECOND, Then::Return),
            after(SECOND / 2, cluster.stop(primary)),
            join_all(neighbours.map(|actor| slowest_call(&node, actor))),
        );
        assert!(times.iter().all(|time| *time < SECOND), "beside {slow:?}: {times:?}");
    }
}

#[tokio::test]
async fn a_slow_handler_that_begins_during_the_stop_fails_no_neighbour() {
    let (cluster, primary, node) = start(3).await;
    let (first, (), _, slowest) = tokio::join!(
        Actor::Entity("first").run(&node, SECOND, Then::Return),
        after(SECOND / 4, cluster.stop(primary)),
        after(SECOND * 3 / 4, Actor::Entity("second").run(&node, 20 * SECOND, Then::Return)),
        slowest_call(&node, Actor::Entity("a")),
    );
    first.unwrap();
    assert!(slowest < 3 * SECOND, "{slowest:?}");
}

#[tokio::test]
async fn the_task_of_a_last_handler_is_told_and_can_call_its_owner() {
    for nodes in [1, 3] {
        let (cluster, primary, node) = start(nodes).await;
        let actors = [Actor::Entity("a"), Actor::Worker, shard_on(&cluster, primary)];
        tokio::join!(
            join_all(actors.map(async |actor| actor.run(&node, SECOND, Then::FlushAtStop).await.unwrap())),
            after(SECOND / 2, cluster.stop(primary)),
        );
        assert_eq!(noted("flushed"), 3, "{nodes} nodes");
    }
}

#[tokio::test]
async fn a_task_that_begins_while_others_finish_is_told() {
    let (cluster, primary, node) = start(3).await;
    Actor::Entity("early").run(&node, Duration::ZERO, Then::FlushAtStop).await.unwrap();
    let late = after(SECOND / 2, Actor::Entity("late").run(&node, Duration::ZERO, Then::FlushAtStop));
    tokio::join!(late, cluster.stop(primary)).0.unwrap();
    assert_eq!(noted("flushed"), 2);
}

#[tokio::test]
async fn what_hooks_and_tasks_send_reaches_each_sort_of_receiver() {
    let (cluster, primary, node) = start(3).await;
    let mut published = node.topic::<u8>(TOPIC).unwrap().subscribe();
    for actor in [Actor::Entity("a"), Actor::Worker, shard_on(&cluster, primary)] {
        actor.run(&node, SECOND / 10, Then::SendAtStop).await.unwrap();
    }
    cluster.stop(primary).await;

    let mut heard = 0;
    while let Ok(Some(event)) = timeout(SECOND, published.next()).await {
        heard += usize::from(matches!(event, tumen::TopicEvent::Said { .. }));
    }
    // Each of the three actors has a task and a hook.
    assert_eq!(heard, 6 * BURST);
    assert_eq!(["worker", "child", "shard"].map(noted), [6 * BURST; 3]);
}

#[tokio::test]
async fn a_stop_uses_its_time_for_casts_to_a_slow_worker() {
    let (cluster, primary, node) = start(3).await;
    for _ in 0..5 {
        node.worker::<Pool>("k").cast().run(SECOND, Then::Return).unwrap();
    }
    node.worker::<Pool>("k").cast().note("last".to_owned()).unwrap();
    cluster.stop((primary + 1) % 3).await;
    assert_eq!(noted("last"), 1);
}

#[tokio::test]
async fn the_last_line_has_the_totals_of_what_was_dropped() {
    // With only one subscriber, tracing lets the first thread that reaches a line decide whether anybody wants it.
    let _other = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let mut file = tempfile::tempfile().unwrap();
    let log = tracing_subscriber::fmt().with_env_filter("tumen=info").with_ansi(false);
    let _log = tracing::subscriber::set_default(log.with_writer(file.try_clone().unwrap()).finish());

    let (cluster, primary, node) = start(1).await;
    Actor::Entity("deaf").run(&node, Duration::ZERO, Then::IgnoreStop).await.unwrap();
    for _ in 0..50 {
        node.worker::<Pool>("k").cast().run(60 * SECOND, Then::Return).unwrap();
        node.child::<Reader>(SINGLETON).cast().run(60 * SECOND, Then::Return).unwrap();
    }
    cluster.stop(primary).await;

    file.rewind().unwrap();
    let text = read_to_string(file).unwrap();
    assert!(text.lines().last().unwrap().contains("dropped_casts=100 aborted=3"), "{text}");
}

#[tokio::test]
async fn the_queued_call_of_a_cancelled_or_replaced_task_does_not_run() {
    let (_cluster, _, node) = start(1).await;
    for actor in [Actor::Entity("a"), Actor::Worker, Actor::Shard(0)] {
        for (then, calls) in [(Then::Return, 1), (Then::Cancel, 0), (Then::FlushAtStop, 0)] {
            actor.run(&node, Duration::ZERO, Then::CallSoon).await.unwrap();
            actor.run(&node, SECOND / 5, then).await.unwrap();
            sleep(SECOND / 10).await;
            assert_eq!(NOTES.take().len(), calls, "{actor:?}, {then:?}");
        }
    }
}

fn shard_on(cluster: &TestCluster, number: usize) -> Actor {
    let node = cluster.node(number);
    let name = Some(node.name().to_string());
    let shards = node.admin().shard_set(SET).unwrap().shards;
    Actor::Shard(shards.iter().find(|shard| shard.node == name).unwrap().index)
}

struct Starting;

#[tumen::child("starting")]
impl Starting {
    async fn start(_: &mut ChildContext<Self>) -> Result<Self> {
        sleep(20 * SECOND).await;
        Ok(Self)
    }

    fn ping(&mut self) {}
}

#[tokio::test]
async fn a_call_that_waits_on_a_stopping_node_does_not_deny_its_child() {
    let cluster = TestCluster::new(3).seed(1).start(|node| node.register::<Starting>()).await;
    let first = cluster.node(0);
    assert!(timeout(SECOND, first.spawn_child::<Starting>("slow", ())).await.is_err());

    let children = first.which_children("slow", 1).unwrap();
    let tumen::names::ChildStatus::Starting { node: host } = &children[0].stage else {
        panic!("{children:?}")
    };
    let caller = usize::from(host.node == *first.name());

    let child = cluster.node(caller).child::<Starting>("slow").within(60 * SECOND);
    let (result, ()) = tokio::join!(child.ping(), after(SECOND, cluster.stop(caller)));
    assert_eq!(result.unwrap_err().code(), Error::Stopped.code());
}
