//! Casts to children: an accepted one is handled or counted, and mailboxes have a limit.

mod hosted;

use std::cell::RefCell;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::testing::{Hook, Injection, TestCluster};

use crate::http_client::http;
use crate::{SECOND, assert_fails};

const LIMIT: u64 = 16_384;
const SLOW: Duration = Duration::from_millis(100);
const WAITING: &str = "tumen_actor_mailbox_messages{";
const DROPPED: &str = "tumen_actor_dropped_casts_total{";

struct Mill;

messages! {
    Grind(u64, Duration) -> ();
    Count -> u64;
    Unknown -> ();
}

thread_local! {
    static HANDLED: RefCell<Vec<u64>> = RefCell::default();
}

async fn grind(Grind(number, takes): Grind) {
    if !takes.is_zero() {
        sleep(takes).await;
    }
    HANDLED.with_borrow_mut(|handled| handled.push(number));
}

fn handled() -> u64 {
    HANDLED.with_borrow(Vec::len) as u64
}

impl Child for Mill {
    const KIND: &'static str = "mill";
    type Args = ();

    async fn start((): (), _: &mut ChildContext<Self>) -> Result<Self> {
        Ok(Self)
    }
}

impl Receive<Grind> for Mill {
    async fn receive(&mut self, message: Grind, _: &mut ChildContext<Self>) -> Result<()> {
        grind(message).await;
        Ok(())
    }
}

impl Receive<Count> for Mill {
    async fn receive(&mut self, _: Count, _: &mut ChildContext<Self>) -> Result<u64> {
        Ok(handled())
    }
}

/// Starts three nodes and the child `mill`, and returns the number of its node.
async fn start(seed: u64) -> (TestCluster, usize) {
    let setup = |node: tumen::Builder| {
        node.partitions(1).child::<Mill>(|c| c.receives::<Grind>().receives::<Count>())
    };
    let cluster = TestCluster::new(3).seed(seed).start(setup).await;
    cluster.node(0).start_child::<Mill>("mill", ()).await.unwrap();
    cluster.node(0).await_visible("mill").await.unwrap();
    let host = cluster.number_of(&cluster.node(0).lookup("mill").unwrap().unwrap().node.node);
    (cluster, host)
}

async fn until(what: &str, is_done: impl AsyncFn() -> bool) {
    let begun = Instant::now();
    while !is_done().await {
        assert!(begun.elapsed() < 60 * SECOND, "never true: {what}; {} are handled", handled());
        sleep(SECOND / 4).await;
    }
}

/// Sum of a node's samples that contain all these parts.
async fn metric(cluster: &TestCluster, node: usize, parts: &[&str]) -> u64 {
    let page = http(cluster, node, "GET /metrics", &[], "").await.1;
    let lines = page.lines().filter(|line| parts.iter().all(|part| line.contains(part)));
    lines.map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap()).sum()
}

async fn assert_handled_in_order(count: u64) {
    until("all are handled", async || handled() >= count).await;
    assert_eq!(HANDLED.take().into_iter().zip(0..).find(|(number, nth)| number != nth), None);
}

#[tokio::test]
async fn a_slow_child_handles_all_casts_from_its_own_node_and_from_another() {
    let (cluster, host) = start(1).await;
    for sender in [host, (host + 1) % 3] {
        (0..100).for_each(|number| cluster.node(sender).cast_name("mill", Grind(number, SLOW)).unwrap());
        sleep(SLOW / 2).await;
        assert_eq!(metric(&cluster, host, &[WAITING, "\"mill\""]).await, 99);
        assert_handled_in_order(100).await;
        assert_eq!(metric(&cluster, sender, &[DROPPED]).await, 0);
    }
}

#[tokio::test]
async fn senders_wait_for_capacity_and_a_full_mailbox_loses_no_accepted_cast() {
    let (cluster, host) = start(2).await;
    let hang = cluster.inject(Injection::hang().message::<Grind>().times(1));
    let local = cluster.node(host);
    let remote = cluster.node((host + 1) % 3);
    let fill = |node: &Node, first: u64| {
        (first..first + 2 * LIMIT)
            .take_while(|number| node.cast_name("mill", Grind(*number, Duration::ZERO)).is_ok())
            .count() as u64
    };
    assert_eq!(fill(&local, 0), LIMIT);
    assert_eq!(fill(&remote, LIMIT), LIMIT);
    let mill = ChildRef::<Mill>::named("mill").unwrap();
    let refused = mill.cast_within(&remote, Grind(0, SLOW), 6 * SECOND).await;
    assert!(matches!(refused, Err(Error::Call(CallError::Overloaded))), "{refused:?}");
    assert_eq!(metric(&cluster, host, &[WAITING, "\"mill\""]).await, LIMIT);
    for nth in 0..6 {
        let other = remote.start_child::<Mill>(format!("other {nth}"), ()).await.unwrap();
        other.cast(&remote, Count).unwrap();
        assert_eq!(other.call(&remote, Count).await.unwrap(), 0);
    }
    hang.end();
    let last = async move { mill.cast_within(&remote, Grind(2 * LIMIT, SLOW), Duration::MAX).await };
    tokio::spawn(last).await.unwrap().unwrap();
    assert_handled_in_order(2 * LIMIT + 1).await;
}

#[tokio::test]
async fn a_backlog_outlasts_an_expired_call_a_move_and_failed_starts() {
    let (cluster, host) = start(3).await;
    let sender = cluster.node((host + 1) % 3);
    let takes = |number| if number < 150 { SLOW } else { Duration::ZERO };
    (0..6000).for_each(|number| sender.cast_name("mill", Grind(number, takes(number))).unwrap());
    assert!(sender.call_name("mill", Count).await.is_err());
    let outage = cluster.inject(Injection::error().kind("mill").hook(Hook::Start));
    sender.admin().move_child("mill").await.unwrap();
    until("starts keep failing", async || outage.hits() >= 10).await;
    assert!(handled() < 150);
    outage.end();
    assert_handled_in_order(6000).await;
}

#[tokio::test]
async fn a_backlog_outlasts_the_stop_of_the_senders_node_the_receivers_or_both() {
    for (sender, stopped) in [(0, 0), (1, 0), (1, 1)] {
        let (cluster, host) = start(4).await;
        let sender = cluster.node((host + sender) % 3);
        (0..120).for_each(|number| sender.cast_name("mill", Grind(number, SLOW)).unwrap());
        cluster.stop((host + stopped) % 3).await;
        assert_handled_in_order(120).await;
    }
}

#[tokio::test]
async fn a_cut_link_loses_no_cast_and_doubles_none() {
    let (cluster, host) = start(5).await;
    let caller = cluster.add_node().await;
    cluster.settle().await;
    for number in 0..600 {
        match number {
            50 => cluster.cut_one_way(host, caller),
            500 => cluster.heal(),
            _ => {}
        }
        cluster.node(caller).cast_name("mill", Grind(number, Duration::ZERO)).unwrap();
        sleep(SLOW / 10).await;
    }
    assert_handled_in_order(600).await;
}

#[tokio::test]
async fn each_dropped_cast_is_counted_with_its_reason() {
    let (cluster, host) = start(6).await;
    let number = (host + 1) % 3;
    let sender = cluster.node(number);
    let dropped = async |reason| metric(&cluster, number, &[DROPPED, "\"mill\"", reason]).await;
    let cast_ten = || (0..10).for_each(|_| sender.cast_name("mill", Grind(0, 3600 * SECOND)).unwrap());
    cast_ten();
    sleep(SLOW).await;
    cluster.crash(host).await;
    until("those of the lost node count", async || dropped("node_lost").await == 10).await;

    cluster.inject(Injection::panic().message::<Grind>().times(1));
    sender.cast_name("mill", Unknown).unwrap();
    cast_ten();
    until("the panic counts", async || dropped("handler_failed").await == 1).await;
    assert_eq!(dropped("rejected").await, 1);

    sleep(SECOND).await;
    // The handler outlasts the deadline of this request.
    drop(sender.terminate_child("mill").await);
    until("the rest counts", async || dropped("receiver_ended").await == 8).await;
    assert_eq!(dropped("interrupted").await, 1);
    assert_fails(sender.cast_name("mill", Count), "nothing is registered");
    assert_eq!(dropped("").await, 21);
}

#[tokio::test]
async fn health_names_a_child_whose_calls_expire_behind_casts() {
    let (cluster, host) = start(7).await;
    let sender = cluster.node((host + 1) % 3);
    // Every second cast is quick, so the child can't foresee the wait.
    for number in 0..2000 {
        sender.cast_name("mill", Grind(number, SLOW * (number % 2) as u32)).unwrap();
    }

    for _ in 0..5 {
        assert_eq!(sender.call_name("mill", Count).await.unwrap_err().code(), "timeout");
    }
    let troubled = sender.admin().troubled_actors();
    assert!(troubled.iter().any(|actor| actor.name == "mill"), "{troubled:?}");
}

#[tokio::test]
async fn health_names_a_child_whose_calls_are_rejected_behind_casts() {
    let (cluster, host) = start(7).await;
    let sender = cluster.node((host + 1) % 3);
    (0..1000).for_each(|number| sender.cast_name("mill", Grind(number, SLOW)).unwrap());
    sleep(2 * SECOND).await;
    assert_eq!(sender.call_name("mill", Count).await.unwrap_err().code(), "timeout");

    for _ in 0..5 {
        sleep(2 * SECOND).await;
        assert_eq!(sender.call_name("mill", Count).await.unwrap_err().code(), "overloaded");
    }
    let troubled = sender.admin().troubled_actors();
    assert!(troubled.iter().any(|actor| actor.name == "mill"), "{troubled:?}");
}
