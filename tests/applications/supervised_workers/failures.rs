//! A worker fails alone.

use tumen::supervision::ActorId;

use super::*;
use crate::assert_fails;

#[tokio::test]
async fn a_panic_in_a_handler_or_a_timer_restarts_only_its_worker() {
    let cluster = start(1).await;
    let node = cluster.node(0);
    node.entity::<Visitor>("k").call(Touch).await.unwrap();
    assert_eq!(node.call("k", Run(Act::Nothing)).await.unwrap(), 1);
    assert_fails(node.call("k", Add(1, Act::Panic)).await, "as ordered");
    assert_eq!(node.call("k", Read(false)).await.unwrap(), 1);
    assert_eq!(node.call("k", Run(Act::Nothing)).await.unwrap(), 2);

    let (failed, next) = tokio::join!(node.call("k", Run(Act::Panic)), node.call("k", Run(Act::Nothing)));
    assert_fails(failed, "as ordered");
    assert_eq!(next.unwrap(), 1);
    node.call("k", Later(Act::Panic)).await.unwrap();
    until("the tasks of both instances end", || noted("task ended") == 2).await;
    assert_eq!(node.call("k", Run(Act::Nothing)).await.unwrap(), 1);
    node.entity::<Visitor>("k").call(Touch).await.unwrap();
    assert_eq!(["activated", "plain stopped", "ledger stopped"].map(noted), [1, 0, 0]);
    cluster.assert_invariants();
}

#[tokio::test]
async fn a_replicated_worker_continues_from_its_log_after_panics_in_apply_and_in_queries() {
    let cluster = start(3).await;
    let primary = cluster.primary_of("k");
    let node = cluster.node((primary + 1) % 3);
    APPLIES_LEFT.set(Some(0));
    assert_fails(node.call("k", Add(100, Act::Nothing)).await, "halfway");
    assert_eq!(node.call("k", Add(1, Act::Nothing)).await.unwrap(), 1);
    assert_fails(node.call("k", Read(true)).await, "as ordered");
    assert_fails(node.read_replica("k", Read(true), 9 * SECOND).await, "as ordered");
    assert_eq!(node.call("k", Add(1, Act::Nothing)).await.unwrap(), 2);
    cluster.crash(primary).await;
    assert_eq!(node.call_with("k", Read(false), patiently(&node)).await.unwrap(), 2);
    cluster.assert_invariants();
}

#[tokio::test]
async fn a_change_that_panics_on_one_replica_counts_once_on_all() {
    // First on the primary's own replica, then on another one.
    for applies in [1, 2] {
        let cluster = start(3).await;
        let node = cluster.node(0);
        APPLIES_LEFT.set(Some(applies));
        assert_eq!(node.call("k", Add(1, Act::Nothing)).await.unwrap(), 1);
        let is_broken = |number: &usize| {
            cluster.node(*number).not_ready().is_some_and(|reason| reason.to_string().contains("halfway"))
        };
        until("a node names the panic", || (0..3).any(|number| is_broken(&number))).await;
        assert_eq!(node.call("k", Add(1, Act::Nothing)).await.unwrap(), 2);
        cluster.restart((0..3).find(is_broken).unwrap()).await;
        cluster.settle().await;
        for number in 0..3 {
            assert_eq!(cluster.node(number).read_replica("k", Read(false), SECOND).await.unwrap().value, 2);
        }
    }
}

#[tokio::test]
async fn sessions_open_although_the_first_replicated_kind_has_never_started() {
    let cluster = start(3).await;
    let primary = cluster.primary_of("k");
    let node = cluster.node((primary + 1) % 3);
    START.set(Act::Hang);
    cluster.stop(primary).await;
    assert_eq!(node.entity::<Visitor>("k").call(Touch).await.unwrap(), 1);
    assert_fails(node.call("k", Add(1, Act::Nothing)).await, "its start has not returned");
}

#[tokio::test]
async fn a_stuck_worker_is_named_and_restarts_at_its_limit_or_on_request() {
    let cluster = start(1).await;
    let node = cluster.node(0);
    node.call("k", Run(Act::Nothing)).await.unwrap();
    node.call("k", Later(Act::Hang)).await.unwrap();
    let named = until("it is named", || is_unhealthy(&node, "ledger", "Add"));
    let (limited, ()) = tokio::join!(node.call_with("k", Add(1, Act::Hang), patiently(&node)), named);
    assert_fails(limited, "within 14s");
    assert_eq!(node.call("k", Read(false)).await.unwrap(), 1);
    assert!(is_unhealthy(&node, "plain", "timer"), "{:?}", node.admin().troubled_actors());
    for partition in 0..PARTITIONS {
        node.admin().restart_actor(ActorId::worker("plain", partition)).await.unwrap();
    }
    assert_eq!(node.call("k", Run(Act::Nothing)).await.unwrap(), 1);
    until("the idle ones stop in good order", || noted("plain stopped") == PARTITIONS as usize - 1).await;
}

#[tokio::test]
async fn a_handler_does_not_continue_beside_its_successor() {
    for is_handing_over in [false, true] {
        let cluster = start(3).await;
        let primary = cluster.primary_of("k");
        let node = cluster.node((primary + 1) % 3);
        node.call("k", Later(Act::Work(600))).await.unwrap();
        until("it works", || noted("tick") > 0).await;
        if is_handing_over {
            node.admin().begin_drain(cluster.node(primary).name(), false).await.unwrap();
            until("the idle partition stops", || noted("plain stopped") == 1).await;
        }
        cluster.split(&[primary]);
        node.call_with("k", Add(1, Act::Nothing), patiently(&node)).await.unwrap();
        let ticks = noted("tick");
        cluster.heal();
        until("the node has a lease", || cluster.node(primary).not_ready().is_none()).await;
        assert_eq!(
            noted(&format!("plain stopped on {}", cluster.node(primary).name())),
            usize::from(is_handing_over),
            "a replaced worker has run its hook"
        );
        sleep(SECOND).await;
        assert_eq!(noted("tick"), ticks, "{is_handing_over}");
        cluster.assert_invariants();
    }
}
