//! Entities send messages to each other: once, in order, and back to the sender if they are rejected.

mod application;
mod limits;

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen::testing::TestCluster;
use tumen_actors::call_chain::traced;
use tumen_actors::calls::call_durations::Outcome;
use tumen_actors::trace::Step;
use tumen_core::trace_context::TraceContext;

use self::application::*;
use crate::http_client::http;
use crate::{SECOND, assert_fails};

#[tokio::test]
async fn messages_leave_with_their_handler_or_not_at_all() {
    let cluster = TestCluster::new(3).seed(1).start(desks).await;
    let ann = desk(&cluster, "ann");
    assert_fails(ann.call(PassAndFail("ben".into())).await, "changed my mind");
    assert_fails(
        ann.call(Pass("ben".into(), vec!["first".into(), "x".repeat(2 << 20)])).await,
        "at most 1048576 bytes",
    );
    assert_fails(ann.call(Pass("ben".into(), vec![String::new(); 4097])).await, "may send 4096 messages");
    assert_fails(ann.call(pass("", ["1"])).await, "the key has 0 bytes");
    assert_fails(ann.call(PassNovelty("ben".into())).await, "no registered handler");
    ann.call(pass("ben", ["1", "2"])).await.unwrap();
    ann.call(Leave("ben".into())).await.unwrap();
    desk(&cluster, "cat").call(Countdown(3)).await.unwrap();
    assert_eq!(notes(&cluster, "ben").await, ["1", "2", "bye"]);
    assert_eq!(notes(&cluster, "cat").await, ["3", "2", "1", "0"]);
    assert!(cluster.node(0).entities::<Desk>().get("ann").await.unwrap().is_none());
    assert_eq!(backlog(&cluster).await.waiting, 0);
}

#[tokio::test]
async fn delayed_messages_come_on_time_through_a_restart_of_all_nodes() {
    let cluster = TestCluster::new(3).seed(2).disks().start(desks).await;
    let begun = Instant::now();
    desk(&cluster, "ann").call(PassLater("ben".into(), 12 * SECOND, "second".into())).await.unwrap();
    desk(&cluster, "ben").send_after(10 * SECOND, Note("first".into())).await.unwrap();
    desk(&cluster, "ann").call(PassLater("ben".into(), Duration::MAX, "never".into())).await.unwrap();
    assert_eq!(backlog(&cluster).await.delayed, 3);
    sleep(SECOND).await;
    futures_util::future::join_all((0..3).map(|node| cluster.crash(node))).await;
    futures_util::future::join_all((0..3).map(|node| cluster.restart(node))).await;
    cluster.settle().await;
    for (second, due) in [(9, &[][..]), (11, &["first"]), (13, &["first", "second"])] {
        tokio::time::sleep_until(begun + second * SECOND).await;
        assert_eq!(notes(&cluster, "ben").await, due);
    }
    assert_eq!(backlog(&cluster).await.delayed, 1);
}

#[tokio::test]
async fn a_failing_receiver_gets_its_messages_again_and_holds_up_nobody() {
    let cluster = TestCluster::new(1).seed(4).start(|node| desks(node).partitions(1)).await;
    let node = cluster.node(0);
    let ann = desk(&cluster, "ann");
    let ben = desk(&cluster, "ben");
    ben.call(Set(true, false)).await.unwrap();
    ann.call(pass("ben", ["1", "2", "3", "4"])).await.unwrap();
    ann.call(pass("cat", ["5"])).await.unwrap();
    assert_eq!(notes(&cluster, "cat").await, ["5"]);
    cluster.advance(30 * SECOND).await;
    assert!(health(&cluster).await.contains("messages_stuck"));
    let metrics = http(&cluster, 0, "GET /metrics", &[], "").await.1;
    for line in
        ["tumen_messages_waiting 4\n", "tumen_messages_oldest_seconds 3", "failures_total{kind=\"desk\"} 9\n"]
    {
        assert!(metrics.contains(line), "{line}: {metrics}");
    }
    cluster.advance(20 * SECOND).await;
    assert_eq!(node.admin().dead_letters("", 9).await.unwrap()[0].message, "1");

    let failing = node.admin().failing_messages("", 9).await.unwrap().remove(0);
    assert_eq!((failing.message.as_str(), &*failing.error), (Some("2"), "out of ink"));
    assert_fails(node.admin().drop_message(&failing.id).await, "skip it first");
    node.admin().skip_message(&failing.id).await.unwrap();
    sleep(15 * SECOND).await;
    ben.call(Set(false, false)).await.unwrap();
    node.admin().retry_message(&node.admin().failing_messages("", 9).await.unwrap()[0].id).await.unwrap();
    assert_eq!(notes(&cluster, "ben").await, ["3", "4"]);
    assert_eq!(backlog(&cluster).await.dead, 2);
    assert!(!health(&cluster).await.contains("messages_stuck"));
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_message_that_its_receiver_does_not_know_waits_for_the_deploy() {
    let cluster = TestCluster::new(3).seed(5).start(desks).await;
    cluster.deploy(|node| desks_of(node, true));
    cluster.restart(0).await;
    cluster.settle().await;
    let key_on =
        |node| (0..).map(|nth| format!("k{nth}")).find(|key| cluster.primary_of(key) == node).unwrap();
    let new = key_on(0);
    let old = key_on(1);
    desk(&cluster, &new).call(PassNovelty(old.clone())).await.unwrap();
    cluster.advance(3 * 3600 * SECOND).await;
    assert_eq!((notes(&cluster, &old).await.len(), backlog(&cluster).await.dead), (0, 0));
    cluster.rolling_restart().await;
    assert_eq!(notes(&cluster, &old).await, ["novelty", "after"]);
}

#[tokio::test]
async fn clients_send_over_http_once_for_each_key_and_the_trace_follows() {
    let cluster = TestCluster::new(3).seed(6).start(desks).await;
    let key = [("idempotency-key", "k")];
    for node in 0..3 {
        assert_eq!(
            http(&cluster, node, "POST /entities/desk/ann/note?send=true", &key, r#""1""#).await.0,
            202
        );
    }
    assert_eq!(http(&cluster, 0, "POST /entities/desk/ann/note?send=true", &key, r#""other""#).await.0, 422);
    assert_eq!(http(&cluster, 0, "POST /entities/desk/ann/note", &key, r#""2""#).await.0, 422);
    assert_eq!(http(&cluster, 0, "POST /entities/desk/ann/note", &[], r#""2""#).await.0, 200);
    assert_eq!(
        http(&cluster, 0, "POST /entities/desk/ann/note?send=true&delay_ms=2000", &[], r#""3""#).await.0,
        202
    );
    for wrong in ["notes?send=true", "note?delay_ms=1", "note?send=yes"] {
        assert_eq!(http(&cluster, 0, &format!("POST /entities/desk/ann/{wrong}"), &[], "null").await.0, 400);
    }
    assert_eq!(notes(&cluster, "ann").await, ["1", "2"]);
    sleep(2 * SECOND).await;
    assert_eq!(notes(&cluster, "ann").await, ["1", "2", "3"]);

    let parent = TraceContext { trace_id: 0xabc, span_id: 1, is_sampled: true, state: None };
    let ann = desk(&cluster, "ann");
    traced(Step::Http, "test", Some(&parent), ann.send(pass("ben", ["4"])), |_| Outcome::Ok).await.unwrap();
    assert_eq!(notes(&cluster, "ben").await, ["4 in abc"]);
}
