//! Streamed replies: their order, their termination, and their HTTP form.

#[allow(dead_code, reason = "other programs use the rest")]
mod application;
mod over_http;

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use tumen::prelude::*;
use tumen::streams::ReplyStream;
use tumen::supervision::ActorId;
use tumen::testing::TestCluster;
use tumen_actors::transport::{IncomingRequest, Service};

use self::application::{Build, Feed, Ledger, Room, Then, read, setup};
use crate::http_client::http;
use crate::{SECOND, assert_fails};

async fn start(nodes: usize) -> TestCluster {
    let cluster = TestCluster::new(nodes).seed(1).start(setup).await;
    cluster.wait_for_shards().await;
    cluster
}

/// Returns a key whose primary is the shard's node, that node, and another one.
fn places(cluster: &TestCluster) -> (String, usize, usize) {
    let owner = cluster.owner_of("builds", "a");
    let key = (0..100).map(|it| it.to_string()).find(|key| cluster.primary_of(key) == owner).unwrap();
    (key, owner, (owner + 1) % cluster.numbers().len())
}

async fn open_each(node: &Node, key: &str, len: u64, then: Then) -> [ReplyStream<u64>; 3] {
    [
        node.entity::<Room>(key).count(len, then).await.unwrap(),
        node.worker::<Feed>(key).count(len, then).await.unwrap(),
        node.shard::<Build>("builds", key).count(len, then).await.unwrap(),
    ]
}

async fn assert_complete(numbers: ReplyStream<u64>, expected: u64) {
    let (len, end) = read(numbers).await;
    end.unwrap();
    assert_eq!(len, expected);
}

async fn assert_cut(streams: impl IntoIterator<Item = ReplyStream<u64>>) {
    for numbers in streams {
        assert_eq!(read(numbers).await.1.unwrap_err().code(), "stream_cut");
    }
}

async fn assert_all_freed(cluster: &TestCluster) {
    for node in cluster.numbers() {
        let (_, metrics) = http(cluster, node, "GET /metrics", &[], "").await;
        assert!(metrics.contains("\ntumen_streams_open 0\n"));
        assert!(metrics.contains("\ntumen_streams_buffered_bytes 0\n"));
    }
}

#[tokio::test]
async fn each_actor_streams_in_order_to_each_node() {
    let cluster = start(2).await;
    cluster.node(0).start_child::<Build>("7", ()).await.unwrap();
    sleep(SECOND).await;
    for node in cluster.ready_nodes() {
        for len in [0, 12_000] {
            for numbers in open_each(&node, "a", len, Then::Finish).await {
                assert_complete(numbers, len).await;
            }
            assert_complete(node.child::<Build>("7").count(len, Then::Finish).await.unwrap(), len).await;
            assert_complete(node.worker::<Ledger>("a").count(len).await.unwrap(), len).await;
        }
    }
    sleep(SECOND).await;
    assert_all_freed(&cluster).await;
}

#[tokio::test]
async fn only_finish_completes_a_stream() {
    let cluster = start(2).await;
    let (key, _, other) = places(&cluster);
    let node = cluster.node(other);
    let cut = "stream_cut";
    for (then, code) in [(Then::Reject, "rejected"), (Then::Drop, cut), (Then::Fail, cut), (Then::Panic, cut)]
    {
        for numbers in open_each(&node, &key, 3, then).await {
            let (len, end) = read(numbers).await;
            assert_eq!(len, 3, "{then:?}");
            assert_eq!(end.unwrap_err().code(), code, "{then:?}");
        }
        sleep(2 * SECOND).await;
    }

    let build = node.shard::<Build>("builds", "a");
    let replaced = build.count_in_one_task().await.unwrap();
    let _second = build.count_in_one_task().await.unwrap();
    assert_fails(read(replaced).await.1, "its task fails or is replaced");
}

#[tokio::test]
async fn a_stalled_reader_slows_only_its_sender_and_restarts_nothing() {
    let cluster = start(2).await;
    let (_, _, other) = places(&cluster);
    let build = cluster.node(other).shard::<Build>("builds", "a");
    let endless = build.count(u64::MAX, Then::Finish).await.unwrap();
    let late = build.count(40_000, Then::Finish).await.unwrap();
    assert_complete(build.count(100, Then::Finish).await.unwrap(), 100).await;

    sleep(8 * SECOND).await;
    assert_complete(late, 40_000).await;
    drop(endless);
    sleep(SECOND).await;
    assert_eq!(build.opened().await.unwrap(), 3);
    assert_all_freed(&cluster).await;
}

#[tokio::test]
async fn a_stop_cuts_streams_without_waiting_for_them() {
    let cluster = start(3).await;
    let (key, owner, other) = places(&cluster);
    let stalled = open_each(&cluster.node(other), &key, u64::MAX, Then::Finish).await;
    let idle = open_each(&cluster.node(other), &key, 0, Then::Wait).await;
    let mut kept = cluster.node(other).entity::<Room>(&key).join().await.unwrap();

    let begun = Instant::now();
    cluster.stop(owner).await;
    assert!(begun.elapsed() < 3 * SECOND, "{:?}", begun.elapsed());
    assert_fails(kept.next().await.unwrap(), "moved, restarted or stopped");
    assert_cut(idle).await;
    assert_cut(stalled).await;
}

#[tokio::test]
async fn a_restart_cuts_the_streams_that_an_actor_keeps() {
    let cluster = start(1).await;
    let node = cluster.node(0);
    let mut kept = node.entity::<Room>("a").join().await.unwrap();
    node.admin().restart_actor(ActorId::entity("room", "a")).await.unwrap();
    assert_fails(kept.next().await.unwrap(), "moved, restarted or stopped");
}

#[tokio::test]
async fn a_crash_cuts_streams() {
    let cluster = start(3).await;
    let (key, owner, other) = places(&cluster);
    let streams = open_each(&cluster.node(other), &key, 1, Then::Wait).await;
    cluster.crash(owner).await;
    assert_cut(streams).await;
}

#[tokio::test]
async fn a_lost_lease_cuts_streams_on_both_sides() {
    let cluster = start(3).await;
    let (key, owner, other) = places(&cluster);
    let local = open_each(&cluster.node(owner), &key, 1, Then::Wait).await;
    let remote = open_each(&cluster.node(other), &key, 1, Then::Wait).await;
    cluster.split(&[owner]);
    assert_cut(local).await;
    assert_cut(remote).await;
}

#[tokio::test]
async fn a_stream_outlasts_a_lost_session() {
    let cluster = start(3).await;
    let (key, _, other) = places(&cluster);
    let reader = cluster.node(other);
    let owner = cluster.node(cluster.primary_of(&key));
    let mut numbers = reader.worker::<Feed>(&key).count(50_000, Then::Finish).await.unwrap();
    for expected in 0..50_000 {
        assert_eq!(numbers.next().await.unwrap().unwrap(), expected);
        if expected % 20_000 == 0 {
            reader.runtime().transport().disconnect(owner.id());
        }
    }
    assert!(numbers.next().await.is_none());
}

#[tokio::test]
async fn a_connected_node_has_half_a_minute_to_answer() {
    let cluster = start(2).await;
    let (key, owner, other) = places(&cluster);
    let room = cluster.node(other).entity::<Room>(&key);
    let mut member = room.join().await.unwrap();
    sleep(SECOND).await;

    let ignore = Arc::new(|_: &mut Vec<IncomingRequest>| {});
    cluster.node(owner).runtime().transport().serve(Service::Streams, ignore);
    sleep(20 * SECOND).await;
    assert_eq!(room.say("late".into()).await.unwrap(), 1);
    assert_eq!(member.next().await.unwrap().unwrap(), "late");
    assert_fails(timeout(12 * SECOND, member.next()).await.unwrap().unwrap(), "does not answer");
}

#[tokio::test]
async fn a_room_stays_active_and_notices_members_that_leave_or_die() {
    let cluster = start(3).await;
    let (key, owner, other) = places(&cluster);
    let room = cluster.node(owner).entity::<Room>(&key);
    let mut staying = room.join().await.unwrap();
    let leaving = cluster.node(other).entity::<Room>(&key).join().await.unwrap();
    let _dying = cluster.node(other).entity::<Room>(&key).join().await.unwrap();
    cluster.advance(60 * SECOND).await;
    assert_eq!(room.say("one".into()).await.unwrap(), 3);

    drop(leaving);
    sleep(SECOND / 10).await;
    assert_eq!(room.say("two".into()).await.unwrap(), 2);
    assert_eq!(staying.next().await.unwrap().unwrap(), "one");

    cluster.freeze(other);
    sleep(5 * SECOND).await;
    assert_eq!(room.say("three".into()).await.unwrap(), 1);
}

#[tokio::test]
async fn an_entitys_stream_opens_only_if_its_handler_commits() {
    let cluster = TestCluster::new(2).seed(1).handlers_twice().start(setup).await;
    let room = cluster.node(0).entity::<Room>("a");
    assert_fails(room.set_topic(0).await, "no topic");
    assert_fails(room.set_topic(3 << 20).await, "the entity is unchanged");
    assert_complete(room.set_topic(1).await.unwrap(), 1).await;
    // A ticket is kept for 5 s after its call's deadline.
    sleep(11 * SECOND).await;
    assert_all_freed(&cluster).await;
}

#[tokio::test]
async fn a_repeated_key_gets_no_items_of_the_first_reader() {
    let cluster = start(2).await;
    for node in cluster.ready_nodes() {
        let room = node.entity::<Room>("a");
        let keyed = room.once_for(node.name().as_str()).unwrap();
        let first = keyed.count(3, Then::Finish).await.unwrap();
        let (len, end) = read(keyed.count(3, Then::Finish).await.unwrap()).await;
        assert_eq!(len, 0);
        assert_fails(end, "had a reader already");
        assert_complete(first, 3).await;
    }
}

#[tokio::test]
async fn an_item_without_capacity_ends_its_stream() {
    let cluster = start(1).await;
    let room = cluster.node(0).entity::<Room>("a");
    let mut member = room.join().await.unwrap();
    assert_eq!(room.say("x".repeat(2 << 20)).await.unwrap(), 0);
    assert_fails(member.next().await.unwrap(), "exceeds 1 MiB");

    let mut member = room.join().await.unwrap();
    for members in [1, 1, 1, 1, 1, 0] {
        assert_eq!(room.say("x".repeat(1_000_000)).await.unwrap(), members);
    }
    for _ in 0..5 {
        member.next().await.unwrap().unwrap();
    }
    assert_fails(member.next().await.unwrap(), "4 MiB were unread");
}

#[tokio::test]
async fn a_call_during_a_move_waits_for_the_next_instance() {
    let cluster = start(3).await;
    let (key, owner, other) = places(&cluster);
    let node = cluster.node(other);
    // One room has a task, one has had a stream, and the others are not active.
    let keys = (0..200).map(|it| it.to_string());
    let keys = keys.filter(|it| node.partition_for_key(it).unwrap() == node.partition_for_key(&key).unwrap());
    let rooms: Vec<_> = keys.take(4).map(|key| node.entity::<Room>(key)).collect();
    rooms[0].linger().await.unwrap();
    let mut member = rooms[1].join().await.unwrap();

    let len = 3;
    let open = async {
        assert_fails(member.next().await.unwrap(), "moved, restarted or stopped");
        let begun = Instant::now();
        let keyed = rooms[3].once_for("key").unwrap();
        let feed = node.worker::<Feed>(&key);
        let ledger = node.worker::<Ledger>(&key);
        let (mut streams, of_keyed, of_feed, of_ledger) = tokio::join!(
            join_all(rooms[..3].iter().map(|room| room.count(len, Then::Finish))),
            keyed.count(len, Then::Finish),
            feed.count(len, Then::Finish),
            ledger.count(len),
        );
        assert!(begun.elapsed() > 3 * SECOND, "{:?}", begun.elapsed());
        streams.extend([of_keyed, of_feed, of_ledger]);
        streams
    };
    let (streams, ()) = tokio::join!(open, cluster.stop(owner));

    for numbers in streams {
        assert_complete(numbers.unwrap(), len).await;
    }
    for room in rooms {
        assert_eq!(room.opened().await.unwrap(), 1);
    }
}

#[tokio::test]
async fn a_call_that_cannot_wait_for_a_move_has_changed_nothing() {
    let cluster = start(3).await;
    let (key, owner, other) = places(&cluster);
    let room = cluster.node(other).entity::<Room>(&key);
    room.linger().await.unwrap();
    let mut member = room.join().await.unwrap();

    let open = async {
        member.next().await.unwrap().unwrap_err();
        room.within(SECOND).count(1, Then::Finish).await.unwrap_err()
    };
    let (refusal, ()) = tokio::join!(open, cluster.stop(owner));
    assert_eq!(refusal.code(), "not_ready");
    assert_eq!(refusal.changed(), Some(false));
    assert_eq!(room.opened().await.unwrap(), 0);
}

#[tokio::test]
async fn a_stream_waits_for_its_reader_as_long_as_the_call_does() {
    let cluster = start(2).await;
    for node in cluster.ready_nodes() {
        let room = node.entity::<Room>("a").within(60 * SECOND);
        // This opens the node's session, so that one poll sends a call.
        room.say(String::new()).await.unwrap();
        let mut late = pin!(room.join());
        let mut dropped = Box::pin(room.join());
        assert!(futures_util::poll!(&mut late).is_pending());
        assert!(futures_util::poll!(&mut dropped).is_pending());
        sleep(20 * SECOND).await;
        assert_eq!(room.say("one".into()).await.unwrap(), 2);

        drop(dropped);
        sleep(6 * SECOND).await;
        assert_eq!(room.say("two".into()).await.unwrap(), 1);
        assert_eq!(late.await.unwrap().next().await.unwrap().unwrap(), "one");
    }
}

#[tokio::test]
async fn an_oversized_broadcast_fails_only_its_call() {
    let cluster = start(1).await;
    let room = cluster.node(0).entity::<Room>("a");
    let mut member = room.join().await.unwrap();
    drop(room.join().await.unwrap());

    assert_fails(room.broadcast("x".repeat(2 << 20)).await, "exceeds 1 MiB");
    assert_eq!(room.broadcast("next".into()).await.unwrap(), 1);
    assert_eq!(member.next().await.unwrap().unwrap(), "next");
}

#[tokio::test]
async fn a_failing_task_cuts_only_its_own_stream() {
    let cluster = start(1).await;
    let node = cluster.node(0);
    let others = open_each(&node, "a", 0, Then::Wait).await;
    for then in [Then::Fail, Then::Panic] {
        assert_cut(open_each(&node, "a", 1, then).await).await;
    }
    let mut kept = node.entity::<Room>("a").join_with_failing_task().await.unwrap();
    assert_fails(kept.next().await.unwrap(), "its task has failed");

    for mut numbers in others {
        timeout(2 * SECOND, numbers.next()).await.unwrap_err();
    }
}
