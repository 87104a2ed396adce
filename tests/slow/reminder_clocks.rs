//! Reminders and cron timers through failures, wall clocks that jump, and failovers between nodes whose clocks differ.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;

const DAY: Duration = Duration::from_secs(86_400);

#[derive(Default, Serialize, Deserialize)]
struct Bell;

messages! {
    Every(Duration) -> ();
    Once(Duration) -> ();
    Ring -> ();
}

thread_local! {
    static RINGS: RefCell<Vec<Instant>> = RefCell::default();
    /// Number of the coming reminders that fail.
    static FAILURES: Cell<u32> = const { Cell::new(0) };
}

impl Entity for Bell {
    const KIND: &'static str = "bell";

    async fn on_reminder(&mut self, _: &str, _: &mut EntityContext<Self>) -> Result<()> {
        RINGS.with_borrow_mut(|rings| rings.push(Instant::now()));
        match FAILURES.replace(FAILURES.get().saturating_sub(1)) {
            0 => Ok(()),
            _ => Err(Error::rejected("not now")),
        }
    }
}

impl EntityHandler<Every> for Bell {
    async fn handle(&mut self, Every(period): Every, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.remind_every("ring", period)
    }
}

impl EntityHandler<Once> for Bell {
    async fn handle(&mut self, Once(delay): Once, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.remind("ring", delay)
    }
}

impl Child for Bell {
    const KIND: &'static str = "bell";
    type Args = ();

    async fn start((): (), cx: &mut ChildContext<Self>) -> Result<Self> {
        cx.cron("ring", "* * * * * *", Ring).map(|()| Self)
    }
}

impl Receive<Ring> for Bell {
    async fn receive(&mut self, _: Ring, _: &mut ChildContext<Self>) -> Result<()> {
        RINGS.with_borrow_mut(|rings| rings.push(Instant::now()));
        Ok(())
    }
}

async fn start(nodes: usize) -> TestCluster {
    let setup = |node: tumen::Builder| {
        node.partitions(1).entity::<Bell>(|e| e.handles::<Every>().handles::<Once>()).child::<Bell>(|c| c)
    };
    TestCluster::new(nodes).seed(1).start(setup).await
}

/// Waits, and returns the times of the rings during the wait, in tenths of a second since `begun`.
async fn rings(begun: Instant, time: Duration) -> Vec<u128> {
    RINGS.take();
    sleep(time).await;
    RINGS.take().into_iter().map(|at| ((at - begun).as_millis() + 50) / 100).collect()
}

/// Sets the clock of node 0 ahead for one second.
async fn jump_ahead_and_back(cluster: &TestCluster, by: Duration) {
    cluster.set_clock(0, cluster.node(0).now() + by);
    sleep(SECOND).await;
    cluster.set_clock(0, cluster.node(0).now() - by);
}

#[tokio::test]
async fn a_periodic_reminder_continues_in_phase_after_the_clock_was_ahead() {
    for (by, period) in [(DAY, 2), (DAY + SECOND / 7, 4)] {
        let cluster = start(1).await;
        let begun = Instant::now();
        cluster.node(0).entity::<Bell>("a").call(Every(period * SECOND / 10)).await.unwrap();
        sleep(SECOND / 10).await;
        jump_ahead_and_back(&cluster, by).await;
        let rings = rings(begun, 2 * SECOND).await;
        // The node notices the jump back within one period. A time that has passed by then fires late.
        assert!(rings[0] <= 11 + u128::from(period), "{by:?}: {rings:?}");
        let in_phase: Vec<u128> = (12..=30).step_by(period as usize).skip(1).collect();
        assert_eq!(rings[1..], in_phase, "{by:?}");
    }
}

#[tokio::test]
async fn all_of_many_reminders_continue_after_the_clock_was_set_back() {
    let cluster = start(1).await;
    for key in 0..300 {
        cluster.node(0).entity::<Bell>(key.to_string()).call(Every(SECOND)).await.unwrap();
    }
    cluster.set_clock(0, cluster.node(0).now() - DAY);
    sleep(3 * SECOND / 2).await;
    assert_eq!(rings(Instant::now(), 2 * SECOND).await.len(), 600);
}

#[tokio::test]
async fn a_periodic_reminder_keeps_its_phase_after_failures() {
    let cluster = start(1).await;
    let bell = cluster.node(0).entity::<Bell>("a");
    for (period, failures, expected) in [
        (5, 1, &[50, 53, 100, 150][..]),
        (5, 4, &[50, 53, 58, 68, 88, 100, 150]),
        (4, 6, &[40, 43, 48, 58, 78, 80, 83, 120]),
    ] {
        let begun = Instant::now();
        FAILURES.set(failures);
        bell.call(Every(period * SECOND)).await.unwrap();
        assert_eq!(rings(begun, 3 * period * SECOND + SECOND / 2).await, expected);
    }
}

#[tokio::test]
async fn a_clock_that_was_ahead_for_a_moment_repeats_no_run() {
    let cluster = start(1).await;
    let begun = Instant::now();
    cluster.node(0).entity::<Bell>("a").call(Every(SECOND / 2)).await.unwrap();
    sleep(SECOND / 10).await;
    jump_ahead_and_back(&cluster, 3 * SECOND).await;
    // The clock has shown 4.1 s.
    assert_eq!(rings(begun, 4 * SECOND).await, [45, 50]);
}

#[tokio::test]
async fn the_retry_of_a_single_reminder_does_not_wait_for_a_clock_that_was_ahead() {
    let cluster = start(1).await;
    FAILURES.set(2);
    cluster.node(0).entity::<Bell>("a").call(Once(SECOND / 2)).await.unwrap();
    jump_ahead_and_back(&cluster, DAY).await;
    assert_eq!(rings(Instant::now(), 5 * SECOND).await.len(), 1);
}

#[tokio::test]
async fn a_periodic_reminder_continues_after_failovers_between_different_clocks() {
    let cluster = start(3).await;
    let first = cluster.primary_of("a");
    let begun = Instant::now();
    cluster.set_clock(first, cluster.node(first).now() + DAY);
    cluster.any_node().entity::<Bell>("a").call(Every(SECOND)).await.unwrap();
    let assert_in_phase = async || {
        let rings = rings(begun, 3 * SECOND).await;
        assert!(rings.len() == 3 && rings.iter().all(|at| at % 10 == 0), "{rings:?}");
    };
    sleep(SECOND / 2).await;
    assert_in_phase().await;
    cluster.crash(first).await;
    cluster.settle().await;
    assert_in_phase().await;
    cluster.restart(first).await;
    cluster.settle().await;
    let second = cluster.primary_of("a");
    for other in (0..3).filter(|other| *other != second) {
        cluster.set_clock(other, cluster.node(other).now() + 7 * DAY);
    }
    cluster.stop(second).await;
    cluster.settle().await;
    assert_in_phase().await;
}

#[tokio::test]
async fn a_daily_reminder_does_not_fire_again_on_a_clock_that_is_seconds_behind() {
    let cluster = start(1).await;
    let bell = cluster.node(0).entity::<Bell>("a");
    bell.call(Every(DAY)).await.unwrap();
    cluster.set_clock(0, cluster.node(0).now() - 3 * SECOND);
    cluster.node(0).entity::<Bell>("b").call(Every(DAY)).await.unwrap();
    assert_eq!(rings(Instant::now(), 5 * SECOND).await.len(), 0);
}

#[tokio::test]
async fn a_cron_timer_continues_after_the_clock_was_ahead() {
    let cluster = start(1).await;
    cluster.node(0).start_singleton::<Bell>("bell", ()).await.unwrap();
    jump_ahead_and_back(&cluster, DAY).await;
    assert_eq!(rings(Instant::now(), 3 * SECOND).await.len(), 3);
}
