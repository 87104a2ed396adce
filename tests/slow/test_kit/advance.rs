//! `advance`: what happens during it, what doesn't, and what it costs.

use std::cell::RefCell;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::time::{Instant, sleep, timeout};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{CallOptions, IdempotencyKey};

use super::{Add, Counter, counters};
use crate::SECOND;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);

#[derive(Default, Serialize, Deserialize)]
struct Bell;

messages! {
    Remind(String, Duration) -> ();
    Every(Duration) -> ();
    Timer(Duration) -> ();
    Ring -> ();
    Letter -> ();
    Panic -> ();
}

thread_local! {
    static EVENTS: RefCell<Vec<(String, Instant)>> = RefCell::default();
}

fn note(event: &str) {
    EVENTS.with_borrow_mut(|events| events.push((event.to_owned(), Instant::now())));
}

/// Returns the events since the last call, each with its whole seconds since `begun`.
fn events(begun: Instant) -> Vec<String> {
    EVENTS.take().iter().map(|(event, at)| format!("{event} {}", (*at - begun).as_secs())).collect()
}

impl Entity for Bell {
    const KIND: &'static str = "bell";

    async fn on_reminder(&mut self, name: &str, cx: &mut EntityContext<Self>) -> Result<()> {
        note(name);
        cx.entity::<Counter>(name).call(Add(1)).await?;
        if name == "first" { cx.remind("second", 5 * MINUTE) } else { Ok(()) }
    }

    async fn on_deactivate(&mut self, cx: &mut EntityContext<Self>) {
        if cx.key() == "idle" {
            note("idle");
        }
    }
}

impl EntityHandler<Remind> for Bell {
    async fn handle(&mut self, Remind(name, delay): Remind, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.remind(&name, delay)
    }
}

impl EntityHandler<Every> for Bell {
    async fn handle(&mut self, Every(period): Every, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.remind_every("periodic", period)
    }
}

impl EntityHandler<Timer> for Bell {
    async fn handle(&mut self, Timer(delay): Timer, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.after("timer", delay, Ring)
    }
}

impl EntityHandler<Ring> for Bell {
    async fn handle(&mut self, _: Ring, _: &mut EntityContext<Self>) -> Result<()> {
        sleep(10 * SECOND).await;
        note("timer");
        Ok(())
    }
}

/// Fails until its eighth attempt.
impl EntityHandler<Letter> for Bell {
    async fn handle(&mut self, _: Letter, _: &mut EntityContext<Self>) -> Result<()> {
        note("letter");
        if EVENTS.with_borrow(Vec::len) < 8 { Err(Error::failed("not yet")) } else { Ok(()) }
    }
}

/// A child that panics after a time, unless that is zero.
impl Child for Bell {
    const KIND: &'static str = "bell";
    type Args = Duration;

    async fn start(life: Duration, cx: &mut ChildContext<Self>) -> Result<Self> {
        note("start");
        if life.is_zero() { Ok(Self) } else { cx.after("panic", life, Panic).map(|()| Self) }
    }
}

impl Receive<Panic> for Bell {
    async fn receive(&mut self, _: Panic, _: &mut ChildContext<Self>) -> Result<()> {
        panic!("the child fails on purpose")
    }
}

async fn start(nodes: usize) -> TestCluster {
    let setup = |node| {
        counters(node)
            .entity::<Bell>(|e| {
                e.handles::<Remind>().handles::<Every>().handles::<Timer>().handles::<Letter>()
            })
            .child::<Bell>(|c| c)
    };
    TestCluster::new(nodes).seed(1).disks().start(setup).await
}

/// Advances, and returns the processor time for that. Other tests don't lengthen it.
async fn cost_of(cluster: &TestCluster, duration: Duration) -> Duration {
    let used = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
    let before = used();
    cluster.advance(duration).await;
    eprintln!("{duration:?} took {:?}", used() - before);
    used() - before
}

#[tokio::test]
async fn reminders_timers_deactivations_and_sleeps_happen_at_their_times() {
    let cluster = start(3).await;
    let node = cluster.node(0);
    let begun = Instant::now();
    let wall_clock = node.now();
    node.entity::<Bell>("a").call(Remind("first".into(), 4 * MINUTE)).await.unwrap();
    node.entity::<Bell>("b").call(Every(7 * MINUTE)).await.unwrap();
    node.entity::<Bell>("c").call(Timer(5 * MINUTE)).await.unwrap();
    node.entity::<Bell>("idle").call(Remind("too late".into(), 16 * MINUTE)).await.unwrap();
    tokio::spawn(async move {
        sleep(6 * MINUTE).await;
        node.entity::<Counter>("task").call(Add(1)).await.unwrap();
        node.cluster_config().set("limit", 1).await.unwrap();
        node.start_child::<Bell>("child", Duration::ZERO).await.unwrap();
    });
    assert!(cost_of(&cluster, 15 * MINUTE).await < SECOND);
    let expected =
        ["idle 120", "first 240", "timer 310", "start 360", "periodic 420", "second 540", "periodic 840"];
    assert_eq!(events(begun), expected);
    assert_eq!(cluster.node(1).now().duration_since(wall_clock).unwrap().as_secs(), 900);
    assert_eq!(cluster.node(1).entity::<Counter>("periodic").call(Add(0)).await.unwrap(), 2);
}

#[tokio::test]
async fn a_delayed_message_arrives_and_is_retried_at_its_times() {
    let cluster = start(3).await;
    let begun = Instant::now();
    cluster.node(0).entity::<Bell>("a").send_after(10 * MINUTE, Letter).await.unwrap();
    assert!(cost_of(&cluster, DAY).await < 2 * SECOND);
    assert_eq!(events(begun), [600, 600, 600, 600, 601, 603, 606, 612].map(|at| format!("letter {at}")));
}

#[tokio::test]
async fn a_day_is_quick_and_changes_no_role() {
    for nodes in [1, 3, 5] {
        let cluster = start(nodes).await;
        let node = cluster.node(0);
        node.start_singleton::<Bell>("one", Duration::ZERO).await.unwrap();
        node.entity::<Bell>("a").call(Every(HOUR)).await.unwrap();
        let roles =
            || (node.admin().current_epoch(), node.runtime().term(), node.lookup("one").unwrap().unwrap());
        let before = roles();
        let _ = EVENTS.take();
        assert!(cost_of(&cluster, DAY + SECOND).await < 2 * SECOND);
        assert_eq!(EVENTS.take().len(), 24);
        for _ in 0..100 {
            assert!((0..nodes).all(|number| cluster.node(number).not_ready().is_none()));
            sleep(SECOND / 50).await;
        }
        assert_eq!(roles(), before);
        assert_eq!(node.health().status, tumen::health::Status::Healthy);
        cluster.assert_invariants();
    }
}

#[tokio::test]
async fn a_child_that_fails_once_an_hour_is_restarted_each_time() {
    let cluster = start(3).await;
    cluster.node(0).start_child::<Bell>("frail", HOUR).await.unwrap();
    cluster.advance(DAY + MINUTE).await;
    assert_eq!(EVENTS.take().len(), 25);
}

#[tokio::test]
async fn idempotency_keys_expire() {
    let cluster = start(3).await;
    let counter = cluster.node(0).entity::<Counter>("a");
    let keyed =
        || CallOptions { idempotency_key: IdempotencyKey::new("once").ok(), ..CallOptions::default() };
    let add = async || counter.call_with(Add(1), keyed()).await.unwrap();
    assert_eq!(add().await, 1);
    cluster.advance(59 * MINUTE).await;
    assert_eq!(add().await, 1);
    cluster.advance(2 * MINUTE).await;
    assert_eq!(add().await, 2);
}

#[tokio::test]
async fn the_cluster_reacts_to_faults_before_and_during_an_advance() {
    for fault in ["crash", "cut", "split", "stall"] {
        let cluster = start(3).await;
        cluster.node(0).entity::<Bell>("a").call(Every(HOUR)).await.unwrap();
        let primary = cluster.primary_of("a");
        let other = (primary + 1) % 3;
        let cause = async {
            sleep(90 * MINUTE).await;
            match fault {
                "crash" => cluster.crash(primary).await,
                "cut" => cluster.cut(primary, other),
                "split" => cluster.split(&[primary]),
                _ => cluster.stall_disk(primary),
            }
        };
        let (cost, ()) = tokio::join!(cost_of(&cluster, 4 * HOUR + MINUTE), cause);
        assert!(cost < 8 * SECOND, "{fault}");
        let count = cluster.node(other).entity::<Counter>("periodic").call(Add(0)).await.unwrap();
        assert_eq!(count, 4, "{fault}");
        cluster.assert_invariants();
    }
}

#[tokio::test]
async fn heartbeats_continue_after_an_advance_was_cancelled() {
    let cluster = start(3).await;
    timeout(HOUR, cluster.advance(DAY)).await.unwrap_err();
    let [before, _] = cluster.sent_by(0);
    sleep(SECOND).await;
    assert!(cluster.sent_by(0)[0] > before + 10);
    cluster.crash(cluster.primary_of("a")).await;
    assert_eq!(cluster.any_node().entity::<Counter>("a").call(Add(1)).await.unwrap(), 1);
}
