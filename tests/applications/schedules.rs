//! Durable schedules through moves, failures, deploys and clocks that jump.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::sleep;
use tumen::prelude::*;
use tumen::tasks::ScheduledRun;
use tumen::testing::TestCluster;
use tumen::{ReplyTo, Schedule};

use crate::http_client::http;
use crate::{SECOND, assert_fails};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy)]
enum Conduct {
    Takes(Duration),
    Fails,
    Panics,
    KeepsReply,
    Spawns(Duration),
}

thread_local! {
    /// What the next instance sets.
    static TIMES: RefCell<Option<Schedule>> = const { RefCell::new(None) };
    static CONDUCT: Cell<Conduct> = const { Cell::new(Conduct::Takes(Duration::ZERO)) };
    static REPLIES: RefCell<Vec<ReplyTo<()>>> = RefCell::default();
    static RUNS: RefCell<Vec<ScheduledRun>> = RefCell::default();
}

struct Job;

messages! {
    Work -> ();
    Set(String) -> ();
    Cancel -> bool;
}

impl Child for Job {
    const KIND: &'static str = "job";
    type Args = ();

    async fn start((): (), cx: &mut ChildContext<Self>) -> Result<Self> {
        if let Some(times) = TIMES.with_borrow(Clone::clone) {
            cx.schedule_message("work", times, Work)?;
        }
        Ok(Self)
    }
}

impl Receive<Work> for Job {
    async fn receive(&mut self, _: Work, cx: &mut ChildContext<Self>) -> Result<()> {
        RUNS.with_borrow_mut(|runs| runs.push(cx.scheduled_run().unwrap().clone()));
        match CONDUCT.get() {
            Conduct::Takes(time) => sleep(time).await,
            Conduct::Fails => return Err(Error::rejected("the printer is off")),
            Conduct::Panics => panic!("the printer burns"),
            Conduct::KeepsReply => {
                return cx.reply_later(|reply| REPLIES.with_borrow_mut(|all| all.push(reply)));
            }
            Conduct::Spawns(time) => {
                let reply = cx.keep_reply::<()>()?;
                cx.spawn("work", async move {
                    sleep(time).await;
                    reply.send(());
                    Ok(())
                })?;
                return Err(Error::ReplyLater);
            }
        }
        Ok(())
    }
}

impl Receive<Set> for Job {
    async fn receive(&mut self, Set(name): Set, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.schedule_message(&name, TIMES.with_borrow(Clone::clone).unwrap(), Work)
    }
}

impl Receive<Cancel> for Job {
    async fn receive(&mut self, _: Cancel, cx: &mut ChildContext<Self>) -> Result<bool> {
        assert!(cx.scheduled_run().is_none());
        Ok(cx.cancel_schedule("work"))
    }
}

/// Returns the cluster, and the time just before the schedule was set.
async fn start(nodes: usize, times: impl Into<Schedule>) -> (TestCluster, SystemTime) {
    TIMES.set(Some(times.into()));
    let setup =
        |node: tumen::Builder| node.partitions(1).child::<Job>(|c| c.receives::<Set>().receives::<Cancel>());
    let cluster = TestCluster::new(nodes).seed(1).disks().start(setup).await;
    let begun = cluster.node(0).now();
    cluster.node(0).start_singleton::<Job>("job", ()).await.unwrap();
    sleep(SECOND).await;
    (cluster, begun)
}

/// Takes the due times of all attempts so far, in whole units since `begun`.
fn dues(begun: SystemTime, unit: Duration) -> Vec<u64> {
    RUNS.take()
        .iter()
        .map(|run| run.due().duration_since(begun).unwrap().as_secs() / unit.as_secs())
        .collect()
}

async fn redeploy(cluster: &TestCluster, times: Option<Schedule>) {
    TIMES.set(times);
    cluster.rolling_restart().await;
    sleep(SECOND).await;
}

#[tokio::test]
async fn moves_neither_skip_nor_repeat_a_run() {
    CONDUCT.set(Conduct::Takes(SECOND));
    let (cluster, begun) = start(3, 5 * SECOND).await;
    while cluster.node(0).now() < begun + 16 * SECOND {
        cluster.node(0).admin().move_child("job").await.unwrap();
        sleep(SECOND * 7 / 10).await;
    }
    assert_eq!(dues(begun, SECOND), [5, 10, 15]);
}

#[tokio::test]
async fn days_pass_for_children_whose_nodes_have_no_replica_of_their_directories() {
    let (cluster, _) = start(7, 24 * HOUR).await;
    for nth in 1..10 {
        cluster.node(0).start_child::<Job>(format!("job-{nth}"), ()).await.unwrap();
    }
    cluster.advance(73 * HOUR).await;
    assert_eq!(RUNS.take().iter().map(ScheduledRun::id).collect::<BTreeSet<_>>().len(), 30);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_run_on_a_node_that_is_cut_off_is_repeated_with_its_id() {
    CONDUCT.set(Conduct::Takes(2 * SECOND));
    let (cluster, begun) = start(3, MINUTE).await;
    cluster.advance(MINUTE).await;
    let child = cluster.node(0).which_children("job", 1).unwrap().remove(0);
    cluster.split(&[cluster.number_of(&child.stage.holder().unwrap().node.node)]);
    sleep(15 * SECOND).await;
    cluster.heal();
    cluster.settle().await;
    cluster.advance(MINUTE).await;
    let runs = RUNS.with_borrow(Clone::clone);
    assert_eq!(dues(begun, MINUTE), [1, 1, 2]);
    assert!(
        runs[0].id() == runs[1].id() && runs[1].id() != runs[2].id() && runs[1].attempt() == 2,
        "{runs:?}"
    );
}

#[tokio::test]
async fn the_wait_continues_after_full_restarts_and_missed_runs_are_made_up_once_or_skipped() {
    let (cluster, begun) = start(3, HOUR).await;
    cluster.advance(90 * MINUTE).await;
    cluster.kill_all().await;
    sleep(3 * HOUR).await;
    cluster.restart_all().await;
    cluster.advance(HOUR).await;
    assert_eq!(dues(begun, MINUTE), [60, 240, 300]);

    TIMES.set(Some(Schedule::every(HOUR).skip_if_later_than(MINUTE)));
    tokio::join!(cluster.stop(0), cluster.stop(1), cluster.stop(2));
    sleep(3 * HOUR).await;
    cluster.restart_all().await;
    cluster.advance(HOUR).await;
    assert_eq!(dues(begun, MINUTE), [540]);
}

#[tokio::test]
async fn a_changed_schedule_counts_from_the_last_run_and_invents_no_missed_one() {
    let (cluster, begun) = start(1, HOUR).await;
    cluster.advance(90 * MINUTE).await;
    redeploy(&cluster, None).await;
    redeploy(&cluster, Some((2 * HOUR).into())).await;
    cluster.advance(3 * HOUR).await;
    redeploy(&cluster, Some("0 * * * *".into())).await;
    assert_eq!(dues(begun, MINUTE), [60, 180]);
    cluster.advance(2 * HOUR).await;
    assert_eq!(dues(UNIX_EPOCH, SECOND).iter().map(|due| due % 3600).collect::<Vec<_>>(), [0, 0]);
}

#[tokio::test]
async fn a_rejected_run_is_repeated_until_the_next_is_due() {
    CONDUCT.set(Conduct::Fails);
    let (cluster, begun) = start(1, 10 * SECOND).await;
    sleep(18 * SECOND).await;
    assert_eq!(cluster.node(0).health().reasons, [], "a rejection never changes health");
    CONDUCT.set(Conduct::Takes(Duration::ZERO));
    sleep(10 * SECOND).await;
    assert_eq!(dues(begun, SECOND), [10, 10, 10, 10, 10, 10, 20]);

    CONDUCT.set(Conduct::Panics);
    sleep(30 * SECOND).await;
    let dues = dues(begun, SECOND);
    assert!(dues[..5] == [30; 5] && dues.last() > Some(&30), "{dues:?}");
}

#[tokio::test]
async fn the_runs_that_an_overlong_one_delays_count_as_one() {
    CONDUCT.set(Conduct::Takes(7 * SECOND));
    let (_cluster, begun) = start(1, 2 * SECOND).await;
    sleep(2 * SECOND).await;
    CONDUCT.set(Conduct::Takes(Duration::ZERO));
    sleep(10 * SECOND).await;
    assert_eq!(dues(begun, SECOND), [2, 8, 10, 12]);
}

#[tokio::test]
async fn a_terminated_child_and_a_cancelled_schedule_begin_anew() {
    let (cluster, begun) = start(1, HOUR).await;
    let node = cluster.node(0);
    let is_stored = async || http(&cluster, 0, "GET /meta", &[], "").await.1.contains("tumen:schedules/job/");
    assert!(is_stored().await);
    node.terminate_child("job").await.unwrap();
    assert!(!is_stored().await);
    cluster.advance(90 * MINUTE).await;
    node.start_singleton::<Job>("job", ()).await.unwrap();
    cluster.advance(70 * MINUTE).await;
    assert!(node.call_name("job", Cancel).await.unwrap());
    cluster.advance(HOUR).await;
    node.call_name("job", Set("work".into())).await.unwrap();
    cluster.advance(70 * MINUTE).await;
    assert_eq!(dues(begun, MINUTE), [150, 280]);
}

#[tokio::test]
async fn a_clock_that_jumps_causes_no_burst_and_no_stall() {
    let (cluster, _) = start(1, "0 * * * *").await;
    let now = || cluster.node(0).now();
    let before = now();
    cluster.set_clock(0, before + 10_000 * HOUR);
    sleep(6 * SECOND).await;
    let [run] = &RUNS.take()[..] else { panic!("not one run") };
    assert!(now() < run.due() + HOUR);
    cluster.set_clock(0, run.due() - MINUTE);
    sleep(6 * SECOND).await;
    cluster.advance(2 * MINUTE).await;
    assert_eq!(RUNS.take().len(), 0);
    cluster.set_clock(0, before);
    sleep(6 * SECOND).await;
    cluster.advance(2 * HOUR).await;
    assert_eq!(RUNS.take().len(), 2);
}

#[tokio::test]
async fn mistakes_are_rejected_and_the_largest_record_is_stored() {
    let (cluster, _) = start(1, HOUR).await;
    let set = async |name: &str, times: Schedule| {
        TIMES.set(Some(times));
        cluster.node(0).call_name("job", Set(name.into())).await
    };
    assert_fails(set("a", Duration::ZERO.into()).await, "period");
    assert_fails(set("a", Duration::MAX.into()).await, "never");
    assert_fails(set("a", "at noon".into()).await, "not a cron expression");
    assert_fails(set("a", "0 0 30 2 *".into()).await, "never");
    assert_fails(set("", HOUR.into()).await, "name");
    for nth in 1..32 {
        set(&format!("{nth:0128}"), format!("{:200}", "30 * * * *").into()).await.unwrap();
    }
    assert_fails(set("a", HOUR.into()).await, "at most 32");
    cluster.advance(HOUR + MINUTE).await;
    assert_eq!(RUNS.take().len(), 32);
}

#[tokio::test]
async fn a_run_in_a_task_is_repeated_after_a_deploy_until_it_has_replied() {
    CONDUCT.set(Conduct::Spawns(HOUR));
    let (cluster, begun) = start(1, 6 * HOUR).await;
    cluster.advance(6 * HOUR + 30 * MINUTE).await;
    cluster.rolling_restart().await;
    cluster.advance(2 * HOUR).await;
    assert_eq!(dues(begun, HOUR), [6, 6]);

    cluster.rolling_restart().await;
    cluster.advance(4 * HOUR).await;
    assert_eq!(dues(begun, HOUR), [12]);
}

#[tokio::test]
async fn a_missing_reply_delays_only_its_own_schedule_and_a_dropped_one_fails_the_run() {
    CONDUCT.set(Conduct::KeepsReply);
    let (cluster, begun) = start(1, HOUR).await;
    let node = cluster.node(0);
    let health = || format!("{:?}", node.health().reasons);
    cluster.advance(90 * MINUTE).await;
    drop(REPLIES.take());
    sleep(SECOND).await;
    assert_eq!(dues(begun, MINUTE), [60, 60]);

    CONDUCT.set(Conduct::Takes(Duration::ZERO));
    node.call_name("job", Set("work".into())).await.unwrap();
    node.call_name("job", Set("other".into())).await.unwrap();
    cluster.advance(70 * MINUTE).await;
    sleep(6 * SECOND).await;
    assert_eq!(dues(begun, MINUTE), [150]);
    assert!(health().contains("waits for the reply"), "{}", health());

    let reply = REPLIES.take().remove(0);
    assert!(!reply.is_abandoned());
    assert!(node.call_name("job", Cancel).await.unwrap());
    sleep(6 * SECOND).await;
    assert!(!reply.send(()));
    assert!(!health().contains("waits for the reply"), "{}", health());
}

#[tokio::test]
async fn a_step_of_a_cron_expression_may_begin_at_a_number() {
    let (cluster, _) = start(1, "0/15 * * * *").await;
    cluster.advance(HOUR + MINUTE).await;
    let minutes: BTreeSet<_> = dues(UNIX_EPOCH, MINUTE).iter().map(|due| due % 60).collect();
    assert_eq!(minutes, BTreeSet::from([0, 15, 30, 45]));
}
