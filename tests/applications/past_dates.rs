//! Cron expressions with a year, once their dates have passed.

use std::cell::{Cell, RefCell};
use std::time::{Duration, UNIX_EPOCH};

use tokio::time::sleep;
use tumen::Schedule;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;

/// Midnight in UTC on 1 January 2030, when each simulation begins.
const NEW_YEAR: Duration = Duration::from_secs(1_893_456_000);
const MINUTE: Duration = Duration::from_secs(60);
const ONCE: &str = "0 1 0 1 1 * 2030";

thread_local! {
    /// What the next instance sets.
    static TIMES: Cell<&'static str> = const { Cell::new(ONCE) };
    /// The schedule of each run with the minute at which it was due, or "timer".
    static RUNS: RefCell<Vec<String>> = RefCell::default();
}

struct Launch;

#[tumen::child("launch")]
impl Launch {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        cx.schedule("patient", TIMES.get()).run()?;
        cx.schedule("punctual", Schedule::cron(TIMES.get()).skip_if_later_than(10 * SECOND)).run()?;
        cx.cron("timer", TIMES.get(), Self::MESSAGES.run())?;
        Ok(Self)
    }

    fn run(&mut self, cx: &mut ChildContext<Self>) {
        let run = cx.scheduled_run().map_or("timer".to_owned(), |run| {
            let due = run.due().duration_since(UNIX_EPOCH + NEW_YEAR).unwrap();
            format!("{} {}", run.schedule(), due.as_secs() / 60)
        });
        RUNS.with_borrow_mut(|runs| runs.push(run));
    }

    fn set_timer(&mut self, times: String, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.cron("timer", &times, Self::MESSAGES.run())
    }

    fn ping(&self) {}
}

async fn start(times: &'static str) -> TestCluster {
    TIMES.set(times);
    let cluster =
        TestCluster::new(1).seed(1).disks().start(|node| node.partitions(1).register::<Launch>()).await;
    cluster.node(0).start_child::<Launch>("launch", ()).await.unwrap();
    sleep(SECOND).await;
    cluster
}

async fn redeploy(cluster: &TestCluster, downtime: Duration) {
    cluster.stop(0).await;
    sleep(downtime).await;
    cluster.restart(0).await;
    cluster.settle().await;
    cluster.node(0).child::<Launch>("launch").ping().await.unwrap();
    sleep(2 * SECOND).await;
}

#[track_caller]
fn assert_runs(expected: &[&str]) {
    let mut runs = RUNS.take();
    runs.sort();
    assert_eq!(runs, expected);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn the_last_run_of_a_downtime_is_made_up_once() {
    for (times, run) in [(ONCE, "patient 1"), ("CRON_TZ=Europe/Berlin 0 1-3 1 1 1 * 2029-2030", "patient 3")]
    {
        let cluster = start(times).await;
        redeploy(&cluster, 5 * MINUTE).await;
        assert_runs(&[run]);

        redeploy(&cluster, SECOND).await;
        assert_runs(&[]);
    }
}

#[tokio::test]
async fn a_finished_schedule_rests_until_it_gets_new_dates() {
    let cluster = start(ONCE).await;
    cluster.advance(2 * MINUTE).await;
    assert_runs(&["patient 1", "punctual 1", "timer"]);

    redeploy(&cluster, SECOND).await;
    cluster.node(0).start_singleton::<Launch>("latecomer", ()).await.unwrap();
    cluster.advance(MINUTE).await;
    assert_runs(&[]);
    cluster.node(0).terminate_child("latecomer").await.unwrap();

    TIMES.set("0 5 0 1 1 * 2030");
    redeploy(&cluster, SECOND).await;
    cluster.advance(3 * MINUTE).await;
    assert_runs(&["patient 5", "punctual 5", "timer"]);
}

#[tokio::test]
async fn a_timer_with_past_dates_replaces_its_namesake() {
    let cluster = start(ONCE).await;
    cluster.node(0).child::<Launch>("launch").set_timer("* * * * * * 2029".into()).await.unwrap();
    cluster.advance(2 * MINUTE).await;
    assert_runs(&["patient 1", "punctual 1"]);
}
