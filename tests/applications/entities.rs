//! State, order, rollback, lifecycle, reminders, listing and limits of entities.

mod application;

use std::time::Duration;

use futures_util::TryStreamExt;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{CallOptions, IdempotencyKey};

use self::application::*;
use crate::{SECOND, assert_fails};

#[tokio::test]
async fn two_hundred_new_users_have_two_hundred_right_totals() {
    let cluster = start(3, 8).await;
    for round in 1..=3 {
        let node = cluster.node(round as usize - 1);
        let call = async |user| node.entity::<Account>(format!("user:{user}")).call(add(user)).await.unwrap();
        assert_eq!(join_all((0..200).map(call)).await, (0..200).map(|user| round * user).collect::<Vec<_>>());
    }
    sleep(SECOND).await;
    let user = account(&cluster, "user:7");
    cluster.crash(1).await;
    cluster.crash(2).await;
    assert_eq!(user.query_replica(Total, Duration::MAX).await.unwrap().value, 21);
    cluster.assert_invariants();
}

#[tokio::test]
async fn one_key_keeps_its_order_while_the_others_of_its_partition_continue() {
    let cluster = start(1, 1).await;
    let slow = account(&cluster, "slow");
    let other = account(&cluster, "other");
    let begun = Instant::now();
    let in_order = join_all([3, 1, 2, 0].map(|tenths| slow.call(Add(1, Then::Sleep(tenths * SECOND / 10)))));
    let meanwhile = async {
        sleep(SECOND / 10).await;
        assert_eq!(other.call(add(1)).await.unwrap(), 1);
        assert_eq!(slow.query(Total).await.unwrap(), 0, "a running handler's changes are invisible");
        assert!(begun.elapsed() < SECOND / 5);
    };
    let (totals, ()) = tokio::join!(in_order, meanwhile);
    assert_eq!(totals.into_iter().map(Result::unwrap).collect::<Vec<_>>(), [1, 2, 3, 4]);
}

#[tokio::test]
async fn a_handler_that_fails_changes_nothing() {
    let cluster = start(1, 1).await;
    let ann = account(&cluster, "ann");
    assert_fails(ann.call(Add(1, Then::Reject)).await, "no");
    assert_eq!(ann.query(Total).await.unwrap(), 0);
    assert!(stored(&cluster, "ann").await.is_none(), "neither a query nor a failure creates an entity");
    ann.call(add(5)).await.unwrap();
    for (then, text) in [
        (Then::Reject, "no"),
        (Then::Panic, "as requested"),
        (Then::Sleep(60 * SECOND), "HANDLE_WITHIN"),
        (Then::Grow(tumen::entity::STATE_LEN_MAX), "at most 2097152"),
    ] {
        assert_fails(ann.call(Add(1, then)).await, text);
        assert_eq!(ann.call(add(0)).await.unwrap(), 5, "{text}");
    }
}

#[tokio::test]
async fn entities_are_deactivated_when_they_are_idle_or_move_and_deleted_for_good() {
    let cluster = start(3, 4).await;
    account(&cluster, "ann").call(add(1)).await.unwrap();
    sleep(3 * SECOND).await;
    assert_eq!(stored(&cluster, "ann").await.unwrap().events, ["on", "off"]);
    let primary = cluster.primary_of("ann");
    let ann = cluster.node((primary + 1) % 3).entity::<Account>("ann");
    let stop = async {
        sleep(SECOND / 10).await;
        cluster.stop(primary).await;
    };
    assert_eq!(tokio::join!(ann.call(Add(1, Then::Sleep(SECOND / 2))), stop).0.unwrap(), 2);
    let Account { owner, events, .. } = stored(&cluster, "ann").await.unwrap();
    assert_eq!((&*owner, &*events.join(" ")), ("ann", "on off on off"));
    ann.call(Add(0, Then::RemindEvery(SECOND))).await.unwrap();
    ann.call(Add(0, Then::Delete)).await.unwrap();
    sleep(3 * SECOND).await;
    assert!(stored(&cluster, "ann").await.is_none());
    assert_eq!(ann.call(add(1)).await.unwrap(), 1);
}

#[tokio::test]
async fn reminders_wake_entities_repeat_and_are_retried() {
    let cluster = start(1, 1).await;
    let [once, flaky, ticking] = ["once", "flaky", "ticking"].map(|key| account(&cluster, key));
    once.call(Add(0, Then::Remind("a".into(), SECOND))).await.unwrap();
    once.call(Add(0, Then::Remind("a".into(), 5 * SECOND))).await.unwrap();
    flaky.call(Add(0, Then::Remind("flaky".into(), Duration::ZERO))).await.unwrap();
    ticking.call(Add(0, Then::RemindEvery(SECOND))).await.unwrap();
    let totals = async || -> Vec<u64> {
        join_all([&once, &flaky, &ticking].map(|one| one.query(Total))).await.into_iter().flatten().collect()
    };
    sleep(5 * SECOND / 2).await;
    assert_eq!(totals().await, [0, 100, 200]);
    ticking.call(Add(0, Then::CancelReminder)).await.unwrap();
    sleep(10 * SECOND).await;
    assert_eq!(totals().await, [100, 100, 200]);
    assert_eq!(stored(&cluster, "tries").await.unwrap().total, 3);
}

#[tokio::test]
async fn an_idempotency_key_counts_once_while_its_handler_runs_and_after_a_failover() {
    let cluster = start(3, 4).await;
    let options =
        CallOptions { idempotency_key: Some(IdempotencyKey::new("k").unwrap()), ..CallOptions::default() };
    let call = async |node: Node| {
        node.entity::<Account>("ann").call_with(Add(1, Then::Sleep(SECOND)), options).await.unwrap()
    };
    assert_eq!(join_all((0..3).map(|number| call(cluster.node(number)))).await, [1, 1, 1]);
    cluster.crash(cluster.primary_of("ann")).await;
    assert_eq!(call(cluster.any_node()).await, 1);
    assert_eq!(stored(&cluster, "ann").await.unwrap().events, ["on"], "a crash runs no hook");
}

#[tokio::test]
async fn entities_are_listed_counted_and_exported_in_pages() {
    let cluster = start(1, 2).await;
    let all: Vec<String> = (0..500).map(|n| format!("user:{n:0100}")).collect();
    for key in all.iter().map(String::as_str).chain(["admin", "zoe"]) {
        account(&cluster, key).call(Add(1, Then::Grow(2000))).await.unwrap();
    }
    let accounts = cluster.node(0).entities::<Account>();
    assert_eq!((accounts.count("").await.unwrap(), accounts.count("user:").await.unwrap()), (502, 500));
    assert_eq!(accounts.keys("user:", "", usize::MAX).await.unwrap(), all);
    assert_eq!(accounts.keys("user:", &all[99], 150).await.unwrap(), all[100..250]);
    let mut owners: Vec<String> =
        accounts.export("user:").map_ok(|(_, one)| one.owner).try_collect().await.unwrap();
    owners.sort();
    assert_eq!(owners, all);
    account(&cluster, "adam").call(add(1)).await.unwrap();
    account(&cluster, "admin").call(Add(0, Then::Delete)).await.unwrap();
    assert_eq!(accounts.keys("ad", "", 9).await.unwrap(), ["adam"], "a later listing sees later changes");
}

#[tokio::test]
async fn mistakes_are_named() {
    let twice = Node::builder("a", "b").entity::<Account>(|e| e).entity::<Account>(|e| e);
    assert_fails(twice.start().await, "account is registered twice");
    assert_fails(
        Node::builder("a", "b").entity::<Account>(|e| e.handles_http::<Add>("a/b")).start().await,
        "route",
    );
    let cluster = TestCluster::new(1).seed(1).start(|node| node.entity::<Account>(|e| e)).await;
    assert_fails(
        account(&cluster, "ann").call(add(1)).await,
        "application::Add; nothing changed; register them with `.handles()`",
    );
    assert_fails(account(&cluster, "").query(Total).await, "1 to 1024");
    let cluster = TestCluster::new(1).seed(1).start(|node| node).await;
    assert_fails(account(&cluster, "ann").call(add(1)).await, "Builder::entity");
}
