//! Callers: nodes that join only to send requests.

use futures_util::future::join_all;
use tokio::time::sleep;
use tumen::health::Status;
use tumen::names::echo::{Echo, Say};
use tumen::testing::TestCluster;
use tumen::{Builder, CallOptions, IdempotencyKey};

use crate::kinds::{AddCredits, Kind, Pay, Sums, Wallet, add, register};
use crate::placement::{Ping, Pool, ping_all, wait_until};
use crate::{SECOND, assert_fails};

const KINDS: &[Kind] = &[Kind::Credits, Kind::Wallet];

fn server(node: Builder) -> Builder {
    register(node, KINDS).echo().worker_with(|_| async { Ok(Pool) }, |worker| worker.handles::<Ping>())
}

async fn add_caller(cluster: &TestCluster, program: fn(Builder) -> Builder) -> usize {
    cluster.deploy(move |node| program(node).caller(true));
    let number = cluster.add_node().await;
    cluster.deploy(server);
    cluster.settle().await;
    number
}

/// The epoch and the nodes of each partition and directory.
fn placement(cluster: &TestCluster) -> Vec<String> {
    let snapshot = cluster.node(0).snapshot().unwrap();
    let names = |copies: &[u32]| {
        copies.iter().map(|at| snapshot.members[*at as usize].name().clone()).collect::<Vec<_>>()
    };
    snapshot.partitions().map(|(id, it)| format!("{id} {} {:?}", it.epoch, names(&it.copies))).collect()
}

#[tokio::test]
async fn a_caller_reaches_kinds_that_it_does_not_register_and_each_call_counts_once() {
    let cluster = TestCluster::new(3).seed(1).start(server).await;
    let caller = cluster.node(add_caller(&cluster, |node| node).await);
    ping_all(&caller).await;
    let echo = caller.start_child::<Echo>("echo", String::new()).await.unwrap();
    assert_eq!(echo.call(&caller, Say { text: "hello".into() }).await.unwrap().text, "hello");
    assert_fails(add(&caller, Kind::Bonus, 0, 1).await, "AddBonus");

    let options =
        CallOptions { idempotency_key: Some(IdempotencyKey::new("once").unwrap()), ..caller.call_options() };
    for node in [&caller, &cluster.node(0), &caller] {
        assert_eq!(node.call_with("keyed", AddCredits("keyed".into(), 5), options).await.unwrap(), 5);
    }
    caller.entity::<Wallet>("sent").send(Pay(7)).await.unwrap();

    let write = async |kind: &Kind| {
        for sum in 1..=40 {
            assert_eq!(add(&caller, *kind, 0, 1).await.unwrap(), sum);
        }
    };
    let crash = async {
        sleep(SECOND / 20).await;
        cluster.crash(cluster.primary_of("0")).await;
    };
    tokio::join!(join_all(KINDS.iter().map(write)), crash);
    cluster.settle().await;
    assert_eq!(caller.entity::<Wallet>("sent").call(Pay(0)).await.unwrap(), 7);
    cluster.assert_invariants();
}

#[tokio::test]
async fn callers_come_stop_crash_and_freeze_without_a_move_a_vote_a_child_or_a_change_of_health() {
    let cluster = TestCluster::new(3).seed(2).disks().start(server).await;
    let node = cluster.node(0);
    wait_until(&cluster, "health", || node.health().status == Status::Healthy).await;
    let before = placement(&cluster);
    let watch = async {
        loop {
            assert_eq!(node.health().status, Status::Healthy, "{:?}", node.health().reasons);
            assert_eq!(placement(&cluster), before);
            assert_eq!(node.runtime().voters().len(), 3);
            sleep(SECOND / 20).await;
        }
    };
    let faults = async {
        for _ in 0..3 {
            add_caller(&cluster, server).await;
        }
        for name in 0..12 {
            cluster.node(3).start_child::<Echo>(name.to_string(), String::new()).await.unwrap();
            let echoed =
                cluster.node(3).call_name(name.to_string(), Say { text: String::new() }).await.unwrap();
            assert!(echoed.node.as_str() < "node-3", "{echoed:?}");
        }
        cluster.stop(3).await;
        cluster.crash(4).await;
        cluster.freeze(5);
        wait_until(&cluster, "their removal", || node.snapshot().unwrap().members.len() == 3).await;
        cluster.heal();
        cluster.settle().await;
        Sums::default().add_and_check(&cluster.node(5), KINDS).await;
    };
    tokio::select! {
        biased;
        () = watch => {}
        () = faults => {}
    }
}

#[tokio::test]
async fn a_caller_bootstraps_nothing_and_follows_a_cluster_that_restarts_or_is_bootstrapped_anew() {
    for has_disks in [true, false] {
        let cluster = TestCluster::new(1).seed(3);
        let cluster = if has_disks { cluster.disks() } else { cluster }.start(server).await;
        let caller = cluster.node(add_caller(&cluster, |node| node).await);
        assert_eq!(add(&caller, Kind::Wallet, 0, 1).await.unwrap(), 1);
        cluster.stop(0).await;
        sleep(3 * SECOND).await;
        assert!(caller.not_ready().is_some());
        cluster.restart(0).await;
        cluster.settle().await;
        assert_eq!(add(&caller, Kind::Wallet, 0, 1).await.unwrap(), if has_disks { 2 } else { 1 });
    }
}
